"""Tests for reading snapshots and data directories in the formats that other tools and scripts produce."""

from __future__ import annotations

import base64
import bz2
import gzip
import io
import json
import lzma
import random
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path

import pytest

from agents.errors import AgentError, RefusedError, SpecError, VerificationError
from agents.exit_codes import ExitCode
from etcdmanager.cli import run_command_line
from etcdmanager.stored.backups.formats.encryption import no_keys
from etcdmanager.stored.backups.importing import lzw
from etcdmanager.stored.backups.importing.snapshot_file import open_snapshot
from etcdmanager.stored.backups.importing.sources import find_source
from tests.support import data_directories
from tests.support.data_directories import add_backup_options, make_stopped_etcd_data_dir
from tests.support.snapshot import snapshot

pytestmark = pytest.mark.extended

KEYS = 5
SNAPSHOT_BYTES = gzip.decompress(snapshot(KEYS))
OTHER_SNAPSHOT_BYTES = gzip.decompress(snapshot(KEYS + 1))
#: The same bbolt pages as in `SNAPSHOT_BYTES`, but with a bucket name that etcd does not use.
FOREIGN_BOLT = SNAPSHOT_BYTES[:-32].replace(b"key\x03", b"v1x\x03")
INCREMENT = b'[{"etcdEvent":{"kv":{"key":"YQ=="}},"time":"2026-01-01T00:00:00Z"}]'

Run = Callable[..., tuple[int, str, str]]


def build_tar(files: Mapping[str, bytes], *extra: tarfile.TarInfo) -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        for entry in extra:
            archive.addfile(entry)
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mtime = 1_700_000_000
            archive.addfile(entry, io.BytesIO(data))
    return content.getvalue()


def build_zip(files: Mapping[str, bytes]) -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return content.getvalue()


