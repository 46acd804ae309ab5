"""Enumerate the leaves of a configuration document, and copy it with one leaf removed or changed. No I/O."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from dataclasses import dataclass

from agents.values.addresses import try_parse_bare_ip

Path = tuple[str | int, ...]

#: The suffix appended to a string to produce a different value, whatever the string's format.
VARIATION_SUFFIX = "-explained"
_NUMBER = re.compile(r"(\D*)(\d+)(.*)", re.DOTALL)
_VERSION = re.compile(r"(v?\d+)\.(\d+)\.(\d+(?:[-+].*)?)")
_QUANTITY = re.compile(r"\d+(\.\d+)?[a-zA-Z%]{0,2}")


@dataclass(frozen=True, slots=True)
class DocumentLeaf:
    """A terminal value of a document, which is a scalar, a list of scalars or an empty mapping.

    An empty mapping counts as a leaf because its presence can be significant.
    """

    path: Path
    value: object

    @property
    def dotted_path(self) -> str:
        """The path in the notation that operators use, such as "KubeletConfig.maxPods" or "hooks[0].name"."""
        parts = [f"[{part}]" if isinstance(part, int) else f".{part}" for part in self.path]
        return "".join(parts).removeprefix(".")


def iter_leaves(document: object, path: Path = ()) -> Iterator[DocumentLeaf]:
    """Yield all leaves in document order. A null value is treated as absent."""
    if document is None or (not path and not document):
        return
    if isinstance(document, dict) and document:
        for key, value in document.items():
            yield from iter_leaves(value, (*path, str(key)))
    elif isinstance(document, list) and any(isinstance(item, dict | list) for item in document):
        for index, item in enumerate(document):
            yield from iter_leaves(item, (*path, index))
    else:
        yield DocumentLeaf(path, document)


def copy_without(document: object, path: Path) -> object:
    """Return a copy of the document without the value at `path`. Only the containers along the path are copied."""
    first = path[0]
    rest = path[1:]
    if isinstance(document, dict):
        if not rest:
            return {key: value for key, value in document.items() if key != first}
        return {key: copy_without(value, rest) if key == first else value for key, value in document.items()}
    if isinstance(document, list):
        if not rest:
            return [item for index, item in enumerate(document) if index != first]
        return [copy_without(item, rest) if index == first else item for index, item in enumerate(document)]
    return document


def copy_with_value(document: object, path: Path, value: object) -> object:
    """Return a copy of the document with `value` at `path`, creating missing parent mappings."""
    if not path:
        return value
    first = path[0]
    rest = path[1:]
    if isinstance(document, list):
        return [copy_with_value(item, rest, value) if index == first else item for index, item in enumerate(document)]
    fields = document if isinstance(document, dict) else {}
    return {**fields, first: copy_with_value(fields.get(first), rest, value)}


def generate_alternative_values(value: object) -> tuple[object, ...]:
    """Return different values of the same type, starting with the one that planners are most likely to accept.

    Planners reject invalid addresses, versions and quantities, so the format is preserved if possible.
    """
    match value:
        case bool():
            return (not value,)
        case int() | float():
            return (value + 1,)
        case str():
            return tuple(dict.fromkeys((*_generate_alternative_strings(value), value + VARIATION_SUFFIX)))
        case list():
            # Build each alternative list by appending a modified copy of the last item. Several modifications are
            # tried, because planners ignore certain items in some lists.
            return (
                tuple([*value, other] for other in generate_alternative_values(value[-1]))
                if value
                else (["explained"],)
            )
        case _:
            return ()


def _generate_alternative_strings(text: str) -> Iterator[str]:
    if text in {"true", "false"}:
        yield "false" if text == "true" else "true"
    elif match := _VERSION.fullmatch(text):
        yield f"{match[1]}.{int(match[2]) + 1}.{match[3]}"
        yield f"{match[1]}.{max(0, int(match[2]) - 1)}.{match[3]}"
    elif _is_network(text):
        yield "fd00:203::/112" if ":" in text else "10.203.0.0/16"
    elif try_parse_bare_ip(text) is not None:
        yield "fd00:203::9" if ":" in text else "10.203.0.9"
    elif _QUANTITY.fullmatch(text) and (match := _NUMBER.fullmatch(text)):
        yield f"{match[1]}{int(match[2]) + 1}{match[3]}"


def _is_network(text: str) -> bool:
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError:
        return False
    return "/" in text
