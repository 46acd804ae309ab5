"""Tests for the shell stub of the single-file executable, with an archive that only prints where it was unpacked.

Every test also runs with BusyBox and Rust coreutils if BUSYBOX and RUST_COREUTILS name their multi-call binaries.
"""

from __future__ import annotations

import functools
import io
import lzma
import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from compression import zstd
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
import zstd_frames
from bundle import _prepend_stub

pytestmark = pytest.mark.extended

COREUTILS = (
    "cat",
    "chmod",
    "cksum",
    "head",
    "id",
    "mkdir",
    "mv",
    "readlink",
    "rm",
    "rmdir",
    "stat",
    "sync",
    "tail",
    "touch",
)
NOBODY = 65534
#: The stub calls the loader by its own name to decompress, and through a link to start the program.
LOADER = b"""#!/bin/sh
case $0 in */ld-linux.so) shift 5 && exec PYTHON -I -S "${0%/lib/*}/zstd_frames.py" "$7" "$8" ;; esac
echo "${0%/libexec/*}"; umask
""".replace(b"PYTHON", os.fsencode(os.path.realpath(sys.executable)))
MODULE = "site/package/a module.pyc"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to mount or to act as a second user")


@dataclass(frozen=True, slots=True, kw_only=True)
class Installation:
    """An executable in `root`/opt/bin, and a user whose home directory is `root`/home."""

    root: Path
    sh: str

    def run(
        self, *arguments: str, user: int | None = None, umask: int = 0o022, noexec: tuple[Path, ...] = ()
    ) -> subprocess.CompletedProcess[str]:
        """Run the executable. The `noexec` directories are remounted in a private mount namespace."""
        environment = {
            "PATH": f"{self.root}/tools:{os.environ['PATH']}",
            "HOME": str(self.root / "home"),
            "TMPDIR": str(self.root / "tmp"),
            "uid": str(NOBODY),  # The stub must not take its own variables from the environment.
        }
        argv = [self.sh, self.root / "opt/bin/nodeup", *arguments]
        if noexec:
            mounts = "".join(
                f"mount --bind -o noexec {shlex.quote(str(path))} {shlex.quote(str(path))} && " for path in noexec
            )
            argv = ["unshare", "--mount", "/bin/sh", "-c", f'{mounts}exec "$@"', "sh", *argv]
        return subprocess.run(
            argv, env=environment, user=user, umask=umask, capture_output=True, text=True, check=False, timeout=60
        )

    def start(self, *, user: int | None = None) -> Path:
        """Run the executable and return the directory that its code ran from."""
        done = self.run(user=user)
        assert (done.returncode, done.stderr) == (0, "")
        return Path(done.stdout.splitlines()[0])


@functools.cache
def build_payload() -> bytes:
    """Return two xz streams and a zstd frame, each of which is a complete tar archive."""
    parts = []
    for names in (("lib/ld-linux.so", "libexec/nodeup"), ("zstd_frames.py",), ("start.py", MODULE)):
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for member in map(tarfile.TarInfo, names):
                content = Path(zstd_frames.__file__).read_bytes() if member.name == "zstd_frames.py" else LOADER
                if member.name == "libexec/nodeup":
                    member.type = tarfile.SYMTYPE
                    member.linkname = "../lib/ld-linux.so"
                else:
                    member.size = len(content)
                    member.mode = 0o755
                archive.addfile(member, io.BytesIO(content))
        parts.append(buffer.getvalue())
    return lzma.compress(parts[0]) + lzma.compress(parts[1]) + zstd.compress(parts[2])


@pytest.fixture(
    params=["system", *(pytest.param(name, marks=pytest.mark.tools) for name in ("BUSYBOX", "RUST_COREUTILS"))]
)
def installation(request: pytest.FixtureRequest) -> Iterator[Installation]:
    program = os.environ.get(request.param)
    if request.param != "system" and not program:
        pytest.skip(f"set {request.param} to the path of its multi-call binary")
    # pytest's own directories are not accessible to a second user.
    with tempfile.TemporaryDirectory(prefix="stub with space ", dir="/tmp") as directory:
        root = Path(directory).resolve()
        for name in ("", "opt", "opt/bin", "home", "tmp", "tools"):
            (root / name).mkdir(exist_ok=True)
            (root / name).chmod(0o1777 if name == "tmp" else 0o755)
        (root / "opt/bin/nodeup").write_bytes(_prepend_stub(build_payload()))
        (root / "opt/bin/nodeup").chmod(0o755)
        is_busybox = request.param == "BUSYBOX"
        if program and request.param != "system":
            assert os.access(program, os.X_OK), "the shell would fall back to the tools of the system"
            program = shutil.copy(program, root)  # A second user may be unable to read the cache.
            for name in (*COREUTILS, *(("sh", "tar", "find", "grep") if is_busybox else ())):
                (root / "tools" / name).symlink_to(program)
        yield Installation(root=root, sh=str(root / "tools/sh") if is_busybox else "/bin/sh")


