"""Identify the Linux distribution and its properties from the content of /etc/os-release. No I/O.

Source: kops' util/pkg/distributions. Unlike upstream, this module accepts a VERSION_ID without a minor version (CentOS
Stream).
"""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass, replace
from enum import Enum

from agents.errors import SpecError


class DistributionFamily(Enum):
    """A family of distributions that install packages in the same way."""

    DEB = "deb"
    RPM = "rpm"
    FLATCAR = "flatcar"
    CONTAINEROS = "containeros"


_UNIT_DIRECTORIES = {
    DistributionFamily.DEB: "/lib/systemd/system",
    DistributionFamily.RPM: "/usr/lib/systemd/system",
    DistributionFamily.FLATCAR: "/etc/systemd/system",
    DistributionFamily.CONTAINEROS: "/etc/systemd/system",
}
#: RPM distributions that still default to iptables. All other RPM distributions support only nftables.
_IPTABLES_RPM = frozenset(
    {"al2", "al2023", "al2027", "alma8", "alma9", "centos9", "rhel8", "rhel9", "rocky8", "rocky9"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Distribution:
    """A supported distribution."""

    #: The distribution's name in kops, such as "debian12", "ubuntu2404", "al2023" or "flatcar".
    id: str
    family: DistributionFamily
    #: The release as a comparable number: 2404 for Ubuntu 24.04, 12 for Debian 12, and 0 if the release is irrelevant.
    release: int = 0
    #: The human-readable PRETTY_NAME from os-release.
    title: str = ""
    #: True if the machine runs a release newer than any that this module knows. For such a release, `id` and `release`
    #: hold the values of the newest known release.
    is_newer: bool = False

    @property
    def unit_directory(self) -> str:
        """The directory in which kops installs systemd unit files."""
        return _UNIT_DIRECTORIES[self.family]

    @property
    def is_ubuntu(self) -> bool:
        """True if the distribution is Ubuntu."""
        return self.id.startswith("ubuntu")

    @property
    def has_loopback_resolv_conf(self) -> bool:
        """True if /etc/resolv.conf always points to systemd-resolved on this distribution.

        On other distributions, this depends on whether /run/systemd/resolve/resolv.conf exists.
        """
        return self.is_ubuntu or self.family is DistributionFamily.FLATCAR

    @property
    def forces_nftables(self) -> bool:
        """True if kube-proxy must use nftables."""
        return self.family is DistributionFamily.RPM and self.id not in _IPTABLES_RPM


#: Rows of (ID, VERSION_ID pattern, family, kops name). The pattern's first group is inserted into the name, and row
#: order does not matter. kops 1.37 does not support AlmaLinux, Amazon Linux 2, Debian 10 or Ubuntu 20.04, so these are
#: treated like the most similar supported distributions.
_KNOWN_DISTRIBUTIONS: tuple[tuple[str, str, DistributionFamily, str], ...] = (
    ("almalinux", r"(8|9|10)(?:\..*)?", DistributionFamily.RPM, "alma{}"),
    ("amzn", r"(2|2023|2027)", DistributionFamily.RPM, "al{}"),
    ("debian", r"(10|11|12|13)", DistributionFamily.DEB, "debian{}"),
    ("fedora", r"(41|42|43|44)", DistributionFamily.RPM, "fedora{}"),
    ("ubuntu", r"(20\.04|22\.04|24\.04|25\.10|26\.04)", DistributionFamily.DEB, "ubuntu{}"),
    ("cos", r"(.*)", DistributionFamily.CONTAINEROS, "containeros"),
    ("flatcar", r"(.*)", DistributionFamily.FLATCAR, "flatcar"),
    ("centos", r"(9|10)(?:\..*)?", DistributionFamily.RPM, "centos{}"),
    ("rhel", r"(8|9|10)(?:\..*)?", DistributionFamily.RPM, "rhel{}"),
    ("rocky", r"(8|9|10)(?:\..*)?", DistributionFamily.RPM, "rocky{}"),
)
#: The newest known release of each distribution ID. Later releases must be accepted, because future kops versions will
#: support them.
_NEWEST_RELEASES = {
    "almalinux": "10",
    "amzn": "2027",
    "centos": "10",
    "debian": "13",
    "fedora": "44",
    "rhel": "10",
    "rocky": "10",
    "ubuntu": "26.04",
}


def parse_os_release(text: str) -> Distribution:
    """Return the distribution that an os-release file describes.

    Raises:
        SpecError: If the distribution is not supported.
    """
    fields = _parse_assignments(text)
    name = fields.get("ID", "")
    version = fields.get("VERSION_ID", "")
    for row_name, pattern, family, kops_id in _KNOWN_DISTRIBUTIONS:
        if name == row_name and (match := re.fullmatch(pattern, version)):
            number = match[1].replace(".", "")
            versioned = "{}" in kops_id
            return Distribution(
                id=kops_id.format(number),
                family=family,
                release=int(number) if versioned else 0,
                title=fields.get("PRETTY_NAME", f"{name} {version}"),
            )
    if name in _NEWEST_RELEASES and _parse_version_numbers(version) > _parse_version_numbers(_NEWEST_RELEASES[name]):
        newest = parse_os_release(f"ID={name}\nVERSION_ID={_NEWEST_RELEASES[name]}")
        return replace(newest, title=fields.get("PRETTY_NAME", f"{name} {version}"), is_newer=True)
    raise SpecError(
        f"unsupported distribution in os-release: {name or '(no ID)'} {version or '(no VERSION_ID)'}",
        code="unsupported-distribution",
        hint="supported: Amazon Linux 2 2023 2027, Debian 10-13, Fedora 41-44, Ubuntu 20.04 22.04 24.04 25.10 26.04, "
        "ContainerOS, Flatcar, CentOS Stream 9-10, AlmaLinux, RHEL and Rocky 8-10",
    )


def _parse_version_numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in re.findall(r"[0-9]{1,9}", version))


def _parse_assignments(text: str) -> dict[str, str]:
    fields: dict[str, str] = {}
    for line in text.splitlines():
        name, equals, value = line.strip().partition("=")
        if not equals or name.startswith("#"):
            continue
        try:
            # The file consists of shell variable assignments (os-release(5)).
            fields[name] = "".join(shlex.split(value))
        except ValueError:
            fields[name] = value
    return fields
