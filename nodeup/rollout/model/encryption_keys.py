"""Read the keys of an API server's EncryptionConfiguration. No I/O.

Source: kubernetes staging/src/k8s.io/apiserver/pkg/server/options/encryptionconfig/config.go.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field

from agents.errors import none_on_error
from agents.kube.encryption_config import IDENTITY, EncryptionConfig
from agents.secret import Secret
from nodeup.spec.section import Section

ENCRYPTION_SECRET = "encryptionconfig"  # noqa: S105 - the secret's name
ALL_RESOURCES = "*.*"


@dataclass(frozen=True, slots=True)
class EncryptionKey:
    """One way to store an object: a key of a provider, a KMS plugin, or no encryption."""

    description: str
    material: str = field(default="", repr=False)


def find_encryption_file(config: Section, secrets: Mapping[str, Secret]) -> bytes | None:
    """Return the file that a nodeup.Config gives its API server, b"" without encryption, or None if it is unknown."""
    api_server = config.section("APIServerConfig")
    if api_server.text("EncryptionConfigSecretHash"):
        return secrets[ENCRYPTION_SECRET].reveal() if ENCRYPTION_SECRET in secrets else None
    if not (path := api_server.section("KubeAPIServer").text("encryptionProviderConfig")):
        return b""
    return next((_decode_asset(asset) for asset in config.sections("FileAssets") if asset.text("path") == path), None)


def parse_encryption_keys(content: bytes) -> dict[str, list[EncryptionKey]]:
    """Return the keys that can read each resource. The first one writes it. `ALL_RESOURCES` is always present.

    Raises:
        SpecError: If the file is not an EncryptionConfiguration.
    """
    readers = EncryptionConfig.parse(Secret(content), where=ENCRYPTION_SECRET).readers if content else {}
    return {
        name: [EncryptionKey(*key) for key in keys] for name, keys in ({ALL_RESOURCES: [IDENTITY]} | readers).items()
    }


def get_for_resource[T](entries: Mapping[str, T], resource: str) -> T | None:
    """Return the most specific entry for a name such as "secrets" or "deployments.apps". "*." is the core group."""
    patterns = (resource, f"*.{resource.partition('.')[2]}", ALL_RESOURCES)
    return next((entries[pattern] for pattern in patterns if pattern in entries), None)


def _decode_asset(asset: Section) -> bytes | None:
    text = asset.text("content")
    # kops omits the padding.
    return none_on_error(
        ValueError, lambda: base64.b64decode(f"{text}==") if asset.boolean("isBase64") else text.encode()
    )
