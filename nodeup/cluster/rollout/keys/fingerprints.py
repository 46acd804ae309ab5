"""Describe the keys of a configuration by fingerprints that every reader of Nodes may see. No I/O."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace

from agents.errors import SpecError, none_on_error
from agents.kube.node_annotations import KeyUse, NodeKeys
from agents.pki.keypair import export_certificate_key_der, is_signed_by
from agents.pki.keyset import Keyset
from nodeup.bootstrap.messages import NodeConfig
from nodeup.cluster.rollout.keys.encryption import (
    ALL_RESOURCES,
    EncryptionKey,
    find_encryption_file,
    parse_encryption_keys,
)
from nodeup.spec.node import CLUSTER_CA
from nodeup.spec.section import Section

SERVICE_ACCOUNT = "service-account"
#: The only keysets that concern a worker.
WORKER_KEYSETS = (CLUSTER_CA, "etcd-clients-ca-cilium")
#: 48 bits. Fingerprints only tell a cluster's few keys apart, and authenticate nothing.
_LENGTH = 12
_PEM_BLOCK = re.compile(rb"-----BEGIN [A-Z ]+-----([A-Za-z0-9+/=\s]+)-----END [A-Z ]+-----")


def describe_keys(
    config: NodeConfig, *, bundles: Mapping[str, bytes] | None = None, certificates: Sequence[bytes] = ()
) -> NodeKeys:
    """Return the keys of a node that runs `config`.

    `bundles` are the CAs that the node trusts, if they are not those in `config`. `certificates` are the ones that it
    has from kops-controller.

    Raises:
        VerificationError: If a certificate is corrupt.
    """
    document = Section.parse(config.content, where="nodeup config")
    if bundles is None:
        bundles = {name: text.encode() for name, text in document.text_map("CAs").items()}
    keysets = {}
    for name, bundle in sorted(bundles.items()):
        trusted = [block[0] for block in _PEM_BLOCK.finditer(bundle)]
        issuers = [ca for ca in trusted if any(is_signed_by(pem, ca) for pem in certificates)]
        keysets[name] = KeyUse(
            uses=_find_signer(config, document, name) or tuple(map(fingerprint_certificate, issuers)),
            accepts=tuple(map(fingerprint_certificate, trusted)),
        )
    if not (api_server := document.section("APIServerConfig")):
        return NodeKeys(keysets=keysets)
    # Despite the blocks' label, kops writes them in PKIX form. Source: kops upup/pkg/fi/ca.go, ToPublicKeys.
    public_keys = _PEM_BLOCK.findall(api_server.text("ServiceAccountPublicKeys").encode())
    keysets[SERVICE_ACCOUNT] = KeyUse(
        uses=_find_signer(config, document, SERVICE_ACCOUNT),
        accepts=tuple(_digest(base64.b64decode(text)) for text in public_keys),
    )
    content = find_encryption_file(document, config.secrets)
    return NodeKeys(keysets=keysets, encryption=describe_encryption(content, document.text("ClusterName")))


def parse_keysets(config: NodeConfig) -> dict[str, Keyset]:
    """Return the keysets of a configuration, each with the key that KeypairIDs selects as its primary.

    A keyset that lacks this key, or distrusts it, is left out.
    """
    selected = Section.parse(config.content, where="nodeup config").text_map("KeypairIDs")
    keysets = {}
    for name, text in {**config.public_keysets, **config.authorities}.items():
        keyset = Keyset.parse(text, where=f"keyset {name}")
        if keyset.is_trusted(selected.get(name, "")):
            keysets[name] = replace(keyset, primary_id=selected[name])
    return keysets


def describe_keyset(keyset: Keyset) -> KeyUse:
    """Return the keys of a node that has every change of a keyset."""
    trusted = (item for item in keyset.items if item.certificate_pem and item.distrusted_at is None)
    return KeyUse(
        uses=(fingerprint_certificate(keyset.primary.certificate_pem),),
        accepts=tuple(fingerprint_certificate(item.certificate_pem) for item in trusted),
    )


def fingerprint_certificate(pem: bytes) -> str:
    """Return the fingerprint of a certificate's public key."""
    return _digest(export_certificate_key_der(pem))


def _find_signer(config: NodeConfig, document: Section, name: str) -> tuple[str, ...]:
    """Return the key that KeypairIDs selects, whatever the keyset's primary is. A worker has no keysets."""
    if name not in config.public_keysets:
        return ()
    selected = document.text_map("KeypairIDs").get(name)
    items = Keyset.parse(config.public_keysets[name], where=f"keyset {name}").items
    return tuple(fingerprint_certificate(item.certificate_pem) for item in items if item.id == selected)


def describe_encryption(content: bytes | None, cluster: str) -> dict[str, KeyUse]:
    """Return the keys of each resource in an encryption configuration. None stands for a file that is unknown."""
    resources = None if content is None else none_on_error(SpecError, lambda: parse_encryption_keys(content))
    if resources is None:
        # A file whose keys are unknown is compatible only with itself.
        resources = {ALL_RESOURCES: [EncryptionKey("an unknown key", (content or b"").hex())]}
    # A fingerprint lets its reader test a guess of the key. So does any ciphertext, without which the key is useless.
    described = {}
    for resource, keys in resources.items():
        digests = tuple(_digest(json.dumps([cluster, key.description, key.material]).encode()) for key in keys)
        described[resource] = KeyUse(uses=digests[:1], accepts=digests)
    return described


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:_LENGTH]
