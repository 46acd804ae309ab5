"""The boot configuration (`kube_env.yaml`), which comes from user data and locates the node's full configuration."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from agents.errors import SpecError
from nodeup.spec.flags import read_list_items
from nodeup.spec.migrations import build_too_old_error
from nodeup.spec.schema import TEXTS, FieldsSchema, Scalar, check_schema
from nodeup.spec.section import Section
from nodeup.spec.whitespace import trim_value


class CloudProvider(Enum):
    """A supported cloud provider. The values are spelled as in the boot configuration."""

    AWS = "aws"
    GCE = "gce"
    AZURE = "azure"
    OPENSTACK = "openstack"
    DIGITALOCEAN = "digitalocean"
    HETZNER = "hetzner"
    SCALEWAY = "scaleway"
    LINODE = "linode"
    METAL = "metal"

    @property
    def uses_challenge_callback(self) -> bool:
        """True if this cloud's identity documents are too weak, so kops-controller verifies the node by a callback."""
        return self in _CHALLENGE_CALLBACK_CLOUDS


_CHALLENGE_CALLBACK_CLOUDS = frozenset(
    {
        CloudProvider.AZURE,
        CloudProvider.DIGITALOCEAN,
        CloudProvider.HETZNER,
        CloudProvider.LINODE,
        CloudProvider.SCALEWAY,
    }
)


class Role(Enum):
    """An instance group role that nodeup supports. The kops API defines more roles, but no node has them."""

    CONTROL_PLANE = "ControlPlane"
    API_SERVER = "APIServer"
    NODE = "Node"
    #: Bastions do not run nodeup. An empty role occurs only in kops' own tests.
    BASTION = "Bastion"
    NONE = ""


SHAPE = FieldsSchema(
    {
        "CloudProvider": Scalar.TEXT,
        "ConfigBase": Scalar.TEXT,
        "ConfigServer": FieldsSchema({"servers": TEXTS, "tlsServerName": Scalar.TEXT, "CACertificates": Scalar.TEXT}),
        "APIServerIPs": TEXTS,
        "ClusterName": Scalar.TEXT,
        "InstanceGroupName": Scalar.TEXT,
        "InstanceGroupRole": Scalar.TEXT,
        "NodeupConfigHash": Scalar.TEXT,
        "EtcdIPs": TEXTS,
    }
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigServer:
    """The kops-controller endpoints from which a node without state store access requests its configuration."""

    servers: tuple[str, ...]
    #: The name to verify in the server certificate if `servers` are IP addresses, or "" to verify the host in the URL.
    tls_server_name: str
    ca_certificates: str


@dataclass(frozen=True, slots=True, kw_only=True)
class BootConfig:
    """The decoded boot configuration."""

    cloud: CloudProvider
    cluster_name: str
    instance_group: str
    role: Role
    #: URL of the cluster's directory in the state store, or "" on nodes that get their configuration from
    #: kops-controller.
    config_base: str
    #: None on nodes that read the state store. If `config_base` is also set, the server takes precedence.
    config_server: ConfigServer | None
    #: Base64-encoded SHA-256 of nodeupconfig.yaml, or "" if the hash is not checked (bare metal).
    config_hash: str
    api_server_addresses: tuple[str, ...]
    etcd_addresses: tuple[str, ...]
    #: Paths of the fields that nodeup does not recognize.
    unknown_fields: tuple[str, ...] = ()

    @property
    def has_local_config(self) -> bool:
        """True if ConfigBase is a directory on this machine, as it is after `kops toolbox enroll`."""
        return self.config_base.startswith(("/", "file:"))

    @property
    def config_url(self) -> str:
        """The URL of nodeupconfig.yaml in the state store, or "" on nodes that use kops-controller instead."""
        if not self.config_base:
            return ""
        directory = "control-plane" if self.role is Role.CONTROL_PLANE else self.role.value.lower()
        return f"{self.config_base.rstrip('/')}/igconfig/{directory}/{self.instance_group}/nodeupconfig.yaml"


def decode_boot_config(document: object, *, where: str) -> BootConfig:
    """Decode a boot configuration.

    Raises:
        SpecError: If the document is invalid. The message lists all of its problems.
    """
    findings = check_schema(document, SHAPE)
    if findings.problems or not isinstance(document, dict):
        problems = findings.problems or ("document: expected a mapping, found nothing",)
        raise SpecError(f"{where}: " + "; ".join(problems), code="spec-boot-config")
    # Trim whitespace, because on bare metal this file may be written by hand. ConfigServer is exempt, because its PEM
    # data ends in a newline.
    section = Section(
        "", {key: value if key.casefold() == "configserver" else trim_value(value) for key, value in document.items()}
    )
    server = section.section("ConfigServer")
    return BootConfig(
        cloud=_parse_cloud_provider(section.text("CloudProvider"), where),
        cluster_name=section.text("ClusterName"),
        instance_group=section.text("InstanceGroupName"),
        role=_parse_role(section.text("InstanceGroupRole"), where),
        config_base=section.text("ConfigBase"),
        config_server=ConfigServer(
            servers=read_list_items(server, "servers"),
            tls_server_name=server.text("tlsServerName"),
            ca_certificates=server.text("CACertificates"),
        )
        if server.texts("servers")
        else None,
        config_hash=section.text("NodeupConfigHash"),
        api_server_addresses=read_list_items(section, "APIServerIPs"),
        etcd_addresses=read_list_items(section, "EtcdIPs"),
        unknown_fields=findings.unknown,
    )


def _parse_cloud_provider(text: str, where: str) -> CloudProvider:
    try:
        return CloudProvider(text.lower())
    except ValueError as error:
        known = ", ".join(provider.value for provider in CloudProvider)
        raise SpecError(
            f"{where}: CloudProvider is {text!r}, expected one of {known}", code="spec-boot-config"
        ) from error


def _parse_role(text: str, where: str) -> Role:
    if text == "Master":
        raise build_too_old_error(
            'written by kops 1.25 or older, which used the role "Master" for control plane nodes', where=where
        )
    roles_by_name = {role.value.casefold(): role for role in Role}
    try:
        return roles_by_name[text.casefold().replace("-", "")]
    except KeyError as error:
        known = ", ".join(role.value for role in Role if role.value)
        raise SpecError(
            f"{where}: InstanceGroupRole is {text!r}, expected one of {known}", code="spec-boot-config"
        ) from error
