"""Write a cluster's state store. Run this inside the test bed's network.

python -m tests.kubernetes.write_state_store STORE ADDRESS[,ADDRESS…] KUBERNETES_VERSION ETCD_VERSION
    ASSETS_DIR ASSETS_URL BOOT_CONFIG_DIR disks|directories IMAGE_ARCHIVE …
"""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

from agents.codec.documents import as_mapping, dump_yaml, load_yaml
from agents.pki.issue import CertificateRequest, CertificateUsage, issue_certificate
from agents.pki.keypair import generate_rsa_key
from agents.pki.keyset import Keyset
from agents.stores.url import open_store
from examples.state_store.assets import find_assets
from examples.state_store.keysets import make_keysets
from examples.state_store.nodeup_config import build_boot_config, serialize_document
from examples.state_store.write import build_example_cluster, write_boot_configs, write_state_store
from tests.kubernetes import addons, private_registry
from tests.kubernetes.node_config import for_test_machine
from tests.kubernetes.programs import kops_programs

#: The directory for the administrator's credentials, next to the instance groups' boot configurations.
ADMINISTRATOR = "administrator"
CHANNELS_POD = "manifests/channels/kops-channels.yaml"
DAY = timedelta(days=1)


def main(
    url: str,
    addresses: list[str],
    versions: tuple[str, str],
    assets: Path,
    assets_url: str,
    boot_configs: Path,
    volumes: str,
    archives: list[str],
) -> None:
    store = open_store(url, environment=os.environ)
    cluster = build_example_cluster(
        url.rpartition("/")[2],
        base=store.url,
        now=datetime.now(UTC),
        control_planes=len(addresses),
        addresses=addresses,
        kubernetes_version=versions[0],
        etcd_version=versions[1],
        assets=find_assets(assets, assets_url),
        environment=os.environ,
    )
    keysets = make_keysets(cluster.created)
    write_state_store(store, cluster, keysets=keysets)
    for key, content in addons.blobs().items():
        store.write(key, content)
    if (programs := kops_programs()) and not accepts_node_labels(programs / "channels"):
        store.write(CHANNELS_POD, re.sub(rb".*--node-labels=.*\n", b"", store.read(CHANNELS_POD)))
    images = [{"sources": [f"{assets_url}/{name}"], "hash": f"sha256:{sha256(assets / name)}"} for name in archives]
    channel = "" if kops_programs() else f"{store.url}/addons/bootstrap-channel.yaml"
    files = private_registry.list_file_assets(boot_configs.parent / private_registry.DIRECTORY)
    boot = {}
    for group in cluster.instance_groups:
        written = as_mapping(load_yaml(store.read(group.config_key), where=group.config_key), where=group.config_key)
        content = serialize_document(for_test_machine(written, images, channel, disks=volumes == "disks", files=files))
        store.write(group.config_key, content)
        boot[group.name] = serialize_document(build_boot_config(cluster, group, keysets, content))
    write_boot_configs(boot_configs, boot)
    write_administrator(boot_configs / ADMINISTRATOR, keysets["kubernetes-ca"], cluster.created)


def accepts_node_labels(channels: Path) -> bool:
    """Return whether channels accepts --node-labels, which kops added after the tag v1.37.0-alpha.1."""
    return b"--node-labels" in subprocess.check_output([channels, "apply", "channel", "--help"])


def write_administrator(directory: Path, authority: Keyset, now: datetime) -> None:
    """Write a one-day admin client certificate, its key and the CA, as `kops export kubeconfig --admin` does."""
    key = generate_rsa_key()
    request = CertificateRequest(common_name="kubecfg", organization=("system:masters",), usage=CertificateUsage.CLIENT)
    certificate = issue_certificate(
        request, signer=authority.primary.to_keypair(), key=key, not_before=now - DAY, not_after=now + DAY
    )
    directory.mkdir()
    for name, content in (
        ("ca.crt", authority.build_trust_bundle()),
        ("client.crt", certificate),
        ("client.key", key.reveal()),
    ):
        (directory / name).write_bytes(content)


def write_kubeconfig(path: Path, address: str, credentials: Path) -> None:
    """Write a kubeconfig for the credentials that `write_administrator` wrote."""
    cluster = {"server": f"https://{address}", "certificate-authority": str(credentials / "ca.crt")}
    user = {"client-certificate": str(credentials / "client.crt"), "client-key": str(credentials / "client.key")}
    document = {
        "current-context": "admin",
        "contexts": [{"name": "admin", "context": {"cluster": "admin", "user": "admin"}}],
        "clusters": [{"name": "admin", "cluster": cluster}],
        "users": [{"name": "admin", "user": user}],
    }
    path.write_text(dump_yaml(document))


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


if __name__ == "__main__":
    _, store_url, node_addresses, kubernetes, etcd, directory, base, boot, kind, *names = sys.argv
    main(store_url, node_addresses.split(","), (kubernetes, etcd), Path(directory), base, Path(boot), kind, names)
