"""Tests with the real dpkg and apt-get, in a private root and with a local mirror of four small packages."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path

import pytest

from agents.errors import TransientError
from agents.host.local import LocalHost
from agents.host.protocol import CommandResult
from nodeup.bundle.packages import install_packages
from nodeup.engine.diff import diff_resource
from nodeup.resources.package import PackageSet
from tests.fakes.host import FakeHost
from tests.fakes.run_context import run_context

pytestmark = [
    pytest.mark.extended,
    pytest.mark.skipif(
        shutil.which("apt-get") is None or shutil.which("dpkg-deb") is None, reason="needs dpkg and apt"
    ),
]

DESIRED = PackageSet(names=("chrony", "iptables"))
DEPENDENCIES = {"library": "", "chrony": "Depends: library\n", "iptables": "", "unrelated": ""}


class AptSandboxHost(LocalHost):
    """The local host, with dpkg and apt-get redirected to a private root directory."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.root = directory / "root"
        self.mirror = directory / "mirror"
        for name in (
            "etc/apt/sources.list.d",
            "var/lib/apt/lists/partial",
            "var/lib/dpkg/info",
            "var/lib/dpkg/updates",
            "var/log/apt",
        ):
            (self.root / name).mkdir(parents=True)
        (self.root / "var/cache/apt/archives/partial").mkdir(parents=True)
        for name in ("status", "available"):
            (self.root / "var/lib/dpkg" / name).touch()
        self.dpkg = [f"--root={self.root}", "--force-not-root", "--force-script-chrootless", "--log=/dev/null"]
        options = "".join(f'DPkg::Options:: "{option}";\n' for option in self.dpkg)
        state = f'Dir "{self.root}";\nDir::State::status "{self.root}/var/lib/dpkg/status";\n'
        programs = (
            'Dir::Bin::dpkg "/usr/bin/dpkg";\nDir::Bin::methods "/usr/lib/apt/methods";\nAPT::Sandbox::User "root";\n'
        )
        (directory / "apt.conf").write_text(state + programs + options)
        self.mirror.mkdir()
        self.add_source("ours", self.mirror)
        (self.mirror / "Packages").write_text(
            "\n".join(self.build_package(name, needs) for name, needs in DEPENDENCIES.items())
        )

    def add_source(self, name: str, place: Path) -> None:
        (self.root / f"etc/apt/sources.list.d/{name}.list").write_text(f"deb [trusted=yes] file:{place} ./\n")

    def build_package(self, name: str, needs: str) -> str:
        """Build a package and return its entry for the mirror's Packages file."""
        control = (
            f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: a <a@example.com>\nDescription: a test\n"
            f"{needs}"
        )
        source = self.directory / name
        target = self.mirror / f"{name}.deb"
        (source / "DEBIAN").mkdir(parents=True)
        (source / "DEBIAN/control").write_text(control)
        for script in ("preinst", "postinst", "prerm", "postrm"):
            hook = self.directory / f"{name}.{script}"
            (source / "DEBIAN" / script).write_text(f"#!/bin/sh\n[ ! -e '{hook}' ] || . '{hook}'\n")
            (source / "DEBIAN" / script).chmod(0o755)
        subprocess.run(["dpkg-deb", "--build", source, target], check=True, capture_output=True)
        content = target.read_bytes()
        return (
            f"{control}Filename: ./{target.name}\nSize: {len(content)}\nSHA256: {hashlib.sha256(content).hexdigest()}\n"
        )

    def run_dpkg(self, action: str, *names: str, killed_in: str = "") -> None:
        """Run dpkg, and kill it from the maintainer script `killed_in`, such as "chrony.preinst"."""
        if killed_in:
            hook = self.directory / killed_in
            hook.write_text(f"rm '{hook}'; kill -KILL $PPID")
        targets = names if action == "--remove" else [str(self.mirror / f"{name}.deb") for name in names]
        result = self.run(["dpkg", action, *targets], timeout=timedelta(minutes=1))
        assert result.exit_code == (-9 if killed_in else 0), result

    def read_states(self) -> dict[str, str]:
        listing = self.run(["dpkg-query", "-W", "-f=${Package} ${db:Status-Abbrev}\n"], timeout=timedelta(minutes=1))
        return dict(line.split() for line in listing.stdout.splitlines())

    def run(
        self,
        argv: Sequence[str],
        *,
        timeout: timedelta,
        stdin: bytes | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> CommandResult:
        """Run a command, pointing dpkg and apt-get at the private root."""
        words = [argv[0], *(self.dpkg if argv[0] == "dpkg" else ()), *argv[1:]]
        if argv[0] == "dpkg-query":
            words.insert(1, f"--admindir={self.root}/var/lib/dpkg")
        configuration = {"APT_CONFIG": str(self.directory / "apt.conf")}
        return super().run(words, timeout=timeout, stdin=stdin, environment={**(environment or {}), **configuration})


@pytest.fixture
def machine(tmp_path: Path) -> AptSandboxHost:
    return AptSandboxHost(tmp_path)


def converge_packages(machine: AptSandboxHost) -> bool:
    context = run_context(machine, state=FakeHost())
    DESIRED.apply(machine, context, DESIRED.read(machine, context))
    return diff_resource(DESIRED, DESIRED.read(machine, context)) is None


def test_packages_are_installed_without_existing_apt_lists(machine: AptSandboxHost) -> None:
    assert converge_packages(machine)


def test_unpacked_package_with_missing_dependency_is_repaired(machine: AptSandboxHost) -> None:
    """A power loss while dpkg unpacks several packages leaves this state."""
    machine.run(["dpkg", "--unpack", str(machine.mirror / "chrony.deb")], timeout=timedelta(seconds=30))
    assert "unpacked but not yet configured" in machine.run(["dpkg", "--audit"], timeout=timedelta(seconds=30)).stdout

    assert converge_packages(machine)


def test_unreachable_source_does_not_block_install_from_other_sources(machine: AptSandboxHost) -> None:
    machine.add_source("dead", machine.directory / "gone")

    assert converge_packages(machine)


def test_needrestart_hook_is_suspended_so_that_it_cannot_restart_nodeup(machine: AptSandboxHost) -> None:
    """Ubuntu's needrestart restarts services from this apt hook, unless the variable is set (needrestart(1))."""
    seen = machine.directory / "seen"
    with (machine.directory / "apt.conf").open("a") as configuration:
        configuration.write(f'DPkg::Post-Invoke {{"echo suspend=$NEEDRESTART_SUSPEND >> {seen}";}};\n')

    assert converge_packages(machine)

    assert set(seen.read_text().split()) == {"suspend=1"}


@pytest.mark.parametrize("script", ["chrony.preinst", "unrelated.preinst", "library.preinst", "library.postinst"])
def test_interrupted_installation_is_finished(machine: AptSandboxHost, script: str) -> None:
    machine.run_dpkg("--install", "chrony", "unrelated", "library", killed_in=script)
    begun = machine.read_states()

    assert converge_packages(machine)

    assert machine.read_states() == dict.fromkeys([*begun, *DESIRED.names, "library"], "ii")


@pytest.mark.parametrize("script", ["prerm", "preinst", "postrm", "postinst"])
def test_interrupted_upgrade_of_dependency_is_finished(machine: AptSandboxHost, script: str) -> None:
    machine.run_dpkg("--install", *DEPENDENCIES)
    machine.run_dpkg("--install", "library", killed_in=f"library.{script}")

    assert converge_packages(machine)

    assert machine.read_states() == dict.fromkeys(DEPENDENCIES, "ii")


@pytest.mark.parametrize("script", ["prerm", "postrm"])
@pytest.mark.parametrize(("name", "state"), [("chrony", "ii"), ("unrelated", "rc")])
def test_half_removed_package_returns_if_needed(machine: AptSandboxHost, name: str, state: str, script: str) -> None:
    machine.run_dpkg("--install", *DEPENDENCIES)
    machine.run_dpkg("--remove", name, killed_in=f"{name}.{script}")

    assert converge_packages(machine)

    assert machine.read_states()[name] == state


def test_unrelated_package_that_cannot_be_configured_blocks_nothing(machine: AptSandboxHost) -> None:
    machine.run_dpkg("--unpack", "unrelated")
    (machine.directory / "unrelated.postinst").write_text("exit 1")

    assert converge_packages(machine)
    assert converge_packages(machine)

    assert machine.read_states()["unrelated"] == "iF"


@pytest.mark.parametrize("script", ["", "local.preinst"], ids=["no dependency", "no archive"])
def test_package_that_cannot_be_repaired_is_reported_and_not_removed(machine: AptSandboxHost, script: str) -> None:
    machine.build_package("local", "Depends: unavailable\n")
    machine.run_dpkg("--unpack", "local", killed_in=script)

    with pytest.raises(TransientError, match="cannot repair the partially installed packages local"):
        converge_packages(machine)

    assert machine.read_states()["local"] in {"iU", "iHR"}


@pytest.mark.parametrize("script", ["", "chrony.preinst", "library.preinst", "library.postinst"])
def test_bundle_finishes_interrupted_installation_without_a_repository(machine: AptSandboxHost, script: str) -> None:
    machine.run_dpkg("--install", "chrony", "library", killed_in=script)

    install_packages(machine, DESIRED.names, [str(path) for path in machine.mirror.glob("*.deb")])

    assert machine.read_states() == dict.fromkeys(DEPENDENCIES, "ii")


def test_repair_keeps_the_operators_hold(machine: AptSandboxHost) -> None:
    machine.run_dpkg("--install", *DEPENDENCIES)
    machine.run_dpkg("--install", "unrelated", killed_in="unrelated.preinst")
    assert machine.run(["apt-mark", "hold", "unrelated"], timeout=timedelta(minutes=1)).ok

    assert converge_packages(machine)

    assert machine.read_states()["unrelated"] == "hi"
