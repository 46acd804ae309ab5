"""Load an instance group's specification as its nodes would, also without access to keys and secrets."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from agents.errors import AccessError, NotFoundError
from agents.pki.keyset import Keyset, KeysetItem
from agents.secret import Secret
from nodeup.bootstrap.messages import NodeConfig
from nodeup.bootstrap.state import compute_config_hash
from nodeup.cluster.preflight._checks.plan import TYPICAL_ADDRESS
from nodeup.cluster.preflight._inputs.reader import ClusterReader, DirectoryReader
from nodeup.load import (
    BlobReader,
    decode_node_config,
    get_keyset_and_secret_urls,
    load_group_config,
    load_node_spec,
)
from nodeup.spec.boot import BootConfig, CloudProvider, ConfigServer, Role
from nodeup.spec.node import NodeSpec

_PLACEHOLDER_SECRET = b'{"Data": "cGxhY2Vob2xkZXI="}'


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedGroup:
    """A group's specification, in which placeholders replace the keys and secrets that could not be read."""

    spec: NodeSpec
    content: bytes
    #: The directories of keys and secrets to which access was denied.
    denied: frozenset[str]
    missing_keysets: frozenset[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _PrivateDirectory:
    """A directory of keysets or secrets that records a denied read and continues."""

    reader: ClusterReader
    url: str
    denied: set[str] = field(default_factory=set)

    def read(self, key: str) -> bytes:
        try:
            return DirectoryReader(self.reader, self.url).read(key)
        except AccessError as error:
            self.denied.add(self.reader.resolve(self.url))
            # The plan needs this secret to exist, but does not depend on its content.
            if key == "encryptionconfig":
                return _PLACEHOLDER_SECRET
            raise NotFoundError(str(error)) from error


def build_boot_config(cluster: str, base: str, cloud: CloudProvider, group: str, role: Role) -> BootConfig:
    """Return a group's boot configuration. The real one is in user data, which the state store does not have."""
    server = ConfigServer(servers=(f"https://{TYPICAL_ADDRESS}:3988/",), tls_server_name="", ca_certificates="")
    return BootConfig(
        cloud=cloud,
        cluster_name=cluster,
        instance_group=group,
        role=role,
        config_base=base,
        config_server=server if role is Role.NODE else None,
        config_hash="",
        api_server_addresses=(),
        etcd_addresses=(),
    )


def load_group(reader: ClusterReader, boot: BootConfig) -> LoadedGroup:
    """Load a group's specification, and raise the errors that its nodes would report."""
    content = reader.read(boot.config_url)
    decoded = decode_node_config(boot, NodeConfig(content=content), where="nodeupconfig.yaml")
    private_urls = get_keyset_and_secret_urls(decoded)
    denied: set[str] = set()

    def open_directory(url: str) -> BlobReader:
        is_private = url in private_urls
        return _PrivateDirectory(reader=reader, url=url, denied=denied) if is_private else DirectoryReader(reader, url)

    boot = replace(
        boot,
        config_hash=compute_config_hash(content),
        api_server_addresses=(TYPICAL_ADDRESS,) if decoded.config.boolean("usesNoneDNS") else (),
    )
    spec = load_node_spec(
        boot,
        {},
        from_controller=lambda: load_group_config(boot, {}, open_blobs=open_directory),
        open_blobs=open_directory,
    )
    absent = () if boot.role is Role.NODE else [name for name in spec.keyset_names if name not in spec.keysets]
    return LoadedGroup(
        spec=replace(spec, keysets={**spec.keysets, **{name: _build_placeholder(spec, name) for name in absent}}),
        content=content,
        denied=frozenset(denied),
        missing_keysets=frozenset(() if reader.resolve(private_urls[0]) in denied else absent),
    )


def _build_placeholder(spec: NodeSpec, name: str) -> Keyset:
    certificate = spec.certificate_authorities.get(name, b"placeholder")
    item = KeysetItem(id=spec.keypair_id(name), certificate_pem=certificate, key=Secret(b"placeholder"))
    return Keyset(name=name, primary_id=item.id, items=(item,))
