"""The services of a server image, as in kops' default image, for the suites whose name ends in "-server".

netplan and systemd-networkd get eth0's address by DHCP, and /etc/resolv.conf names systemd-resolved's stub.
unattended-upgrades installs an update of the C library at the first boot, and needrestart then restarts the services
that use the library, without asking.
"""

from __future__ import annotations

import hashlib
import tempfile
from pathlib import Path

from tests.machines.harness.machine import Machine
from tests.machines.harness.network import GATEWAY, PREFIX, Network
from tests.machines.harness.shell import host

#: The package whose installation replaces the C library with a copy. Machines start with its version 0.
LIBRARY_UPDATE = "library-update"
_REPOSITORY = "/var/local/updates"
_CONTROL = f"Package: {LIBRARY_UPDATE}\nArchitecture: all\nMaintainer: none\nDescription: none\n"
_REPLACE_LIBRARY = (
    '#!/bin/sh -e\nfor file in /usr/lib/*/libc.so.6; do cp -p "$file" "$file.new"; mv "$file.new" "$file"; done\n'
)

#: apt's timers fire at a random time of the day. Here they fire at every boot, and apt does its work once a day.
_TIMER = "[Timer]\nOnCalendar=\nOnActiveSec={seconds}\nRandomizedDelaySec=0\nAccuracySec=1ms\n"

_FILES = {
    "/etc/systemd/system/apt-daily.timer.d/boot.conf": _TIMER.format(seconds=1),
    "/etc/systemd/system/apt-daily-upgrade.timer.d/boot.conf": _TIMER.format(seconds=2),
    "/etc/needrestart/conf.d/automatic.conf": "$nrconf{restart} = 'a';\n",
    "/etc/apt/sources.list": "",
    "/etc/apt/sources.list.d/updates.list": f"deb [trusted=yes] file:{_REPOSITORY} ./\n",
    "/etc/apt/apt.conf.d/60updates": 'Unattended-Upgrade::Origins-Pattern { "origin=*"; };\n',
    f"/var/lib/dpkg/info/{LIBRARY_UPDATE}.list": "",
}
_UNMASKED = (
    *("systemd-networkd-wait-online.service", "unattended-upgrades.service"),
    *("apt-daily.timer", "apt-daily-upgrade.timer"),
)


class Server(Machine):
    """A machine that configures its own network, and updates itself."""

    def install_services(self) -> None:
        """Configure the services on the disk. A test can replace any of these files before the boot."""
        for path, text in _FILES.items():
            self.put(path, text)
        netplan = "network: {version: 2, ethernets: {eth0: {dhcp4: true, dhcp6: false}}}\n"
        self.put("/etc/netplan/50-cloud-init.yaml", netplan, mode=0o600)
        for unit in _UNMASKED:
            self._link(f"/etc/systemd/system/{unit}", f"/usr/lib/systemd/system/{unit}")
        installed = (self._tree / "var/lib/dpkg/status").read_text()
        self.put("/var/lib/dpkg/status", f"{installed}{_CONTROL}Status: install ok installed\nVersion: 0\n\n")
        self._write_repository()

    def _write_repository(self) -> None:
        control = f"{_CONTROL}Version: 1\n"
        archive = _build_package(control)
        digest = hashlib.sha256(archive).hexdigest()
        self.put(f"{_REPOSITORY}/update.deb", archive)
        self.put(
            f"{_REPOSITORY}/Packages", f"{control}Filename: ./update.deb\nSize: {len(archive)}\nSHA256: {digest}\n"
        )

    def _connect(self) -> None:
        """Plug in eth0 without an address. The DHCP server names the gateway as the DNS server."""
        super()._connect()
        commands = f"address flush dev eth0\nlink set eth0 down\nlink set eth0 address {_format_mac(self.number)}\n"
        host("ip", "-n", self.namespace, "-batch", "-", stdin=commands)
        self._link("/etc/resolv.conf", "../run/systemd/resolve/stub-resolv.conf")

    def _link(self, path: str, target: str) -> None:
        link = self._on_disk(path)
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(target)


def serve_dhcp(network: Network, tree: Path) -> None:
    """Start a DHCP server on the bridge, which gives each machine the address that belongs to its number."""
    network.serve(
        "chroot", tree, "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--leasefile-ro",
        "--interface=br0", "--dhcp-authoritative", "--dhcp-ignore-clid", f"--dhcp-range={PREFIX}.0,static,1h",
        f"--dhcp-option=option:router,{GATEWAY}", f"--dhcp-option=option:dns-server,{GATEWAY}",
        *(f"--dhcp-host={_format_mac(number)},{PREFIX}.{number}" for number in range(2, 255)),
        log="dhcp.log",
    )  # fmt: skip


def _format_mac(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"


def _build_package(control: str) -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        metadata = Path(directory, "package/DEBIAN")
        metadata.mkdir(parents=True)
        (metadata / "control").write_text(control)
        (metadata / "postinst").write_text(_REPLACE_LIBRARY)
        (metadata / "postinst").chmod(0o755)
        host("dpkg-deb", "--build", metadata.parent, f"{directory}/package.deb")
        return Path(directory, "package.deb").read_bytes()