@pytest.mark.parametrize("mode", [0o755, 0o1777], ids=["private", "sticky like /tmp"])
def test_archive_is_unpacked_once_next_to_executable(installation: Installation, mode: int) -> None:
    (installation.root / "opt").chmod(mode)
    copy = installation.start()
    (copy / "marker").touch()

    assert installation.start() == copy
    assert (copy / "marker").exists()
    assert list((installation.root / "opt/agents").iterdir()) == [copy]


@pytest.mark.parametrize(
    ("level", "mode"), [(0, 0o775), (0, 0o757), (0, 0o1777), (1, 0o775), (1, 0o757), (2, 0o775), (2, 0o757)]
)
def test_unpacked_directory_is_ignored_if_other_users_can_write_to_its_path(
    installation: Installation, level: int, mode: int
) -> None:
    copy = installation.start()
    (copy, *copy.parents)[level].chmod(mode)

    assert installation.start() == installation.root / "home/.cache/node-agents/agents" / copy.name


@pytest.mark.root
@needs_root
@pytest.mark.parametrize("level", [0, 1, 2])
def test_unpacked_directory_is_ignored_if_another_user_owns_part_of_its_path(
    installation: Installation, level: int
) -> None:
    copy = installation.start()
    os.chown((copy, *copy.parents)[level], NOBODY, 0)

    assert installation.start().is_relative_to(installation.root / "home")


def test_unpacked_directory_is_ignored_if_its_path_contains_symlink(installation: Installation) -> None:
    agents = installation.start().parent
    agents.symlink_to(agents.rename(installation.root / "tmp/elsewhere"))

    assert installation.start().is_relative_to(installation.root / "home")


def test_nothing_is_unpacked_into_directory_that_others_can_write_to(installation: Installation) -> None:
    (installation.root / "opt").chmod(0o777)

    installation.start()

    assert not (installation.root / "opt/agents").exists()


def test_permissive_umask_applies_to_program_but_not_to_unpacked_files(installation: Installation) -> None:
    copy, umask = installation.run(umask=0).stdout.splitlines()

    assert int(umask, 8) == 0
    assert Path(copy).parent == installation.root / "opt/agents"
    assert not [path for path in (installation.root / "opt").rglob("*") if path.stat().st_mode & 0o022]


def test_executable_is_unpacked_again_if_unpacked_files_were_partly_removed(installation: Installation) -> None:
    copy = installation.start()
    (copy / ".complete").unlink()
    shutil.rmtree(copy / "lib")

    assert installation.start() == copy


def damage(copy: Path, name: str, how: str) -> None:
    """Damage a file once the file system's coarse clock has moved past the last check."""
    (clock := copy.parents[2] / "clock").touch()
    while clock.stat().st_mtime_ns <= (copy / ".complete").stat().st_mtime_ns:
        clock.touch()
    if how == "deleted":
        (copy / name).unlink()
    else:
        (copy / name).write_bytes(bytes(len(LOADER)) if how == "zeroed" else LOADER[:5])
        os.utime(copy / name, (0, 0))


@pytest.mark.parametrize("how", ["truncated", "zeroed", "deleted"])
@pytest.mark.parametrize("name", ["lib/ld-linux.so", "libexec/nodeup", "start.py", MODULE])
def test_damaged_file_is_replaced_once(installation: Installation, name: str, how: str) -> None:
    copy = installation.start()
    damage(copy, name, how)

    done = installation.run()

    assert (done.returncode, done.stderr) == (0, f"nodeup: found damaged files in {copy}; unpacking again\n")
    assert (copy / name).read_bytes() == LOADER
    assert list(copy.parent.iterdir()) == [installation.start()]


@pytest.mark.parametrize("how", ["zeroed", "deleted"])
@pytest.mark.parametrize("name", [".complete", "lib/ld-linux.so"])
def test_concurrent_repairs_keep_the_files_of_running_processes(
    installation: Installation, name: str, how: str
) -> None:
    copy = installation.start()
    damage(copy, name, how)

    with (copy / MODULE).open() as in_use, ThreadPoolExecutor(3) as pool:
        starts = [pool.submit(installation.run) for _ in range(3)]
        assert {start.result().stdout.splitlines()[0] for start in starts} == {str(copy)}
        assert os.path.samestat(os.fstat(in_use.fileno()), (copy / MODULE).stat())


