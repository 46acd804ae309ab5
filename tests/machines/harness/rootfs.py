"""Build the machines' Debian root file system, with systemd, cloud-init and python3 as in a cloud image.

It is built once, and cached by a hash of its recipe.
"""

from __future__ import annotations

import fcntl
import gzip
import hashlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

from tests.machines.harness.shell import HarnessError, host

ROOT = Path(__file__).resolve().parents[3]
CACHE = Path(os.environ.get("NODE_AGENTS_CACHE", ROOT / ".cache")) / "machines"
#: The Debian release that machines boot: bookworm (12) or trixie (13). With the suffix "-server", they run the services
#: of server.py.
SUITE = os.environ.get("DEBIAN_SUITE") or "bookworm"
SERVER_SUFFIX = "-server"
#: The machine that is closest to kops' default image.
SERVER = f"trixie{SERVER_SUFFIX}"

PACKAGES = (
    "systemd", "systemd-sysv", "dbus", "libpam-systemd", "udev", "cloud-init", "python3", "python3-yaml",
    "ca-certificates", "locales", "iproute2", "iptables", "kmod", "procps", "curl", "xz-utils", "iputils-ping",
    "netbase", "e2fsprogs", "xfsprogs", "less",
    # Packages that kops installs on a Debian node. They are preinstalled, so that apply needs no package archive.
    "libapparmor1", "libseccomp2", "util-linux", "nftables", "chrony", "logrotate", "unattended-upgrades",
)  # fmt: skip
#: dnsmasq runs only outside the machines, as their DHCP server.
SERVER_PACKAGES = ("netplan.io", "systemd-resolved", "needrestart", "dnsmasq-base")

HOST_TOOLS = {"mmdebstrap": "mmdebstrap", "systemd-nspawn": "systemd-container", "ip": "iproute2", "losetup": "mount"}

#: The harness configures the network, so that the boot does not wait for a time server, DHCP or a package archive.
CLOUD_CONFIG = """\
network: {config: disabled}
datasource_list: [NoCloud, None]
locale: C.UTF-8
ssh_genkeytypes: []
apt: {preserve_sources_list: true}
"""
MASKED = ("apt-daily.timer", "apt-daily-upgrade.timer", "e2scrub_all.timer", "e2scrub_reap.service", "fstrim.timer",
          "dpkg-db-backup.timer", "systemd-networkd-wait-online.service", "unattended-upgrades.service")  # fmt: skip

#: The kernel has these modules built in. Without a list of built-in modules, modprobe would report them missing.
BUILT_IN = {
    "overlay": "OVERLAY_FS",
    "br_netfilter": "BRIDGE_NETFILTER",
    "nf_conntrack": "NF_CONNTRACK",
    "ext4": "EXT4_FS",
    "xfs": "XFS_FS",
    "veth": "VETH",
}


def debian_tree(suite: str = SUITE) -> Path:
    """Return the root file system, which must not be modified. The first call takes about a minute and 400 MB."""
    key = hashlib.sha256(
        "\n".join([suite, *PACKAGES, CLOUD_CONFIG, os.uname().release, Path(__file__).read_text()]).encode()
    ).hexdigest()[:12]
    tree = CACHE / f"{suite}-{key}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f".{suite}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not tree.is_dir():
            install_host_tools()
            build(suite, tree)
    return tree


def install_host_tools() -> None:
    """Install the tools that boot machines on this host, which must be a test machine or a CI runner."""
    missing = [package for tool, package in HOST_TOOLS.items() if not shutil.which(tool)]
    if missing:
        print(f"machines: installing {', '.join(missing)} on this host", file=sys.stderr)
        apt = ("apt-get", "-q", "-o", "DPkg::Lock::Timeout=300")
        host(*apt, "update", timeout=300)
        host(
            "env",
            "DEBIAN_FRONTEND=noninteractive",
            *apt,
            "install",
            "-y",
            "--no-install-recommends",
            *missing,
            timeout=600,
        )


def find_debian_mirror() -> str:
    """Return the URL of the Debian archive that the host's apt uses."""
    for path in (Path("/etc/apt/sources.list"), *sorted(Path("/etc/apt/sources.list.d").glob("*"))):
        for line in path.read_text(errors="replace").splitlines() if path.is_file() else ():
            words = line.split()
            uris = [word for word in words if "://" in word and "security" not in word]
            if uris and words[0] in {"deb", "URIs:"}:
                return uris[0]
    raise HarnessError("no Debian archive found in the host's apt sources")


def build(suite: str, tree: Path) -> None:
    """Bootstrap Debian in a temporary directory, prepare it, and rename it to `tree`."""
    release = suite.removesuffix(SERVER_SUFFIX)
    packages = PACKAGES if suite == release else (*PACKAGES, *SERVER_PACKAGES)
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        part = Path(directory) / "tree"
        host(
            "mmdebstrap", "-q", "--variant=minbase", f"--include={','.join(packages)}",
            "--aptopt=Acquire::Languages none", "--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/man/*",
            "--dpkgopt=path-exclude=/usr/share/doc/*", release, part, find_debian_mirror(), timeout=900,
        )  # fmt: skip
        prepare(part)
        part.chmod(0o755)
        part.rename(tree)


def prepare(tree: Path) -> None:
    """Turn the root file system into the image of a machine that has never booted."""
    (tree / "etc/machine-id").write_text("")
    for per_machine in ("etc/hostname", "etc/resolv.conf"):
        (tree / per_machine).unlink(missing_ok=True)
    (tree / "etc/resolv.conf").write_text("")
    (tree / "etc/environment").touch()
    (tree / "etc/cloud/cloud.cfg.d/99-machines.cfg").write_text(CLOUD_CONFIG)
    for unit in MASKED:
        link = tree / "etc/systemd/system" / unit
        link.unlink(missing_ok=True)
        link.symlink_to("/dev/null")
    modules = tree / "usr/lib/modules" / os.uname().release
    modules.mkdir(parents=True, exist_ok=True)
    config = Path("/proc/config.gz")
    settings = gzip.decompress(config.read_bytes()).decode() if config.exists() else ""
    built_in = [name for name, option in BUILT_IN.items() if f"CONFIG_{option}=y" in settings]
    (modules / "modules.order").write_text("")
    (modules / "modules.builtin").write_text("".join(f"kernel/{name}.ko\n" for name in built_in))
    host("chroot", tree, "depmod", os.uname().release, check=False)
