"""Map etcd keys to file paths for extraction. No I/O.

    /registry/pods/default/a      registry/pods/default/a.value

The mapping guarantees that no path escapes the output directory, that different keys get different files, and that no
file conflicts with a directory that another key needs.
"""

from __future__ import annotations

from hashlib import sha256
from urllib.parse import quote_from_bytes

_SUFFIX = ".value"
_SAFE = " :@+,="
#: File systems allow 255 bytes per name. A longer path component is cut to a prefix plus a hash of the whole component.
_MAX_NAME_LENGTH = 240
#: Markers in file paths for an empty key component, a key without a leading slash, and a shortened component. A percent
#: sign in a key is escaped as %25, so these markers cannot collide with a key.
_EMPTY = "%"
_RELATIVE = "%-"
_SHORTENED = "%~"


def key_to_path(key: bytes) -> str:
    """Return the slash-separated path for a key, relative to the output directory."""
    relative = not key.startswith(b"/")
    *directories, last = key.split(b"/")[0 if relative else 1 :]
    parts = [
        *([_RELATIVE] if relative else []),
        *(_escape_directory(part) for part in directories),
        _escape_component(last) + _SUFFIX,
    ]
    return "/".join(parts)


def _escape_directory(part: bytes) -> str:
    name = _escape_component(part)
    return name[: -len(_SUFFIX)] + "%2Evalue" if name.endswith(_SUFFIX) else name


def _escape_component(part: bytes) -> str:
    if not part:
        return _EMPTY
    if set(part) == {ord(".")}:
        return "%2E" * len(part) if len(part) <= _MAX_NAME_LENGTH // 3 else _shorten_component("%2E", part)
    name = quote_from_bytes(part, safe=_SAFE)
    return name if len(name) <= _MAX_NAME_LENGTH else _shorten_component(name, part)


def _shorten_component(name: str, part: bytes) -> str:
    # Cutting inside a %xx escape is harmless, because the hash keeps the names unique.
    return f"{name[:160]}{_SHORTENED}{sha256(part).hexdigest()[:40]}"
