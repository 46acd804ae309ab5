"""Read and write JSON as Go's protobuf library does, with tolerant reading and strict writing. No I/O.

Go writes lowerCamelCase keys, writes int64 values as strings, omits zero values and varies its whitespace. It also
reads snake_case keys and bare numbers, but *rejects unknown keys*. Documents that upstream reads must therefore contain
only the keys that it knows.

This project's own documents use the same encoding, with times as RFC 3339 strings in UTC. Each document is a dataclass
(`agents.codec.fields`).
"""

from __future__ import annotations

import json
from typing import Protocol

from agents.codec.decode import decode
from agents.codec.documents import describe_value, load_json
from agents.codec.encode import encode
from agents.errors import SpecError


class DocumentParser[T](Protocol):
    """A function that parses a document, or raises SpecError. `where` is the document's name for error messages."""

    def __call__(self, content: bytes, *, where: str) -> T: ...  # noqa: D102


def parse_protojson[T](kind: type[T], content: bytes, *, where: str) -> T:
    """Parse a JSON object into an instance of the dataclass `kind`.

    Raises:
        SpecError: If the content is invalid. The message names the document (`where`) and the field.
    """
    return decode(kind, parse_mapping(content, where=where), where=where, proto3=True).value


def parse_mapping(content: bytes, *, where: str) -> dict[str, object]:
    """Parse a JSON object into a plain dictionary. Raise SpecError for any other content."""
    document = load_json(content, where=where)
    if not isinstance(document, dict):
        raise SpecError(f"{where}: expected a JSON object, found {describe_value(document)}")
    return document


def render_protojson(value: object) -> bytes:
    """Serialize a dataclass as a JSON object, omitting zero values ("", 0, False, None, empty).

    Characters that cannot be encoded as UTF-8 are replaced with "?".
    """
    return (
        json.dumps(encode(value, omit_empty=True), separators=(",", ":"), ensure_ascii=False).encode(errors="replace")
        + b"\n"
    )
