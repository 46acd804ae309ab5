"""A minimal root file system with RHEL 8's glibc, into which the real rpm and dpkg install the packages."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from packages import SYSTEM_DIRECTORIES

from tests.machines.harness.shell import host
from tests.support.conda_forge import conda_forge

CACHE = Path(os.environ.get("NODE_AGENTS_CACHE", Path(__file__).resolve().parents[2] / ".cache")) / "old-machine"
#: The first package is AlmaLinux 8's glibc, the oldest that is supported. The other packages work with it.
PACKAGES = ("sysroot_linux-64=2.28", "bash", "coreutils", "findutils", "grep", "tar", "xz")
PROGRAMS = (
    "sh", "cat", "chmod", "head", "id", "ls", "mkdir", "mv", "readlink", "rm", "rmdir", "stat", "sync", "tail", "tar",
    "xz", "cksum", "find", "grep", "touch",
)  # fmt: skip
#: nsswitch.conf as on RHEL 8. It names NSS modules that belong to the host system and are not bundled.
NSSWITCH_CONF = "passwd: sss files systemd\ngroup: sss files systemd\nhosts: files dns myhostname\n"
OS_RELEASE = (
    'ID=almalinux\nID_LIKE="rhel centos fedora"\nVERSION_ID="8.10"\nPLATFORM_ID="platform:el8"\n'
    'PRETTY_NAME="AlmaLinux 8.10"\n'
)
ETC = {
    "os-release": OS_RELEASE,
    "nsswitch.conf": NSSWITCH_CONF,
    "passwd": "root:x:0:0::/:/bin/sh\n",
    "group": "root:x:0:\n",
}

#: The packages' dependencies, as rpm and dpkg name them.
REQUIRED_RPMS = ("/bin/sh", "findutils", "grep", "tar", "xz")
REQUIRED_DEBS = ("tar", "xz-utils")

#: Runs a command in new mount, PID and network namespaces, which are destroyed when it exits.
UNSHARE_COMMAND = ("unshare", "--mount", "--pid", "--fork", "--net", "--propagation", "private", "sh", "-euc")
MOUNTS = 'mount -t proc proc "$0/proc"; mount --rbind /dev "$0/dev"; '


class Rhel8Root:
    """A directory that is used as the root file system of a RHEL 8 machine."""

    def __init__(self, root: Path) -> None:
        """Create the root file system in `root`."""
        self.root = root
        fetched = conda_forge(CACHE / "-".join(PACKAGES).replace("=", "-"), PACKAGES)
        for directory in (
            "dev",
            "etc",
            "opt/tools/bin",
            "proc",
            "tmp",
            "usr/bin",
            "var/lib/dpkg/info",
            "var/lib/dpkg/updates",
        ):
            (root / directory).mkdir(parents=True)
        shutil.copytree(fetched / "x86_64-conda-linux-gnu/sysroot/lib64", root / "lib64", symlinks=True)
        (root / "bin").symlink_to("usr/bin")
        (root / "opt/tools/lib").mkdir()
        for library in fetched.glob("lib/*.so*"):
            shutil.copy2(library, root / "opt/tools/lib", follow_symlinks=False)
        for program in PROGRAMS:
            shutil.copy2(fetched / "bin" / ("bash" if program == "sh" else program), root / "opt/tools/bin" / program)
            (root / "usr/bin" / program).symlink_to(f"/opt/tools/bin/{program}")
        for name, text in ETC.items():
            (root / "etc" / name).write_text(text)
        installed = (
            "Status: install ok installed\nMaintainer: test\nArchitecture: all\nVersion: 1\nDescription: stand-in\n"
        )
        (root / "var/lib/dpkg/status").write_text("\n".join(f"Package: {name}\n{installed}" for name in REQUIRED_DEBS))

    def run(self, *command: str, code: int = 0) -> str:
        """Run a command in the chroot, check its exit code, and return its stdout."""
        script = MOUNTS + 'exec chroot "$0" "$@"'
        done = subprocess.run(
            [*UNSHARE_COMMAND, script, self.root, *command], capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stderr
        return done.stdout

    def run_package_manager(self, *command: str | Path) -> None:
        """Run the host's rpm or dpkg against this root."""
        host(
            *UNSHARE_COMMAND,
            MOUNTS + 'exec "$@"',
            self.root,
            command[0],
            f"--root={self.root}",
            *command[1:],
            timeout=600,
        )

    def install_dependency_stub_rpm(self, scratch: Path) -> None:
        """Install an empty RPM that provides the required dependencies."""
        provided = "\n".join(f"Provides: {name}" for name in REQUIRED_RPMS)
        scratch.mkdir()
        spec = scratch / "system.spec"
        head = "Name: system\nVersion: 1\nRelease: 1\nSummary: stand-in\nLicense: none\nBuildArch: noarch\n"
        spec.write_text(f"{head}{provided}\n%description\nstand-in\n%files\n")
        host("rpmbuild", "-bb", "--quiet", f"--define=_topdir {scratch}", spec)
        self.run_package_manager("rpm", "-i", *scratch.glob("RPMS/noarch/*.rpm"))

    def list_paths(self) -> set[str]:
        """Return all paths in the root, except package manager state and standard system directories."""
        found = {
            f"/{path.relative_to(self.root)}" for top in ("opt", "usr", "etc") for path in (self.root / top).rglob("*")
        }
        return found - SYSTEM_DIRECTORIES
