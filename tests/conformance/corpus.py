"""Locate the conformance corpus, list its cases, and convert each case to nodeup's types."""

from __future__ import annotations

import base64
import functools
import json
import os
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import yaml

from agents.codec.documents import load_yaml
from agents.host.distribution import parse_os_release
from agents.pki.keyset import Keyset
from agents.secret import Secret
from nodeup.assets.catalog import CatalogMember
from nodeup.facts.facts import (
    AwsFacts,
    AzureFacts,
    CloudFacts,
    Facts,
    GceFacts,
    InstanceType,
    NetworkInterface,
    OtherCloudFacts,
    UserAccount,
)
from nodeup.spec.boot import decode_boot_config
from nodeup.spec.node import NodeSpec, decode_node_spec

ROOT = Path(__file__).resolve().parents[2]
ARCHIVE = Path(os.environ.get("KOPS_CONFORMANCE_CORPUS") or ROOT / ".cache/corpus.tar.xz")

Document = dict[str, object]

#: The metadata requests that return the machine's private address on DigitalOcean and OpenStack.
_PRIVATE_ADDRESS = ("GET /metadata/v1/interfaces/private/0/ipv4/address", "GET /latest/meta-data/local-ipv4")


@dataclass(frozen=True, slots=True)
class ExpectedTask:
    """A task from upstream: its document, the builder that created it, and the sources of its derived fields."""

    document: Document
    builder: str
    derived: dict[str, str]


@dataclass(frozen=True, slots=True)
class CorpusCase:
    """A case of the corpus, read lazily."""

    name: str
    directory: Path

    @property
    def facts_document(self) -> dict[str, object]:
        return _as_mapping(_load_yaml(self.directory / "case.yaml"))

    @property
    def builder(self) -> str:
        """The name of the single builder that produced this golden file, or "" if the case covers a whole node."""
        golden = self.directory / "golden.yaml"
        return str(_as_mapping(_load_yaml(golden))["builder"]) if golden.exists() else ""

    @property
    def is_warming(self) -> bool:
        """Whether the golden file was generated for a warm pool instance.

        Whole-node cases indicate this through their instance metadata instead.
        """
        return self.facts_document.get("configurationMode") == "Warming"

    def load_expected_tasks(self) -> dict[str, ExpectedTask]:
        documents = [
            d
            for d in yaml.load_all((self.directory / "tasks.yaml").read_bytes(), Loader=yaml.CSafeLoader)
            if d is not None
        ]
        lines = _load_yaml(self.directory / "graph.yaml")
        assert isinstance(lines, list)
        assert len(lines) == len(documents)
        return {
            str(line["key"]): ExpectedTask(document, str(line["builder"]), dict(line.get("derived", {})))
            for line, document in zip(lines, documents, strict=True)
        }

    def load_spec(self) -> NodeSpec:
        boot = decode_boot_config(
            load_yaml((self.directory / "boot.yaml").read_bytes(), where="boot.yaml"), where="boot.yaml"
        )
        config = load_yaml((self.directory / "nodeupconfig.yaml").read_bytes(), where="nodeupconfig.yaml")
        spec = decode_node_spec(config, boot, where="nodeupconfig.yaml")
        case = self.facts_document
        store = _as_mapping(case.get("store"))
        prefix = str(store.get("prefix", ""))
        node_secrets = {
            name: Secret(base64.b64decode(str(text))) for name, text in _as_mapping(case.get("nodeSecrets")).items()
        }
        return spec.with_referenced_data(
            keysets=dict(self._load_keysets(spec)),
            secrets=node_secrets | dict(self._load_secrets()),
            manifests={
                url: self._read_object(url, prefix) for url in spec.manifest_urls if self._has_object(url, prefix)
            },
        )

    def load_facts(self) -> Facts:
        case = self.facts_document
        host = _as_mapping(case["host"])
        distribution = _as_mapping(case["distribution"])
        os_release = (
            (self.directory / str(distribution["osRelease"])).resolve() if distribution.get("osRelease") else None
        )
        return Facts(
            # Upstream's tests that cover only kubelet.conf set no distribution, because that file does not depend on
            # one.
            distribution=parse_os_release(os_release.read_text() if os_release else "ID=debian\nVERSION_ID=12\n"),
            architecture=str(case["architecture"]),
            hostname=str(host["hostname"]),
            hostname_addresses=tuple(str(a) for a in _as_list(host.get("hostnameAddresses"))),
            interfaces=tuple(_parse_interface(_as_mapping(i)) for i in _as_list(host.get("interfaces"))),
            accounts=tuple(
                UserAccount(name=str(u["name"]), group=str(u["group"]), home=str(u["home"]))
                for u in map(_as_mapping, _as_list(host.get("users")))
            ),
            existing_paths=frozenset(str(p) for p in _as_list(host.get("existingPaths"))),
            filesystems={str(k): str(v) for k, v in _as_mapping(host.get("filesystems")).items()},
            fstab=str(host.get("fstab") or ""),
            environment={str(k): str(v) for k, v in _as_mapping(host.get("environment")).items()},
            cloud=_parse_cloud_facts(_as_mapping(case.get("metadata"))),
            instance_types={
                name: InstanceType(
                    has_gpu=bool(_as_mapping(t)["gpu"]),
                    interfaces=int(str(_as_mapping(t)["enis"])),
                    addresses_per_interface=int(str(_as_mapping(t)["ipsPerENI"])),
                )
                for name, t in _as_mapping(case.get("instanceTypes")).items()
            },
        )

    def load_archive_members(self) -> tuple[CatalogMember, ...]:
        assets = self.directory / "assets.yaml"
        entries = _as_list(_load_yaml(assets)) if assets.exists() else []
        return tuple(
            CatalogMember(path=str(e["path"]), archive=str(e["archive"]))
            for e in map(_as_mapping, entries)
            if "archive" in e
        )

    def load_golden_assets(self) -> tuple[Document, ...]:
        """Return all assets of a golden case. Its configuration does not list them."""
        golden = self.directory / "golden.yaml"
        return (
            tuple(map(_as_mapping, _as_list(_as_mapping(_load_yaml(golden)).get("assets")))) if golden.exists() else ()
        )

    def _has_object(self, url: str, prefix: str) -> bool:
        return self._object_path(url, prefix).exists()

    def _read_object(self, url: str, prefix: str) -> bytes:
        return self._object_path(url, prefix).read_bytes()

    def _object_path(self, url: str, prefix: str) -> Path:
        return self.directory / "store" / url.removeprefix(prefix).lstrip("/")

    def _load_keysets(self, spec: NodeSpec) -> Iterator[tuple[str, Keyset]]:
        for name in spec.keyset_names:
            path = self.directory / "store/pki/private" / name / "keyset.yaml"
            if path.exists():
                yield name, _load_keyset(path.resolve())

    def _load_secrets(self) -> Iterator[tuple[str, Secret]]:
        directory = self.directory / "store/secrets"
        for path in sorted(directory.iterdir()) if directory.is_dir() else ():
            yield path.name, Secret(base64.b64decode(json.loads(path.read_text())["Data"]))


