"""Real managers and etcds on a dual-stack network of their own, configured as on AWS.

Each machine has a network namespace, an IPv4 and an IPv6 address, and its own /etc/hosts. Members reach each other by
name, and managers find each other through the peers file that protokube writes. Unlike on loopback, a connection's
source is the address of its machine, which etcd checks against the peer's certificate.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

import pytest

from protokube.peers import DiscoveredPeer, dump_peers
from tests.support.forks import start_process
from tests.support.managers import ROOT, ManagerGroup, manager_group

DNS_SUFFIX = ".internal.example.com"
_INSIDE = "TEST_IN_OWN_NETWORK"


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """One machine. Its namespaces last as long as the process `holder`."""

    ipv4: str
    ipv6: str
    etc: Path
    holder: subprocess.Popen[bytes]

    def enter(self, directory: Path = ROOT) -> tuple[str, ...]:
        """Return the command prefix that runs a program on this machine."""
        return (
            "nsenter",
            f"--target={self.holder.pid}",
            "--net",
            "--mount",
            "env",
            "-C",
            str(directory),
            f"PYTHONPATH={directory}",
        )


@dataclass(slots=True, kw_only=True)
class IsolatedGroup(ManagerGroup):
    """A group of managers whose machines can be replaced."""

    machines: dict[str, Machine] = field(default_factory=dict)
    booted: int = 0

    def address(self, name: str) -> str:
        """Return the member's IPv4 address for test clients, or an unused address if it has no machine."""
        return self.machines[name].ipv4 if name in self.machines else "10.9.0.254"

    def boot(self, name: str) -> None:
        """Create a machine with new addresses for a member, and publish them to all managers.

        The member keeps its data directory.
        """
        self.booted += 1
        number = 10 + self.booted
        etc = self.directory / f"etc-{number}"
        etc.mkdir()
        (etc / "hosts").write_text("127.0.0.1\tlocalhost\n")
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        machine = self.machines[name] = Machine(
            ipv4=f"10.9.0.{number}", ipv6=f"2001:db8::{number}", etc=etc, holder=holder
        )
        assert holder.stdout is not None
        assert holder.stdout.readline(), "cannot create namespaces"
        _ip(f"link add veth{number} master br0 up type veth peer name eth0 netns {holder.pid}")
        _ip(*_addresses("eth0", machine.ipv4, machine.ipv6), through=machine.enter())
        subprocess.run([*machine.enter(), "mount", "--bind", str(etc), "/etc"], check=True)
        self._publish_peers()

    def run(self, name: str, *, ipv6: bool = False, source: Path = ROOT) -> None:
        """Start a member's manager from the source tree `source`.

        A manager that is already running is stopped first, and the new one adopts its etcd.
        """
        if name in self.managers:
            self.managers[name].process.terminate()
            self.managers[name].process.wait()
        machine = self.machines[name]
        flags = {
            "--address": machine.ipv6 if ipv6 else machine.ipv4,
            "--etcd-address": "0.0.0.0",  # noqa: S104 - the default, inside the machine's namespace
            "--dns-suffix": DNS_SUFFIX,
            "--peer-urls": f"https://__name__:{self.peer_port}",
            "--client-urls": f"https://__name__:{self.client_port}",
            "--quarantine-client-urls": f"https://__name__:{self.quarantine_port}",
        }

        def popen(argv: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
            kept = [word for word in argv if word.partition("=")[0] not in flags]
            return start_process(
                [*machine.enter(source), *kept, *(f"{flag}={value}" for flag, value in flags.items())], **options
            )

        self.popen = popen
        self.start(name)

    def terminate(self, name: str, *, delete_volume: bool = False) -> None:
        """Destroy a member's machine, so that its addresses no longer respond."""
        self.kill(name, etcd=True)
        manager = self.managers.pop(name)
        self.machines.pop(name).holder.communicate()
        if delete_volume:
            manager.data_dir.rename(self.directory / f"deleted-{name}-{self.booted}")
        self._publish_peers()

    def connections(self, name: str) -> list[tuple[str, int]]:
        """Return the remote address and port of each established TCP connection of a machine."""
        listing = subprocess.run(
            [*self.machines[name].enter(), "ss", "-Htn", "state", "established"], capture_output=True, check=True
        )
        remotes = (line.split()[-1].rpartition(":") for line in listing.stdout.decode().splitlines())
        return [(host.strip("[]"), int(port)) for host, _, port in remotes]

    def _publish_peers(self) -> None:
        for name in self.machines:
            peers = [
                DiscoveredPeer(member=other, addresses=(item.ipv6, item.ipv4))
                for other, item in self.machines.items()
                if other != name
            ]
            self.peers_files[name] = self.directory / f"{name}.peers.json"
            (self.directory / "peers.new").write_bytes(dump_peers(peers))
            (self.directory / "peers.new").replace(self.peers_files[name])


@contextmanager
def isolated_group(directory: Path, count: int) -> Iterator[IsolatedGroup]:
    """Create a group of `count` members without machines.

    The calling process must have been started by `in_own_network`.
    """
    assert os.environ.get(_INSIDE)
    _ip("link add br0 address 02:00:00:00:00:01 type bridge", *_addresses("br0", "10.9.0.1", "2001:db8::1"))
    with manager_group(directory, count) as plain:
        group = IsolatedGroup(**{item.name: getattr(plain, item.name) for item in fields(plain) if item.init})
        try:
            yield group
        finally:
            for machine in group.machines.values():
                machine.holder.communicate()


def in_own_network(request: pytest.FixtureRequest, directory: Path) -> bool:
    """Return True if the test has a network namespace of its own.

    Otherwise run the test again in one, and return False if it passed.
    """
    if os.environ.get(_INSIDE):
        return True
    if subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True, check=False).returncode:
        pytest.skip("creating network namespaces needs root")
    rerun_command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-n0",
        "-pno:cacheprovider",
        f"--basetemp={directory}/inside",
        request.node.nodeid,
    ]
    result = subprocess.run(
        ["unshare", "--net", *rerun_command],
        cwd=ROOT,
        env={**os.environ, _INSIDE: "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "1 passed" in result.stdout, result.stdout
    return False


def _addresses(link: str, ipv4: str, ipv6: str) -> tuple[str, ...]:
    return (
        "link set lo up",
        f"link set {link} up",
        f"address add {ipv4}/24 dev {link}",
        f"address add {ipv6}/64 dev {link} nodad",
    )


def _ip(*commands: str, through: Sequence[str] = ()) -> None:
    subprocess.run([*through, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
