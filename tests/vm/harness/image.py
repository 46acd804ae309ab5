"""Build a bootable disk image from the machines' Debian root file system, with a kernel and an SSH server.

Each image is built once, and cached by a hash of its recipe.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.machines.harness.rootfs import CACHE, debian_tree
from tests.machines.harness.shell import HarnessError, host

KERNEL = "linux-image-cloud-amd64"
_PACKAGES = ("initramfs-tools", "openssh-server")
_HOST_TOOLS = {"qemu-system-x86_64": "qemu-system-x86", "ssh": "openssh-client", "swtpm": "swtpm"}

#: Runs on the host in a private mount namespace. The arguments are the root file system and the script to run in it.
_CHROOT = """\
mount -t proc proc "$1/proc"
mount --rbind /dev "$1/dev"
mount --bind /etc/resolv.conf "$1/etc/resolv.conf"
touch "$1/etc/hosts" && mount --bind /etc/hosts "$1/etc/hosts"
exec chroot "$1" env DEBIAN_FRONTEND=noninteractive sh -ec "$2"
"""

_INSTALL = """\
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
apt-get -q update
apt-get -q install -y --no-install-recommends -o Dpkg::Options::=--force-confold {packages}
apt-get clean
rm /usr/sbin/policy-rc.d
systemctl enable vm-network.service
"""

_FILES = {
    "etc/fstab": "/dev/vda / ext4 rw,noatime 0 1\n",
    # A small initial RAM disk is much faster to unpack under emulation.
    "etc/initramfs-tools/conf.d/vm": "MODULES=list\nRESUME=none\nCOMPRESS=gzip\n",
    "usr/share/initramfs-tools/modules.d/vm": "virtio_pci\nvirtio_blk\next4\n",
    "etc/cloud/cloud.cfg.d/99-vm.cfg": "disable_root: false\nssh_deletekeys: false\nresize_rootfs: false\n"
    "growpart: {mode: 'off'}\n",
    # systemd passes unknown kernel arguments to PID 1's environment, where PassEnvironment finds them.
    "etc/systemd/system/vm-network.service": """\
[Unit]
Description=Static address from the kernel command line
DefaultDependencies=no
Wants=sys-subsystem-net-devices-eth0.device
After=sys-subsystem-net-devices-eth0.device
Before=network.target cloud-init-local.service

[Service]
Type=oneshot
RemainAfterExit=yes
PassEnvironment=VM_ADDRESS VM_GATEWAY
ExecStart=/bin/ip address add ${VM_ADDRESS}/24 dev eth0
ExecStart=/bin/ip link set eth0 up
ExecStart=/bin/ip route add default via ${VM_GATEWAY}

[Install]
WantedBy=sysinit.target
""",
}


@dataclass(frozen=True, kw_only=True)
class Image:
    """The files from which a VM boots. They must not be modified."""

    disk: Path
    kernel: Path
    initrd: Path
    #: The private key with which root logs in.
    ssh_key: Path


def debian_image(*, packages: Sequence[str] = (), script: str = "", kernel: str = KERNEL) -> Image:
    """Return an image with additional packages. The first call takes about a minute and 800 MB.

    `script` is shell code that runs last, in a chroot of the image. Extended attributes that it sets are kept.
    """
    _require_host_tools()
    tree = debian_tree()
    wanted = [kernel, *_PACKAGES, *packages]
    key = hashlib.sha256("\n".join([tree.name, *wanted, script, Path(__file__).read_text()]).encode()).hexdigest()[:12]
    directory = CACHE / f"vm-{key}"
    with (CACHE / f".vm-{key}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.is_dir():
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                _build(tree, wanted, script, Path(scratch)).rename(directory)
    return Image(
        disk=directory / "disk.raw",
        kernel=directory / "vmlinuz",
        initrd=directory / "initrd.img",
        ssh_key=directory / "ssh_key",
    )


def _require_host_tools() -> None:
    if missing := [package for tool, package in _HOST_TOOLS.items() if not shutil.which(tool)]:
        raise HarnessError(f"cannot boot a VM: run `apt-get install --no-install-recommends {' '.join(missing)}`")


def _build(tree: Path, packages: Sequence[str], script: str, scratch: Path) -> Path:
    """Build the image's files in a new directory below `scratch`, and return that directory."""
    root = scratch / "root"
    out = scratch / "out"
    out.mkdir()
    host("cp", "-a", tree, root, timeout=600)
    # The tree's module list describes the host's kernel.
    shutil.rmtree(root / "usr/lib/modules")
    host("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "test", "-f", out / "ssh_key")
    (root / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
    for name, text in {**_FILES, "root/.ssh/authorized_keys": (out / "ssh_key.pub").read_text()}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    commands = _INSTALL.format(packages=" ".join(packages)) + script
    host("unshare", "--mount", "--propagation", "private", "sh", "-ec", _CHROOT, "sh", root, commands, timeout=1200)
    for name in ("vmlinuz", "initrd.img"):
        shutil.copy(next((root / "boot").glob(f"{name}-*")), out / name)
    host("mke2fs", "-q", "-t", "ext4", "-d", root, out / "disk.raw", "6G", timeout=600)
    return out