def list_cases() -> tuple[CorpusCase, ...]:
    """Return all cases sorted by name, or an empty tuple if the corpus is not available."""
    root = _unpack_corpus()
    if root is None:
        return ()
    directories = sorted(path.parent for path in root.rglob("case.yaml"))
    return tuple(CorpusCase(str(path.relative_to(root)), path) for path in directories)


@functools.cache
def _unpack_corpus() -> Path | None:
    if ARCHIVE.is_dir():
        return ARCHIVE
    if not ARCHIVE.exists():
        return None
    status = ARCHIVE.stat()
    target = ROOT / ".cache/conformance" / f"{status.st_size}-{int(status.st_mtime)}"
    if not target.exists():
        partial = target.with_name(f"{target.name}.{os.getpid()}")
        with tarfile.open(ARCHIVE) as archive:
            archive.extractall(partial, filter="data")
        try:
            partial.rename(target)
        except OSError:  # another process unpacked the corpus first
            return target
    return target


@functools.lru_cache(maxsize=64)
def _load_keyset(path: Path) -> Keyset:
    return Keyset.parse(path.read_bytes(), where=str(path))


def _load_yaml(path: Path) -> object:
    document: object = yaml.load(path.read_bytes(), Loader=yaml.CSafeLoader)
    return document


def _as_mapping(value: object) -> Document:
    assert value is None or isinstance(value, dict)
    return value or {}


def _as_list(value: object) -> list[object]:
    assert value is None or isinstance(value, list)
    return value or []


def _parse_interface(document: Document) -> NetworkInterface:
    return NetworkInterface(
        name=str(document["name"]),
        mac=str(document.get("mac", "")),
        physical=bool(document.get("physical")),
        addresses=tuple(str(a) for a in _as_list(document.get("addresses"))),
    )


def _parse_cloud_facts(metadata: Document) -> CloudFacts:
    """Build cloud facts from a case's metadata. A value that the corpus omits is empty, as after a 404."""

    def read_values(cloud: str, *keys: str) -> tuple[str, ...]:
        answers = _as_mapping(metadata.get(cloud))
        return tuple(str(answers.get(key, "")) for key in keys)

    if metadata.get("aws"):
        region, zone, instance_id, instance_type = read_values(
            "aws", "region", "availabilityZone", "instanceID", "instanceType"
        )
        ipv4, hostname, public_ipv4, ipv6 = read_values("aws", "localIPv4", "localHostname", "publicIPv4", "ipv6")
        mac, state = read_values("aws", "mac", "targetLifecycleState")
        return AwsFacts(
            region=region,
            availability_zone=zone,
            instance_id=instance_id,
            instance_type=instance_type,
            local_ipv4=ipv4,
            local_hostname=hostname,
            public_ipv4=public_ipv4,
            ipv6=ipv6,
            mac=mac,
            lifecycle_state=state,
        )
    if metadata.get("gce"):
        project, zone, name, hostname = read_values("gce", "projectID", "zone", "instanceName", "hostname")
        return GceFacts(project=project, zone=zone, instance_name=name, hostname=hostname)
    if metadata.get("azure"):
        return AzureFacts(resource_id=read_values("azure", "resourceId")[0])
    if metadata.get("hetzner"):
        networks = _as_list(yaml.safe_load(read_values("hetzner", "privateNetworks")[0]))
        return OtherCloudFacts(
            private_ipv4=next((str(n["ip"]) for n in map(_as_mapping, networks) if n.get("interface_num") == 1), "")
        )
    # Linode returns all instance metadata in one document.
    instance = _as_mapping(yaml.safe_load(read_values("plain", "GET /v1/instance")[0]))
    return OtherCloudFacts(
        private_ipv4=next(filter(None, read_values("plain", *_PRIVATE_ADDRESS)), ""),
        label=str(instance.get("label", "")),
        droplet_id=read_values("plain", "GET /metadata/v1/id")[0],
    )
