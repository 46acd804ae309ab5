"""The properties that differ between operating system releases. No I/O."""

from __future__ import annotations

from typing import Literal, NamedTuple


class System(NamedTuple):
    """The properties that all releases of a distribution share."""

    #: The ID in os-release.
    name: str
    title: str
    #: The start of kops' name for a release, such as "al" in "al2023".
    prefix: str
    #: The value of a `DistributionFamily`.
    family: Literal["deb", "rpm", "flatcar", "containeros"]
    #: True if VERSION_ID may end in a minor version, which is ignored.
    has_minor_versions: bool = False


class Release(NamedTuple):
    """One release of a distribution. Unlike a dataclass, a named tuple does not slow down nodeup's start."""

    system: System
    #: The VERSION_ID in os-release, without a minor version. If it is empty, the entry covers every version.
    version: str = ""
    #: The word by which image names may refer to the release.
    code_name: str = ""

    #: systemd is older than 244, and rejects `Restart=` in a oneshot unit.
    has_old_systemd: bool = False
    #: kops keeps the image's systemd-timesyncd instead of installing chrony.
    keeps_timesyncd: bool = False
    #: Packages that nodeup installs on other releases, but that the default repository lacks.
    missing_packages: tuple[str, ...] = ()

    #: The packages that provide iptables on an RPM distribution: the legacy one if available.
    iptables_rpms: tuple[str, ...] = ("nftables", "iptables-nft")
    #: An RPM distribution that still defaults to iptables. All other RPM distributions support only nftables.
    defaults_to_iptables: bool = False
    #: nodeup must load the nf_conntrack module, although the release defaults to iptables.
    needs_conntrack_module: bool = False
    #: Flannel needs the sysctls that let iptables see bridged traffic.
    needs_bridge_sysctls: bool = False
    #: The IPv6 default route is lost with forwarding enabled, unless accept_ra is 2.
    needs_accept_ra: bool = False
    #: iproute2 has its routing table names only in /etc. Newer releases have them in /usr/share.
    has_route_tables_in_etc: bool = False

    #: systemd-networkd (249 or later) manages routes that it did not create, and assigns persistent MAC addresses.
    networkd_manages_routes: bool = False
    #: systemd-networkd would configure secondary interfaces through DHCP.
    networkd_manages_secondary: bool = False
    #: The other program that would configure an interface that a network plugin attaches.
    hotplug: Literal["none", "cloud-init", "cloud-ifupdown", "nm-cloud-setup", "amazon-ec2-net-utils"] = "none"

    # The levels of docs/reference/clouds.md, each with the clouds on which the release has that level.
    booted: tuple[str, ...] = ()
    booted_as_debian: tuple[str, ...] = ()
    planned_only: tuple[str, ...] = ()
    #: True if the level is "mocked" on every cloud.
    is_mocked: bool = False

    @property
    def id(self) -> str:
        """The release's name in kops, such as "debian12", "ubuntu2404" or "flatcar"."""
        return self.system.prefix + self.version.replace(".", "")
