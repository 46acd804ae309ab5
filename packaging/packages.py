#!/usr/bin/env python3
"""Build .deb and .rpm packages with the executable, program links, units, shell completions and man pages.

    packaging/packages.py --out dist [--architecture arm64]

The packages are for machines that kops' bootstrap script does not set up, and depend only on basic tools and systemd.
Building them requires dpkg-deb and rpmbuild.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))
from bundle import build_executable
from completions import build_completion_files
from manuals import build_man_pages as manuals
from parts import ARCHITECTURES, ROOT
from runtime import get_host_architecture

PROGRAMS = ("nodeup", "protokube", "etcd-manager", "etcd-manager-ctl", "etcd-backup", "etcd-backup-ctl", "etcd-dump")
NAME = "node-agents"
SUMMARY = "Node agents for Kubernetes clusters managed by kops"
DESCRIPTION = "nodeup, protokube and etcd-manager in a single executable that includes Python."

#: Unpack the executable now, because the daemons may not write to /opt/kops. Running daemons are not restarted, because
#: that could affect etcd.
POST_INSTALL_SCRIPT = """\
/opt/kops/bin/nodeup --version >/dev/null
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
"""
#: The unpacked runtime belongs to no package, so it is deleted explicitly. The daemons are stopped first, because a
#: restart would unpack it again. Upgrades keep it, because running daemons use it until they are restarted. Stopping a
#: manager does not stop its etcd.
PRE_REMOVE_SCRIPT = """
if [ -d /run/systemd/system ]; then
  systemctl stop 'etcd-manager-record@*' 'etcd-manager-drill@*' 'etcd-manager@*' protokube.service nodeup.service
fi
rm -rf /opt/kops/agents
"""
POST_REMOVE_SCRIPT = "if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi\n"

DEB_CONTROL_TEMPLATE = f"""\
Package: {NAME}
Version: {{version}}
Architecture: {{architecture}}
Maintainer: node-agents
Depends: tar, xz-utils
Recommends: systemd
Section: admin
Priority: optional
Description: {SUMMARY}
 {DESCRIPTION}
"""

#: Uses gzip, which every rpm version can read (the executable is already compressed). Stripping and automatic
#: dependency detection are disabled.
RPM_SPEC_TEMPLATE = f"""\
Name: {NAME}
Version: {{version}}
Release: 1
Summary: {SUMMARY}
License: Apache-2.0
Requires: findutils, grep, tar, xz
AutoReqProv: no
%define _binary_payload w1.gzdio
%define __os_install_post %{{{{nil}}}}
%define _build_id_links none

%description
{DESCRIPTION}

%install
cp -a {{tree}}/. %{{{{buildroot}}}}/

%files
{{files}}

%post
{POST_INSTALL_SCRIPT}
%preun
if [ "$1" = 0 ]; then {PRE_REMOVE_SCRIPT}fi

%postun
{POST_REMOVE_SCRIPT}"""

#: Directories that exist on every RHEL system. The RPM must own all others, or rpm would leave them behind on removal.
#: dpkg tracks directories automatically.
SYSTEM_DIRECTORIES = frozenset((
    "/opt", "/usr", "/usr/bin", "/usr/lib", "/usr/lib/systemd", "/usr/lib/systemd/system",
    "/usr/share", "/usr/share/doc", "/usr/share/man", "/usr/share/man/man8",
))  # fmt: skip


def populate_package_tree(tree: Path, nodeup: Path) -> None:
    """Create all of the package's files under `tree`, at their installation paths."""
    programs = tree / "opt/kops/bin"
    programs.mkdir(parents=True)
    shutil.copy2(nodeup, programs / "nodeup")
    (tree / "usr/bin").mkdir(parents=True)
    for program in PROGRAMS:
        if program != "nodeup":
            (programs / program).symlink_to("nodeup")
        (tree / "usr/bin" / program).symlink_to(f"../../opt/kops/bin/{program}")
    texts = {f"/usr/lib/systemd/system/{unit.name}": unit.read_text() for unit in (ROOT / "systemd").iterdir()}
    for directory in ("packaging/monitoring", "packaging/kubernetes"):
        texts |= {f"/usr/share/{NAME}/{file.name}": file.read_text() for file in (ROOT / directory).iterdir()}
    texts |= build_completion_files() | manuals() | {f"/usr/share/doc/{NAME}/copyright": (ROOT / "LICENSE").read_text()}
    for name, text in texts.items():
        path = tree / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o644)
    for path in (tree, *tree.rglob("*")):
        if path.is_dir():  # Set the mode regardless of the umask.
            path.chmod(0o755)


