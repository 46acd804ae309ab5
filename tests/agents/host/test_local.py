"""Tests for `LocalHost` that need a real file system: interrupted writes, full disks and file ownership."""

from __future__ import annotations

import errno
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from agents.errors import AccessError, NotFoundError, TransientError
from agents.host import atomic
from agents.host.local import AccountNameCache, LocalHost
from agents.host.os_errors import convert_os_error
from agents.host.protocol import FileKind


def test_write_removes_temporary_files_of_dead_processes_only(tmp_path: Path) -> None:
    dead = subprocess.Popen(["true"])
    dead.wait()
    leftover = tmp_path / f".file.{dead.pid}-0.node-agents-new"
    others = tmp_path / f".file.{os.getpid()}-999.node-agents-new"
    leftover.write_bytes(b"half")
    others.write_bytes(b"being written by another thread")
    LocalHost().write(str(tmp_path / "file"), b"whole")
    assert sorted(path.name for path in tmp_path.iterdir()) == sorted([others.name, "file"])


def test_new_directory_has_restrictive_mode_even_if_killed_before_chmod(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def killed(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(Path, "chmod", killed)
    with pytest.raises(KeyboardInterrupt):
        atomic.make_directories(tmp_path / "secrets", mode=0o700)
    assert (tmp_path / "secrets").stat().st_mode & 0o777 == 0o700


def test_write_succeeds_despite_stale_temporary_file_with_same_pid(tmp_path: Path) -> None:
    """Early in boot, a process gets the same PID each time and writes the same files in the same order."""
    program = f"""
import os
from pathlib import Path
from agents.host.local import LocalHost
Path(f"{tmp_path}/.file.{{os.getpid()}}-0.node-agents-new").write_bytes(b"half")
LocalHost().write("{tmp_path}/file", b"whole")
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert (tmp_path / "file").read_bytes() == b"whole"


def test_failed_write_keeps_old_file_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")

    def broken_chunks() -> list[bytes]:
        raise OSError(errno.ENOSPC, "full")

    with pytest.raises(OSError, match="full"):
        atomic.durable_write(path, (piece for _ in range(1) for piece in broken_chunks()), mode=0o644)
    assert [entry.name for entry in tmp_path.iterdir()] == ["file"]
    assert path.read_bytes() == b"old"


def test_write_supports_maximum_length_file_name(tmp_path: Path) -> None:
    name = "ü" * 127
    LocalHost().write(str(tmp_path / name), b"x")
    assert [entry.name for entry in tmp_path.iterdir()] == [name]


def test_write_with_unknown_owner_fails_and_creates_no_file(tmp_path: Path) -> None:
    with pytest.raises(NotFoundError, match="user 'nobody-we-know' not found"):
        LocalHost().write(str(tmp_path / "file"), b"", owner="nobody-we-know")
    assert not list(tmp_path.iterdir())


@pytest.mark.root
def test_write_accepts_numeric_owner_without_account(tmp_path: Path) -> None:
    LocalHost().write(str(tmp_path / "file"), b"", owner="10012", group="10013")
    info = LocalHost().stat(str(tmp_path / "file"))
    assert info is not None
    assert (info.owner, info.group) == ("10012", "10013")


@pytest.mark.root
def test_stat_reports_major_and_minor_number_of_block_device(tmp_path: Path) -> None:
    os.mknod(tmp_path / "node", stat.S_IFBLK | 0o600, os.makedev(7, 200))
    info = LocalHost().stat(str(tmp_path / "node"))
    assert info is not None
    assert (info.kind, info.rdev) == (FileKind.BLOCK_DEVICE, (7, 200))


@pytest.mark.parametrize(
    ("number", "kind", "hint"),
    [
        (errno.ENOSPC, TransientError, "df -h /etc"),
        (errno.EROFS, AccessError, "read-only"),
        (errno.EACCES, AccessError, "root"),
        (errno.EIO, TransientError, "dmesg"),
    ],
    ids=["full", "read-only", "permission", "broken"],
)
def test_convert_os_error_reports_operation_path_and_hint(number: int, kind: type[Exception], hint: str) -> None:
    error = convert_os_error(OSError(number, "?"), wanted="write", path="/etc/hosts")
    assert type(error) is kind
    assert str(error) == f"cannot write /etc/hosts: {os.strerror(number)}"
    assert hint in error.hint


@pytest.mark.root
def test_write_on_full_disk_keeps_old_file(tmp_path: Path) -> None:
    script = f"""
import sys
sys.path.insert(0, {str(Path(__file__).parents[3])!r})
from agents.errors import TransientError
from agents.host.local import LocalHost
host = LocalHost()
host.write("{tmp_path}/small/file", b"old")
try:
    host.write("{tmp_path}/small/file", b"x" * 4_000_000)
except TransientError as error:
    print(error.code, host.read("{tmp_path}/small/file"), host.list("{tmp_path}/small"))
"""
    (tmp_path / "small").mkdir()
    mount = ["unshare", "-m", "sh", "-c", f'mount -t tmpfs -o size=1m none {tmp_path}/small && exec "$@"', "sh"]
    result = subprocess.run([*mount, "python3", "-c", script], capture_output=True, text=True, check=False)
    if result.returncode != 0 and "mount" in result.stderr:
        pytest.skip(f"mounting is not possible here: {result.stderr}")
    assert result.stdout == "disk-full b'old' ('file',)\n", result.stderr


def test_account_names_are_cached_until_passwd_file_changes(tmp_path: Path) -> None:
    database = tmp_path / "passwd"
    lookups = list[int]()
    users = {0: "root", 7: "etcd"}
    database.write_text("a")

    def look_up(uid: int) -> str:
        lookups.append(uid)
        return users[uid]

    names = AccountNameCache(str(database), look_up)
    assert [names.look_up_name(uid) for uid in (0, 7, 0, 7)] == ["root", "etcd", "root", "etcd"]
    assert lookups == [0, 7]

    users[7] = "kube"
    database.write_text("another")
    assert names.look_up_name(7) == "kube"

    database.unlink()
    users[7] = "of a directory service"
    assert names.look_up_name(7) == users[7], "names must not be cached if there is no passwd file to watch for changes"


def test_uid_without_name_is_not_cached(tmp_path: Path) -> None:
    (tmp_path / "passwd").write_text("")
    users: dict[int, str] = {}
    names = AccountNameCache(str(tmp_path / "passwd"), users.__getitem__)
    assert names.look_up_name(61000) == "61000"
    users[61000] = "dynamic"
    assert names.look_up_name(61000) == "dynamic"
