"""`--dry-run --yes` shows the plan, and leaves every file of the store as it was."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from etcdmanager.cli import run_command_line
from etcdmanager.stored.control.store import ControlStore
from tests.support.leader_status import (
    CLUSTER,
    THREE_MEMBERS,
    VERSION,
    make_leader_status,
    make_member_status,
    make_store_with_status,
)
from tests.support.snapshot import sample_backups

CONSENT = f"--yes --cluster {CLUSTER}"
#: Without --dry-run, these commands write a request and then wait for a leader, which this store lacks.
REQUEST = f"{CONSENT} --timeout 1ms"


def read_tree(directory: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in directory.rglob("*")}


@pytest.mark.parametrize(
    "line",
    [
        f"prune --hourly 1h --daily 1h {CONSENT}",
        f"configure-cluster --member-count 5 {CONSENT}",
        f"upgrade --to 3.5.30 --no-wait {CONSENT}",
        f"restore-backup latest --discard-newer --no-wait {CONSENT}",
        f"defrag {REQUEST}",
        f"move-leader {REQUEST}",
        f"replace-member etcd-b {REQUEST}",
        "copy-backups --to {directory}/copy",
    ],
    ids=lambda line: line.split()[0],
)
def test_dry_run_changes_nothing_although_the_command_would(
    line: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("KOPS_STATE_STORE", "KOPS_CLUSTER_NAME"):
        monkeypatch.delenv(name, raising=False)
    store = make_store_with_status(tmp_path)
    members = [make_member_status(member["name"], dbSizeBytes=1 << 20) for member in THREE_MEMBERS]
    store.write("control/_status.json", make_leader_status(*members, commonVersions=[VERSION, "3.5.30"]))
    ControlStore(store).write_created_marker(datetime.now(UTC))
    sample_backups(Path(store.url.removeprefix("file://")))
    words = [*line.format(directory=tmp_path).split(), "--backup-store", store.url]
    before = read_tree(tmp_path)

    code = run_command_line([*words, "--dry-run"])

    out, err = capsys.readouterr()
    assert code == ExitCode.OK, out + err
    assert "nothing has been changed" in out.lower()
    assert read_tree(tmp_path) == before
    run_command_line(words)
    assert read_tree(tmp_path) != before
