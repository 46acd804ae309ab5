"""Identify, pack and encrypt an instance group's configuration, and build the Secrets that carry it. No I/O.

A rollout keeps all of its data in such Secrets, so write access to them controls the nodes. They are Secrets in
kube-system, because the right to write those already amounts to cluster administration, which is not true for
ConfigMaps or for other namespaces.
"""

from __future__ import annotations

import base64
import hashlib
import json
import zlib
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from agents.codec.documents import load_yaml
from agents.codec.encode import encode
from agents.codec.versioned_json import dump_versioned_json, load_versioned_json
from agents.errors import SpecError, VerificationError
from agents.kube.api import Document
from agents.kube.node_annotations import ROLLOUT_NAMESPACE
from nodeup.bootstrap.config_document import ConfigDocument
from nodeup.bootstrap.messages import NodeConfig

if TYPE_CHECKING:
    from agents.pki.sealing import SealingKey

_KIND = "NodeConfiguration"
#: A Secret holds 1 MiB, and a task's Secret also holds the task.
_MAX_PACKED_BYTES = 960 << 10
_MAX_UNPACKED_BYTES = 64 << 20

SECRETS_PATH = f"/api/v1/namespaces/{ROLLOUT_NAMESPACE}/secrets"
_TYPE_PREFIX = "node-agents.kops.k8s.io/"


def compute_revision(config: NodeConfig) -> str:
    """Return the hexadecimal SHA-256 of a configuration together with its secrets, manifests and CA certificates.

    The formatting of the configuration does not count. On bare metal, kops-controller sends workers as JSON what the
    state store has as YAML. A worker's `authorities` do not count either, because a new machine and earlier releases
    do not have them. `GroupTarget.keysets` covers them.
    """
    document = replace(ConfigDocument.from_config(config), content=_normalize(config.content), authorities={})
    return hashlib.sha256(json.dumps(encode(document), sort_keys=True).encode()).hexdigest()


def compute_content_digest(content: bytes) -> str:
    """Return the hexadecimal SHA-256 of a nodeupconfig.yaml. Its formatting does not count."""
    return hashlib.sha256(_normalize(content)).hexdigest()


def pack_configuration(config: NodeConfig) -> bytes:
    """Serialize and compress a configuration. Raise SpecError if the result does not fit into a Secret."""
    packed = zlib.compress(dump_versioned_json(_KIND, ConfigDocument.from_config(config)))
    if len(packed) > _MAX_PACKED_BYTES:
        raise SpecError(
            f"the configuration takes {len(packed) >> 10} KiB after compression, "
            f"but a rollout can deliver at most {_MAX_PACKED_BYTES >> 10} KiB",
            hint="make the file assets smaller, or replace the machines with kops rolling-update cluster",
        )
    return packed


def unpack_configuration(packed: bytes, *, revision: str) -> NodeConfig:
    """Return the configuration in `packed`. Raise VerificationError if it is corrupt or has another revision."""
    try:
        content = zlib.decompressobj().decompress(packed, _MAX_UNPACKED_BYTES)
        document = load_versioned_json(_KIND, ConfigDocument, content, where="configuration")
    except (zlib.error, SpecError) as error:
        raise VerificationError(f"the configuration with revision {revision[:12]} is corrupt") from error
    config = document.to_config()
    if (actual := compute_revision(config)) != revision:
        raise VerificationError(f"the configuration has revision {actual[:12]}, but {revision[:12]} was approved")
    return config


def build_configuration_data(config: NodeConfig, recipient: str | None) -> dict[str, bytes]:
    """Return a Secret's data, encrypted to `recipient`. None selects the unencrypted form that 0.4.0 stored."""
    from agents.pki.sealing import seal

    packed = pack_configuration(config)
    return {"configuration": packed} if recipient is None else {"sealed": seal(packed, recipient)}


def parse_configuration_data(secret: Document, kind: str, key: SealingKey | None, *, revision: str) -> NodeConfig:
    """Return the configuration in a Secret, in either form. Raise VerificationError if it cannot be verified."""
    sealed = get_secret_value(secret, kind, "sealed")
    packed = key.unseal(sealed) if key and sealed else get_secret_value(secret, kind, "configuration")
    return unpack_configuration(packed, revision=revision)


def format_secret_type(kind: str) -> str:
    """Return the type of the Secrets of a kind, such as "task". The type of a Secret cannot be changed."""
    return f"{_TYPE_PREFIX}{kind}"


def build_secret(name: str, kind: str, data: Mapping[str, bytes]) -> Document:
    """Return a Secret of the given kind."""
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name},
        "type": format_secret_type(kind),
        "data": {key: base64.b64encode(value).decode() for key, value in data.items()},
    }


def get_secret_value(secret: Document, kind: str, key: str) -> bytes:
    """Return a value of a Secret, or b"" if it has none. Raise VerificationError if the Secret has another kind."""
    if secret.get("type") != format_secret_type(kind):
        raise VerificationError(
            f"Secret {ROLLOUT_NAMESPACE}/{secret['metadata']['name']} has type {secret.get('type')}, "
            f"expected {format_secret_type(kind)}"
        )
    return base64.b64decode((secret.get("data") or {}).get(key) or "")


def _normalize(content: bytes) -> bytes:
    try:
        return json.dumps(load_yaml(content, where="nodeup config"), sort_keys=True).encode()
    except SpecError, TypeError:
        return content
