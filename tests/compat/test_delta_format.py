"""Check that released versions read the deltas that this version writes, as they must after a downgrade."""

import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from etcdmanager.deltas.segment import Change, DeltaSegment, RevisionTime, encode_segment
from tests.support.released import RELEASES, unpack_released

READ_DELTA = """
import sys
from etcdmanager.deltas.segment import decode
(change,) = decode(sys.stdin.buffer.read(), where="stdin").changes
print(change.revision, change.key, change.value, change.lease, hasattr(change, "version"))
"""


@pytest.mark.parametrize("commit", RELEASES)
def test_released_version_reads_delta_with_key_versions(tmp_path: Path, commit: str) -> None:
    change = Change(revision=7, key=b"k", value=b"v", lease=9, create_revision=3, version=2)
    moments = (RevisionTime(at=datetime(2026, 1, 1, tzinfo=UTC), revision=7),)
    delta = encode_segment(DeltaSegment(cluster_id=1, first=7, last=7, changes=(change,), moments=moments))
    source = unpack_released(tmp_path / "released", commit)
    done = subprocess.run([sys.executable, "-c", READ_DELTA], input=delta, cwd=source, capture_output=True, check=False)
    has_key_versions = commit not in RELEASES[:2]
    assert done.stdout.decode() == f"7 b'k' b'v' 9 {has_key_versions}\n", done.stderr
