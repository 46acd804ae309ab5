"""Read and write the versioned JSON files that agents exchange (docs/reference/contracts.md).

Each file holds a dataclass, preceded by `apiVersion` and `kind`. Readers reject any other version or kind, and ignore
unknown fields.
"""

from __future__ import annotations

from agents.codec.decode import decode
from agents.codec.documents import as_mapping, dump_json, load_json
from agents.codec.encode import encode
from agents.errors import SpecError

API_VERSION = "node-agents/v1"


def dump_versioned_json(kind: str, value: object) -> bytes:
    """Serialize a dataclass as a versioned JSON file of the given kind."""
    return dump_json({"apiVersion": API_VERSION, "kind": kind, **encode(value)}).encode()


def load_versioned_json[T](kind: str, shape: type[T], content: bytes, *, where: str) -> T:
    """Parse a versioned JSON file of the given kind into an instance of the dataclass `shape`.

    Raises:
        SpecError: If the file is invalid or has a different version or kind.
    """
    document = as_mapping(load_json(content, where=where), where=where)
    if (document.get("apiVersion"), document.get("kind")) != (API_VERSION, kind):
        raise SpecError(
            f"{where}: expected kind {kind} with apiVersion {API_VERSION}, "
            f"found {document.get('kind')!r} with {document.get('apiVersion')!r}",
            hint="another agent writes this file; make sure that all agents on this machine have the same version",
        )
    return decode(shape, document, where=where).value
