"""Run a control plane component as its static pod would, but with no network and with some files replaced.

    network    a new namespace that has only loopback
    /          a tmpfs with the binary and the pod's hostPath mounts, all of which are read-only

Unix sockets in the mounts, such as that of a KMS plugin, still work. A file that the pod does not mount is missing, as
it would be in the pod. The mounts exist only in this process's mount namespace, so the kernel removes them when this
process and its children exit.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath

from agents.errors import AccessError
from agents.host import strict_paths
from etcdmanager.object_history.apiserver.static_pod import ComponentContainer

#: From Linux's mount.h, sockios.h and if.h.
_MS_RDONLY = 0x1
_MS_REMOUNT = 0x20
_MS_BIND = 0x1000
_MS_REC = 0x4000
_MS_PRIVATE = 0x40000
_MNT_DETACH = 2
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 0x1
#: Devices that every container has, and the libraries for a binary that is linked dynamically.
_SYSTEM_PATHS = ("/dev/null", "/dev/urandom", "/etc/hosts", "/lib", "/lib64", "/usr/lib64")


@contextmanager
def enter_sandbox(parent: Path) -> Iterator[Path]:
    """Cut this thread off from the network, and yield an empty tmpfs for `build_root`, mounted under `parent`.

    Threads and processes that this thread starts in the block are cut off too. The thread gets its network back
    afterwards, but keeps its own mount namespace.

    Raises:
        AccessError: If this process may not create namespaces.
    """
    with Path("/proc/thread-self/ns/net").open("rb") as network:
        try:
            os.unshare(os.CLONE_NEWNS | os.CLONE_NEWNET)
        except PermissionError as error:
            raise AccessError(
                f"cannot isolate the rehearsal from the cluster: {error.strerror}", hint="run this command as root"
            ) from error
        try:
            _mount("none", Path("/"), _MS_REC | _MS_PRIVATE)
            with socket.socket() as control:
                fcntl.ioctl(control, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))
            with _mount_tmpfs(parent) as directory:
                yield directory
        finally:
            os.setns(network, os.CLONE_NEWNET)


def build_root(root: Path, container: ComponentContainer, *, binary: Path, replacements: Path | None) -> list[str]:
    """Create a container's root directory in the sandbox, and return the command that runs its binary there.

    A file under `replacements` takes the place of the node's file with the same path.
    """
    (root / "tmp").mkdir(parents=True)
    # A copy also works for the binary of a running process, and for one on a noexec file system.
    shutil.copyfile(binary, root / container.program)
    (root / container.program).chmod(0o700)
    mounts = {PurePosixPath(path): PurePosixPath(path) for path in _SYSTEM_PATHS} | dict(container.mounts)
    for inside, host_path in sorted(mounts.items()):
        # kops nests a mount only in the mount of the same host directory, which then already provides it.
        if not any(parent in mounts for parent in inside.parents):
            replacement = replacements and replacements / host_path.relative_to("/")
            _merge(Path(host_path), replacement, root / inside.relative_to("/"))
    return [
        shutil.which("chroot", path=f"{os.defpath}:/usr/sbin:/sbin") or "chroot",
        str(root),
        f"/{container.program}",
    ]


def _merge(original: Path, replacement: Path | None, target: Path) -> None:
    """Show `original` at `target`, except for the parts that `replacement` has. A dangling symlink hides a file."""
    if replacement is None or not os.path.lexists(replacement):
        _bind_read_only(original, target)
    elif not strict_paths.is_dir(replacement):
        _bind_read_only(replacement, target)
    else:
        target.mkdir(parents=True, exist_ok=True)
        for name in {path.name for directory in (original, replacement) for path in directory.glob("*")}:
            if strict_paths.is_symlink(original / name) and not os.path.lexists(replacement / name):
                (target / name).symlink_to((original / name).readlink())
            else:
                _merge(original / name, replacement / name, target / name)


def _bind_read_only(source: Path, target: Path) -> None:
    if not strict_paths.exists(source):
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    if strict_paths.is_dir(source):
        target.mkdir(exist_ok=True)
    else:
        target.touch()
    _mount(str(source), target, _MS_BIND | _MS_REC)
    # In a user namespace, a remount must repeat these flags. statvfs uses the same values as mount.
    kept = os.statvfs(target).f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    _mount("none", target, _MS_BIND | _MS_REMOUNT | _MS_RDONLY | kept)


@contextmanager
def _mount_tmpfs(parent: Path) -> Iterator[Path]:
    """Yield a new tmpfs. It will contain the node's own directories, so it is never deleted recursively."""
    directory = Path(tempfile.mkdtemp(prefix="etcd-manager-sandbox-", dir=parent))
    try:
        _call_libc("mount", b"tmpfs", os.fsencode(directory), b"tmpfs", 0, b"mode=0700")
        try:
            yield directory
        finally:
            _call_libc("umount2", os.fsencode(directory), _MNT_DETACH)
    finally:
        with suppress(OSError):
            directory.rmdir()


def _mount(source: str, target: Path, flags: int) -> None:
    _call_libc("mount", os.fsencode(source), os.fsencode(target), None, flags, None)


def _call_libc(function: str, *arguments: bytes | int | None) -> None:
    import ctypes

    values = [ctypes.c_ulong(value) if isinstance(value, int) else value for value in arguments]
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*values) != 0:
        number = ctypes.get_errno()
        paths = " ".join(os.fsdecode(value) for value in arguments if isinstance(value, bytes))
        raise OSError(number, f"{function}({paths}) failed: {os.strerror(number)}")