@pytest.mark.root
@needs_root
def test_damage_that_timestamps_hide_is_repaired_when_init_starts_the_program(installation: Installation) -> None:
    copy = installation.start()
    damage(copy, MODULE, "zeroed")
    (copy / ".complete").touch()

    init = ["unshare", "--pid", "--fork", "sh", "-c", '"$@"; exit', "init"]
    subprocess.run([*init, installation.sh, installation.root / "opt/bin/nodeup"], check=True)

    assert (copy / MODULE).read_bytes() == LOADER


def test_start_after_user_data_compares_checksums_because_nothing_was_flushed(installation: Installation) -> None:
    copy = Path(installation.run("--install-systemd-unit").stdout.splitlines()[0])

    assert (copy / ".complete").stat().st_mtime < copy.stat().st_mtime - 3600
    assert installation.start() == copy
    assert (copy / ".complete").stat().st_mtime >= copy.stat().st_mtime


def test_damaged_copy_is_still_used_if_unpacking_fails(installation: Installation) -> None:
    damage(installation.start(), MODULE, "deleted")
    executable = installation.root / "opt/bin/nodeup"
    executable.write_bytes(executable.read_bytes()[:-100])

    assert installation.run().returncode == 0


def test_truncated_executable_fails_and_leaves_no_unpacked_files(installation: Installation) -> None:
    executable = installation.root / "opt/bin/nodeup"
    executable.write_bytes(executable.read_bytes()[:-100])

    assert installation.run().returncode == 1
    assert not list(installation.root.glob("**/agents/*"))


def test_damaged_frame_fails_and_leaves_no_unpacked_files(installation: Installation) -> None:
    executable = installation.root / "opt/bin/nodeup"
    # The last four bytes are the checksum, so tar gets a complete archive.
    executable.write_bytes(executable.read_bytes()[:-4] + bytes(4))

    assert installation.run().returncode == 1
    assert not list(installation.root.glob("**/agents/*"))


@pytest.mark.root
@needs_root
def test_non_root_user_runs_program_from_directory_that_root_unpacked(installation: Installation) -> None:
    copy = Path(installation.run(umask=0o077).stdout.splitlines()[0])

    assert installation.start(user=NOBODY) == copy


@pytest.mark.root
@needs_root
@pytest.mark.parametrize(("has_home", "expected"), [(True, "home/.cache"), (False, f"tmp/node-agents-{NOBODY}")])
def test_ordinary_user_unpacks_into_own_directory(installation: Installation, has_home: bool, expected: str) -> None:
    if has_home:
        os.chown(installation.root / "home", NOBODY, NOBODY)

    assert installation.start(user=NOBODY).is_relative_to(installation.root / expected)


@pytest.mark.root
@needs_root
def test_start_fails_with_hint_if_no_directory_is_safe_to_unpack_into(installation: Installation) -> None:
    (installation.root / "tmp").chmod(0o777)

    done = installation.run(user=NOBODY)

    assert (done.returncode, done.stdout) == (1, "")
    assert "set TMPDIR to a directory that only you can write to" in done.stderr


@pytest.mark.root
@needs_root
def test_nothing_is_unpacked_into_noexec_directory(installation: Installation) -> None:
    done = installation.run(noexec=(installation.root / "opt",))

    assert (done.returncode, done.stderr) == (0, "")
    assert Path(done.stdout.splitlines()[0]).is_relative_to(installation.root / "home")
    assert not list(installation.root.glob("opt/agents/*"))


@pytest.mark.root
@needs_root
def test_unpacked_directory_is_ignored_if_it_is_remounted_noexec(installation: Installation) -> None:
    if installation.sh != "/bin/sh":
        pytest.skip("BusyBox's test -x ignores mount options")
    installation.start()

    done = installation.run(noexec=(installation.root / "opt",))

    assert (done.returncode, done.stderr) == (0, "")
    assert Path(done.stdout.splitlines()[0]).is_relative_to(installation.root / "home")


@pytest.mark.root
@needs_root
def test_start_fails_with_cause_if_every_directory_is_noexec(installation: Installation) -> None:
    root = installation.root
    (root / "cache").mkdir()
    executable = root / "opt/bin/nodeup"
    # Keep the test out of the machine's own /var/cache.
    executable.write_bytes(
        executable.read_bytes().replace(b"use_below /var/cache", f"use_below '{root}/cache'".encode())
    )

    done = installation.run(noexec=tuple(root / name for name in ("opt", "home", "cache", "tmp")))

    assert (done.returncode, done.stdout) == (1, "")
    assert f"mounted noexec (found for {root}/opt {root}/home/.cache/node-agents " in done.stderr
