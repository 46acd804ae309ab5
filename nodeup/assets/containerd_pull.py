"""Let containerd pull an image, and copy files out of that image.

The pull goes through CRI, like the kubelet's, so every registry setting applies. `ctr images pull` would ignore
config.toml and containerd's environment.
"""

from __future__ import annotations

import re
import shutil
import struct
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

from agents.errors import AgentError, NotFoundError, TransientError, VerificationError, none_on_error
from agents.host import strict_paths
from agents.host.containerd import read_containerd_socket
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import Host
from agents.host.rooted import RootedHost
from nodeup.activity import awaiting_program
from nodeup.assets.ctr import build_ctr_command
from nodeup.assets.image_names import normalize_image_name
from nodeup.assets.registry import parse_reference
from nodeup.assets.registry_access import RegistryAccess

#: containerd itself cancels a pull that stalls (image_pull_progress_timeout), so this is only a last resort.
_PULL_TIMEOUT = timedelta(minutes=30)
#: A mount may have to unpack the image first.
_CTR_TIMEOUT = timedelta(minutes=2)
_DEFAULT_SNAPSHOTTER = "overlayfs"


def has_containerd(host: Host) -> bool:
    """Return whether containerd's socket exists."""
    return host.stat(read_containerd_socket(host)) is not None


def has_image(host: Host, image: str) -> bool:
    """Return whether containerd has the image."""
    return normalize_image_name(image) in _run_ctr(host, "images", "list", "--quiet").split()


def pull_image(host: Host, image: str, access: RegistryAccess, *, timeout: timedelta = _PULL_TIMEOUT) -> None:
    """Pull an image with the kubelet's credentials, unless containerd already has the image."""
    if not has_containerd(host):
        raise TransientError("containerd is not running")
    if has_image(host, image):
        return
    from nodeup.cri.client import ContainerRuntimeClient

    reference = parse_reference(image)
    # The kubelet also goes ahead if a credential provider fails, because a mirror may need no credentials.
    login = none_on_error(AgentError, lambda: access.find_kubelet_login(reference.registry, reference.repository))
    socket = host.local_path(read_containerd_socket(host))
    with ContainerRuntimeClient(socket) as runtime, awaiting_program(image, timeout):
        runtime.pull_image(image, login.pair if login else None, timeout=timeout)


def copy_image_files(host: Host, image: str, paths: Sequence[str], target: Path) -> dict[str, Path]:
    """Copy files from an image in containerd into `target`, and return them keyed by their path in the image.

    The image is mounted instead of exported, because containerd may have discarded the layers after unpacking them.
    """
    name = normalize_image_name(image)
    aliases = _list_aliases(host, name)
    snapshotter = f"--snapshotter={_find_snapshotter(host, aliases)}"
    mount_point = f"/run/nodeup-image-{uuid4().hex}"
    root = Path(host.local_path(mount_point))
    with translate_os_errors(f"copy files from {image} to", str(target)):
        target.mkdir(parents=True, exist_ok=True)
        root.mkdir(mode=0o700)
        try:
            _run_ctr(host, "images", "mount", snapshotter, name, mount_point)
            files = {path: _copy_file(root, path, target) for path in paths}
        finally:
            with suppress(AgentError):
                _run_ctr(host, "images", "unmount", snapshotter, "--rm", mount_point)
            with suppress(OSError):
                root.rmdir()
        # containerd does not sync what it unpacks, so a power cut can leave an image with truncated files.
        if truncated := [path for path, file in files.items() if _is_truncated(file)]:
            _run_ctr(host, "images", "remove", "--sync", *aliases)
            raise VerificationError(f"{truncated[0]} is truncated; removed the image, so that it is pulled again")
    return files


def _is_truncated(program: Path) -> bool:
    """Return True if a file is empty, or is a 64-bit ELF file that ends before one of its segments (see elf(5))."""
    with program.open("rb") as file:
        head = file.read(4096)
    if not head.startswith(b"\x7fELF\x02\x01"):
        return not head.strip(b"\0")
    try:
        table, entry_size, count = struct.unpack_from("<32xQ14xHH", head)
        segments = [struct.unpack_from("<8xQ16xQ", head, table + index * entry_size) for index in range(count)]
    except struct.error:
        return len(head) < 4096
    return any(offset + size > program.stat().st_size for offset, size in segments)


def _list_aliases(host: Host, name: str) -> list[str]:
    """Return all names of an image in containerd."""
    # The first columns are REF, TYPE and DIGEST.
    targets = dict(re.findall(r"(?m)^(\S+) +\S+ +(\S+)", _run_ctr(host, "images", "list")))
    return [alias for alias, digest in targets.items() if digest == targets.get(name)]


def _find_snapshotter(host: Host, aliases: Sequence[str]) -> str:
    """Return the snapshotter into which containerd unpacked an image. ctr does not follow CRI's setting by itself.

    containerd 1 and 2 both record the snapshotter in a label on the image's config blob. CRI registers that blob's
    digest as another name of the image. The ctr of containerd 1.6 mounts with the default snapshotter regardless.
    """
    configs = [f"digest=={alias}" for alias in aliases if alias.startswith("sha256:")]
    labels = _run_ctr(host, "content", "list", *configs) if configs else ""
    found: list[str] = re.findall(r"containerd\.io/gc\.ref\.snapshot\.([^=]+)=", labels)
    return found[0] if found and _DEFAULT_SNAPSHOTTER not in found else _DEFAULT_SNAPSHOTTER


def _copy_file(root: Path, path: str, target: Path) -> Path:
    # An absolute symlink must be resolved inside the image.
    source = Path(RootedHost(root).local_path(path))
    if not strict_paths.is_file(source):
        raise NotFoundError(f"file not found in the image: {path}")
    copy = shutil.copyfile(source, target / Path(path).name)
    copy.chmod(0o755)
    return copy


def _run_ctr(host: Host, *arguments: str) -> str:
    result = host.run([*build_ctr_command(host), *arguments], timeout=_CTR_TIMEOUT)
    if not result.ok:
        raise TransientError(f"`ctr {' '.join(arguments[:2])}` failed: {result.stderr.strip()[-2000:]}")
    return result.stdout
