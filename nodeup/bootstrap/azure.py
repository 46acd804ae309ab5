"""Read this machine's IDs and attested identity document from the Azure metadata service."""

from __future__ import annotations

from agents.clouds.protocol import Metadata
from agents.codec.documents import parse_json
from agents.errors import TransientError


def fetch_resource_id(metadata: Metadata) -> str:
    """Return the machine's resource ID, such as "/subscriptions/…/virtualMachines/0".

    Raises:
        TransientError: If the metadata service does not provide it yet.
    """
    return _require_field(metadata.get("instance/compute?format=json"), "resourceId")


def fetch_vm_id(metadata: Metadata) -> str:
    """Return the machine's unique ID, which only the machine itself and the Azure API know."""
    return _require_field(metadata.get("instance/compute?format=json"), "vmId")


def fetch_attested_document(metadata: Metadata, nonce: str) -> str:
    """Return a document that contains `nonce` and is signed by Azure, as base64-encoded PKCS #7."""
    return _require_field(metadata.get(f"attested/document?nonce={nonce}"), "signature")


def _require_field(text: str | None, name: str) -> str:
    try:
        value = parse_json(text or "")[name]
    except (ValueError, KeyError, TypeError) as error:
        raise TransientError(f"the Azure metadata service returned no {name}") from error
    if not isinstance(value, str) or not value:
        raise TransientError(f"the Azure metadata service returned an empty {name}")
    return value