def write_deb(tree: Path, out: Path, *, version: str, architecture: str) -> Path:
    """Build the package for Debian and Ubuntu, and return its path."""
    control = tree / "DEBIAN"
    control.mkdir()
    control.chmod(0o755)
    (control / "control").write_text(DEB_CONTROL_TEMPLATE.format(version=version, architecture=architecture))
    removing = f'if [ "$1" = remove ]; then {PRE_REMOVE_SCRIPT}fi\n'
    for name, script in (("postinst", POST_INSTALL_SCRIPT), ("prerm", removing), ("postrm", POST_REMOVE_SCRIPT)):
        (control / name).write_text(f"#!/bin/sh\nset -e\n{script}")
        (control / name).chmod(0o755)
    target = out / f"{NAME}_{version}_{architecture}.deb"
    # Use gzip, because older dpkg versions cannot read zstd and the content is mostly compressed already.
    subprocess.run(
        ["dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", tree, target],
        check=True,
        stdout=subprocess.DEVNULL,
    )
    shutil.rmtree(control)
    return target


def write_rpm(tree: Path, out: Path, *, version: str, architecture: str) -> Path:
    """Build the package for RHEL and compatible distributions, and return its path."""
    machine = ARCHITECTURES[architecture]
    with tempfile.TemporaryDirectory() as directory:
        spec = Path(directory) / f"{NAME}.spec"
        spec.write_text(RPM_SPEC_TEMPLATE.format(version=version, tree=tree, files="\n".join(list_rpm_files(tree))))
        defined = [f"--define=_topdir {directory}", "--define=_rpmfilename %{NAME}-%{VERSION}-%{RELEASE}.%{ARCH}.rpm"]
        subprocess.run(["rpmbuild", "-bb", "--quiet", f"--target={machine}-linux", *defined, spec], check=True)
        (built,) = Path(directory, "RPMS").glob("*.rpm")
        return Path(shutil.copy2(built, out / built.name))


def list_rpm_files(tree: Path) -> list[str]:
    """Return the lines of the %files section: every file, and the directories that the package owns."""
    paths = {f"/{path.relative_to(tree)}": path for path in sorted(tree.rglob("*"))}
    owned = {name: path for name, path in paths.items() if name not in SYSTEM_DIRECTORIES}
    return [f"%dir {name}" if path.is_dir() and not path.is_symlink() else name for name, path in owned.items()]


def main() -> int:
    """Build both packages and print their paths."""
    parser = argparse.ArgumentParser(description="Build the .deb and .rpm packages.")
    parser.add_argument("--out", type=Path, default=ROOT / "dist")
    parser.add_argument(
        "--architecture",
        choices=sorted(ARCHITECTURES),
        default=get_host_architecture(),
        help="CPU architecture of the target machines (default: %(default)s)",
    )
    options = parser.parse_args()
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    options.out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory) / "tree"
        populate_package_tree(tree, build_executable(Path(directory) / "built", options.architecture))
        for write, tool in ((write_deb, "dpkg-deb"), (write_rpm, "rpmbuild")):
            if shutil.which(tool):
                print(write(tree, options.out, version=version, architecture=options.architecture))
            else:
                print(f"packages: skipped one package format because {tool} is not installed", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