def encode_lzw_like_go(data: bytes) -> bytes:
    """Compress `data` the way Go's `lzw.NewWriter(w, lzw.LSB, 8)` does.

    The output starts with a clear code and has another one whenever the table is full.
    """
    codes = [(256, 9)]
    width = 9
    current = b""
    table = {bytes([byte]): byte for byte in range(256)}
    for byte in (*(bytes([byte]) for byte in data), None):
        if byte and current + byte in table:
            current += byte
            continue
        codes.append((table[current], width))
        code = len(table) + 2
        table[current + (byte or b"")], current, width = code, byte or b"", max(width, code.bit_length())
        if code == 4095:
            codes.append((256, width))
            table = {bytes([byte]): byte for byte in range(256)}
            width = 9
    bits = "".join(f"{code:0{size}b}" for code, size in reversed([*codes, (257, width)]))
    return int(bits, 2).to_bytes(-(-len(bits) // 8), "little")


def count_snapshot_keys(path: Path, scratch: Path) -> int:
    with open_snapshot(path, scratch=scratch, keys=no_keys) as opened:
        assert opened.contents is not None
        return opened.contents.keys


def write_files(directory: Path, files: Mapping[str, bytes]) -> Path:
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    return directory


STATIC_PODS = gzip.compress(build_tar({"static-pod-resources/etcd-pod-3/etcd-pod.yaml": b"apiVersion: v1"}))
OPENSHIFT = {
    "snapshot_2026-01-01_000000.db": SNAPSHOT_BYTES,
    "static_kuberesources_2026-01-01_000000.tar.gz": STATIC_PODS,
}
USABLE = {
    "xz": lzma.compress(SNAPSHOT_BYTES),
    "bzip2 without the hash": bz2.compress(SNAPSHOT_BYTES[:-32]),
    "gzip twice": gzip.compress(gzip.compress(SNAPSHOT_BYTES)),
    "gardener zlib": zlib.compress(SNAPSHOT_BYTES),
    "gardener lzw": encode_lzw_like_go(SNAPSHOT_BYTES),
    "k3s zip": build_zip({"etcd-snapshot-a-1700000000": SNAPSHOT_BYTES}),
    "RKE zip": build_zip({"backup/2026_etcd": SNAPSHOT_BYTES, "etc/kubernetes/2026_etcd.rkestate": b"{}"}),
    "tar": build_tar(
        {"./snapshot.db": SNAPSHOT_BYTES, "pki/ca.crt": b"-----BEGIN", "containerd/meta.db": FOREIGN_BOLT}
    ),
    "tar.gz padded by a pipe": gzip.compress(build_tar({"/var/backups/snapshot.db.gz": gzip.compress(SNAPSHOT_BYTES)}))
    + bytes(1000),
    "OpenShift tarball": gzip.compress(build_tar(OPENSHIFT)),
    "zip in tar.xz": lzma.compress(build_tar({"a.zip": build_zip({"a": SNAPSHOT_BYTES})})),
    "text after the hash": SNAPSHOT_BYTES + b"Snapshot saved at /dev/stdout\n",
}
UNUSABLE = {
    "SQLite": b"SQLite format 3\0" + bytes(4080),
    "incremental": encode_lzw_like_go(INCREMENT),
    "etcdbrctl": gzip.compress(INCREMENT),
    "age": b"age-encryption.org/v1\n-> X25519",
    "OpenPGP": b"\x8c\x0d\x04\x09\x03\x02",
    "openssl": b"Salted__12345678",
    "base64": base64.encodebytes(SNAPSHOT_BYTES),
    "Velero": gzip.compress(build_tar({"metadata/version": b"1.1.0", "resources/pods/namespaces/a/b.json": b"{}"})),
    "OpenShift": STATIC_PODS,
    "v2": build_tar(
        {
            "member/snap/0000000000000002-0000000000000010.snap": b"x",
            "member/wal/0000000000000000-0000000000000000.wal": b"x",
        }
    ),
    "bbolt": FOREIGN_BOLT,
    "failed download": b'<?xml version="1.0"?><Error><Code>AccessDenied</Code></Error>',
    "notes.txt": build_zip({"notes.txt": b"hello"}),
}


@pytest.mark.parametrize("form", USABLE)
def test_snapshot_format_is_detected_by_content_without_leaving_scratch_files(tmp_path: Path, form: str) -> None:
    file = write_files(tmp_path, {"backup": USABLE[form]}) / "backup"

    assert count_snapshot_keys(file, tmp_path / "scratch") == KEYS
    assert file.read_bytes() == USABLE[form]
    assert not list(tmp_path.glob("scratch/*"))


@pytest.mark.skipif(not shutil.which("zstd"), reason="zstd is not installed")
@pytest.mark.parametrize("command", ["zstd -c", "zstd -c --long=31", "pzstd -c"])
def test_zstd_archive_is_decompressed_without_a_program(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    content = build_tar({"snapshot.db": SNAPSHOT_BYTES, "noise": random.Random(1).randbytes(3 << 20)})
    packed = subprocess.run(command.split(), input=content, capture_output=True, check=True).stdout
    write_files(tmp_path, {"whole/a.tar.zst": packed, "cut": packed[:-9]})
    monkeypatch.setenv("PATH", str(tmp_path))

    assert count_snapshot_keys(tmp_path / "whole", tmp_path) == KEYS
    with pytest.raises(VerificationError, match="zstd data is truncated"):
        count_snapshot_keys(tmp_path / "cut", tmp_path)


def test_missing_decompressor_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_files(tmp_path, {"a.db.lz4": b"\x04\x22\x4d\x18" + bytes(64)})
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(AgentError, match="lz4 is not installed"):
        count_snapshot_keys(tmp_path / "a.db.lz4", tmp_path)


@pytest.mark.parametrize("word", UNUSABLE)
def test_error_mentions_the_unsupported_file_format_and_does_not_report_corruption(tmp_path: Path, word: str) -> None:
    file = write_files(tmp_path, {"backup": UNUSABLE[word]}) / "backup"

    with pytest.raises(SpecError) as raised:
        count_snapshot_keys(file, tmp_path / "scratch")

    message = f"{raised.value} {raised.value.hint}"
    assert str(file) in message
    assert word in message.replace(str(tmp_path), "")
    assert not {"damaged", "corrupt"} & set(re.findall("[a-z]+", message.replace(str(tmp_path), "")))
    assert "etcd-manager-scratch" not in message


@pytest.mark.parametrize("form", [form for form in USABLE if "tar" not in form])
def test_truncated_file_is_reported_with_its_path(tmp_path: Path, form: str) -> None:
    file = write_files(tmp_path, {"backup": USABLE[form][:-40]}) / "backup"

    with pytest.raises(VerificationError, match=f"^{file}"):
        count_snapshot_keys(file, tmp_path / "scratch")


def test_tar_cut_off_between_entries_is_reported_as_truncated(tmp_path: Path) -> None:
    write_files(
        tmp_path, {"a.tar": build_tar({"db": SNAPSHOT_BYTES[:-32], "next": b"x"})[: 512 + len(SNAPSHOT_BYTES) - 32]}
    )

    with pytest.raises(VerificationError, match="truncated"):
        count_snapshot_keys(tmp_path / "a.tar", tmp_path)


@pytest.mark.parametrize("is_archive", [False, True])
def test_archive_or_directory_with_multiple_snapshots_is_rejected_and_hint_suggests_one(
    tmp_path: Path, is_archive: bool
) -> None:
    files = {
        "db/snapshots/a-1600000000": OTHER_SNAPSHOT_BYTES,
        "db/snapshots/b-1650000000.zip": build_zip({"b": SNAPSHOT_BYTES}),
    }
    path = (
        write_files(tmp_path, {"all.tar": build_tar(files)}) / "all.tar"
        if is_archive
        else write_files(tmp_path / "all", files)
    )

    with pytest.raises(SpecError, match="holds 2 snapshots") as raised:
        count_snapshot_keys(path, tmp_path / "scratch")

    assert raised.value.hint.endswith(f"{path}/db/snapshots/b-1650000000.zip")
    assert count_snapshot_keys(Path(raised.value.hint.split()[-1]), tmp_path / "scratch") == KEYS


def test_gardener_full_snapshot_warns_about_later_incremental_snapshots(tmp_path: Path) -> None:
    files = {
        "v2/Full-00000000-00000006-1700000000.gz": gzip.compress(SNAPSHOT_BYTES),
        "v2/Incr-00000007-00000009-1700000300": INCREMENT,
    }

    with find_source(write_files(tmp_path / "store", files), scratch=tmp_path, keys=no_keys) as source:
        assert "revisions 7 to 9 are missing" in source.warnings[0]
        assert source.written_at == datetime.fromtimestamp(1_700_000_000, UTC)


def test_archive_cannot_write_or_read_outside_the_scratch_directory(tmp_path: Path) -> None:
    outside = write_files(tmp_path / "outside", {"secret.db": OTHER_SNAPSHOT_BYTES})
    symlink = tarfile.TarInfo("link")
    hard_link = tarfile.TarInfo("hard")
    symlink.type, symlink.linkname = tarfile.SYMTYPE, str(outside)
    hard_link.type, hard_link.linkname = tarfile.LNKTYPE, str(outside / "secret.db")
    files = {"link/secret.db": b"x", "../../../outside/a": b"x", f"{outside}/b": b"x", "snapshot.db": SNAPSHOT_BYTES}
    write_files(tmp_path, {"a.tar": build_tar(files, symlink, hard_link), "a.zip": build_zip(files)})

    assert [count_snapshot_keys(tmp_path / name, tmp_path / "scratch") for name in ("a.tar", "a.zip")] == [KEYS, KEYS]
    assert {path.name: path.read_bytes() for path in outside.iterdir()} == {"secret.db": OTHER_SNAPSHOT_BYTES}


def test_deeply_nested_archives_are_refused(tmp_path: Path) -> None:
    content = SNAPSHOT_BYTES
    for _ in range(6):
        content = build_zip({"inner": content})

    with pytest.raises(RefusedError, match="nested"):
        count_snapshot_keys(write_files(tmp_path, {"a": content}) / "a", tmp_path)


def test_lzw_is_decoded_across_width_changes_and_table_resets() -> None:
    data = bytes(random.Random(1).choices(b"abcdefgh", k=60_000)) + bytes(9000)

    assert b"".join(lzw.decode([encode_lzw_like_go(data)])) == data


def test_add_backup_command_reads_snapshot_from_stdin(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "etcdmanager.cli", "add-backup", "-", *add_backup_options(tmp_path)]

    added = subprocess.run(command, input=USABLE["k3s zip"], capture_output=True, check=True)

    assert json.loads(added.stdout)["keys"] == KEYS


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_stopped_etcd_data_dir(tmp_path_factory.mktemp("member"))


@pytest.fixture
def data(template: Path, tmp_path: Path) -> Path:
    (tmp_path / "server/db").mkdir(parents=True)
    subprocess.run(["cp", "-a", "--sparse=always", template, tmp_path / "server/db/etcd"], check=True)
    return tmp_path / "server/db/etcd"


@pytest.fixture
def add(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Run:
    options = add_backup_options(tmp_path)

    def run(*args: object) -> tuple[int, str, str]:
        return run_command_line(["add-backup", *map(str, args), *options]), *capsys.readouterr()

    return run


@pytest.mark.etcd
@pytest.mark.parametrize("given", ["server", "server/db/etcd/member"])
def test_data_directory_is_found_given_an_ancestor_directory_or_its_member_subdirectory(
    data: Path, tmp_path: Path, add: Run, given: str
) -> None:
    document = json.loads(add(tmp_path / given)[1])

    assert document["keys"] == data_directories.KEYS
    assert document["source"].startswith(str(data))


@pytest.mark.etcd
def test_separate_wal_directory_requires_wal_dir_flag_unless_in_same_archive(
    data: Path, tmp_path: Path, add: Run
) -> None:
    wal = (data / "member/wal").rename(tmp_path / "server/wal")
    subprocess.run(["tar", "-cSzf", tmp_path / "both.tgz", "-C", tmp_path, "server"], check=True)

    code, out, err = add(data)
    assert code == ExitCode.USAGE
    assert "--wal-dir" in out + err
    assert json.loads(add(data, "--wal-dir", wal)[1])["keys"] == data_directories.KEYS
    assert json.loads(add(tmp_path / "both.tgz")[1])["keys"] == data_directories.KEYS


@pytest.mark.etcd
def test_wal_of_another_member_is_refused(data: Path, tmp_path: Path, add: Run) -> None:
    (tmp_path / "other").mkdir()

    code, out, err = add(data, "--wal-dir", make_stopped_etcd_data_dir(tmp_path / "other") / "member/wal")

    assert code == ExitCode.USAGE
    assert "which is not a member" in out + err


@pytest.mark.etcd
def test_corrupt_wal_in_archive_is_reported_with_its_path_in_archive(data: Path, tmp_path: Path, add: Run) -> None:
    next(data.glob("member/wal/*.wal")).write_bytes(b"")
    subprocess.run(["tar", "-cSf", tmp_path / "a.tar", "-C", data.parent, "etcd"], check=True)

    code, out, err = add(tmp_path / "a.tar")

    assert code == ExitCode.VERIFICATION
    assert f"{tmp_path}/a.tar/etcd/member/wal" in out + err
    assert "etcd-manager-scratch" not in out + err
