"""Write an example cluster to a state store in kops' layout."""

from __future__ import annotations

import base64
import json
import secrets
from collections.abc import Iterable, Mapping
from datetime import datetime
from pathlib import Path

from agents.errors import RefusedError, SpecError
from agents.pki.keyset import Keyset
from agents.stores.protocol import Store
from agents.values.versions import Version
from examples.state_store import addons, manifests, spec
from examples.state_store.assets import AssetFile, build_placeholder_assets
from examples.state_store.cluster import ETCD_CLUSTERS, KOPS_VERSION, Cloud, ExampleCluster, build_instance_groups
from examples.state_store.keysets import make_keysets
from examples.state_store.nodeup_config import build_boot_config, build_nodeup_config, serialize_document
from examples.state_store.stand_ins import list_stub_paths
from nodeup.spec.node import DEPRECATED_TOKENS

#: The variables that kops copies from its own environment into the pods that access the store.
ENVIRONMENT_NAMES = ("AWS_REGION", "S3_ACCESS_KEY_ID", "S3_ENDPOINT", "S3_REGION", "S3_SECRET_ACCESS_KEY")


def build_example_cluster(  # noqa: PLR0913 - one parameter per command-line option
    name: str,
    *,
    base: str,
    now: datetime,
    cloud: Cloud = "metal",
    control_planes: int = 1,
    addresses: Iterable[str] = (),
    kubernetes_version: str = "1.34.0",
    etcd_version: str = "3.5.16",
    assets: Iterable[AssetFile] | None = None,
    environment: Mapping[str, str] | None = None,
) -> ExampleCluster:
    """Validate the arguments and return an example cluster.

    Without `assets`, the cluster gets placeholders that suffice for `nodeup plan` and `nodeup render`. Only the
    variables that kops copies into pods are taken from `environment`.

    Raises:
        SpecError: If the name is not a DNS name, or the number of addresses differs from the number of machines.
    """
    labels = name.split(".")
    if len(labels) < 2 or not all(
        label and label.replace("-", "a").isalnum() and label == label.lower() for label in labels
    ):
        raise SpecError(f"invalid cluster name {name!r}: expected a DNS name such as demo.example.com")
    addresses = tuple(addresses)
    if addresses and len(addresses) != control_planes:
        raise SpecError(
            f"got {len(addresses)} addresses for {control_planes} control-plane machines; expected one per machine, "
            "or none"
        )
    kubernetes = Version.parse(kubernetes_version)
    etcd = Version.parse(etcd_version)
    if assets is None:
        assets = build_placeholder_assets(
            list_stub_paths(kubernetes, with_ecr=cloud == "aws", etcd_version=etcd), "https://assets.example.com"
        )
    kept = (asset for asset in assets if cloud == "aws" or not asset.name.startswith("ecr-"))
    environment = environment or {}
    return ExampleCluster(
        name=name,
        base=base.rstrip("/"),
        cloud=cloud,
        instance_groups=build_instance_groups(cloud, control_planes),
        addresses=addresses,
        kubernetes_version=kubernetes,
        etcd_version=etcd,
        assets=tuple(kept),
        environment=tuple((key, environment[key]) for key in ENVIRONMENT_NAMES if environment.get(key)),
        created=now,
    )


def write_state_store(
    store: Store, cluster: ExampleCluster, *, keysets: Mapping[str, Keyset] | None = None, force: bool = False
) -> dict[str, bytes]:
    """Write the state store and return the boot configuration (kube_env.yaml) of each instance group, by name.

    New keys are generated unless `keysets` is given.

    Raises:
        RefusedError: If the store already contains a cluster, whose keys would be lost, and `force` is not set.
    """
    if not force and store.exists("config"):
        raise RefusedError(
            f"{store.url} already contains a cluster, whose keys would be lost",
            code="state-store-exists",
            hint="--force",
        )
    keysets = make_keysets(cluster.created) if keysets is None else keysets
    configs = {
        group.name: serialize_document(build_nodeup_config(cluster, group, keysets))
        for group in cluster.instance_groups
    }
    for key, content in _build_blobs(cluster, keysets, configs).items():
        store.write(key, content)
    return {
        group.name: serialize_document(build_boot_config(cluster, group, keysets, configs[group.name]))
        for group in cluster.instance_groups
    }


def write_boot_configs(directory: Path, boot_configs: Mapping[str, bytes]) -> tuple[Path, ...]:
    """Write <directory>/<instance group>/kube_env.yaml for each group, and return the paths."""
    paths = []
    for name, content in boot_configs.items():
        path = directory / name / "kube_env.yaml"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        paths.append(path)
    return tuple(paths)


def _build_blobs(
    cluster: ExampleCluster, keysets: Mapping[str, Keyset], configs: Mapping[str, bytes]
) -> dict[str, bytes]:
    """Return the store's content by key. `config` comes last, so that its presence shows that the store is complete."""
    blobs = {f"pki/private/{name}/keyset.yaml": keyset.dump() for name, keyset in keysets.items()}
    blobs |= {f"secrets/{name}": _generate_secret() for name in DEPRECATED_TOKENS}
    blobs |= {group.config_key: configs[group.name] for group in cluster.instance_groups}
    blobs |= {
        f"instancegroup/{group.name}": serialize_document(spec.build_instance_group_object(cluster, group))
        for group in cluster.instance_groups
    }
    for etcd in ETCD_CLUSTERS:
        blobs |= {
            f"manifests/etcd/{etcd.name}-{group.name}.yaml": serialize_document(
                manifests.build_etcd_manager_pod(cluster, etcd)
            )
            for group in cluster.control_plane
        }
        blobs[f"backups/etcd/{etcd.name}/control/etcd-cluster-spec"] = _build_etcd_cluster_spec(cluster)
    return blobs | {
        "manifests/static/kube-apiserver-healthcheck.yaml": serialize_document(
            manifests.build_apiserver_healthcheck_pod()
        ),
        "manifests/channels/kops-channels.yaml": serialize_document(manifests.build_kops_channels_pod(cluster)),
        f"addons/{addons.MANIFEST}": addons.build_addon_manifest(),
        "addons/bootstrap-channel.yaml": serialize_document(addons.build_bootstrap_channel()),
        "clusteraddons/default": b"",
        "kops-version.txt": KOPS_VERSION.encode(),
        "cluster-completed.spec": serialize_document(spec.build_completed_config(cluster)),
        "config": serialize_document(spec.build_user_config(cluster)),
    }


def _generate_secret() -> bytes:
    """Return a new token in kops' format: 32 alphanumeric characters, base64-encoded in a JSON document."""
    token = secrets.token_hex(16).encode()
    return json.dumps({"Data": base64.b64encode(token).decode()}, separators=(",", ":")).encode()


def _build_etcd_cluster_spec(cluster: ExampleCluster) -> bytes:
    """Return the cluster spec that kops writes for etcd-manager, with the same key order and indentation."""
    return json.dumps(
        {"memberCount": len(cluster.control_plane), "etcdVersion": str(cluster.etcd_version)}, indent=2
    ).encode()
