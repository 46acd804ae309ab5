"""Search data for secrets, through compression, base64 and Kubernetes' encryption at rest."""

from __future__ import annotations

import base64
import re
import zlib
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

_COMPRESSED = re.compile(rb"\x78[\x01\x5e\x9c\xda]|\x1f\x8b\x08")
_BASE64 = re.compile(rb"[A-Za-z0-9+/]{24,}")
#: The end of a value is unknown, so everything up to the next one is decrypted, within etcd's limit for a request.
_ENCRYPTED = re.compile(rb"k8s:enc:(aescbc|aesgcm|secretbox):v1:[\w.-]+:")
_MAX_VALUE_BYTES = 3 << 19


def find_secrets(content: bytes, secrets: Mapping[str, bytes], keys: Collection[bytes] = ()) -> set[str]:
    """Return the names of the secrets that a holder of the encryption `keys` can read from `content`."""
    seen = layer = {content}
    for _ in range(7):
        layer = {inner for outer in layer for inner in _unwrap(outer, keys)} - seen
        seen = seen | layer
    revealed = b"\0".join(seen)
    return {name for name, secret in secrets.items() if secret in revealed}


def _unwrap(content: bytes, keys: Collection[bytes]) -> Iterator[bytes]:
    for match in _COMPRESSED.finditer(content):
        with suppress(zlib.error):
            yield zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(memoryview(content)[match.start() :])
    for word in set(_BASE64.findall(content)):
        yield base64.b64decode(word + b"A" * (-len(word) % 4))
    parts = _ENCRYPTED.split(content)
    for provider, body in zip(parts[1::2], parts[2::2], strict=True):
        assert provider != b"secretbox", "cannot search values that are encrypted with secretbox"
        mode, size = (modes.CBC, 16) if provider == b"aescbc" else (modes.GCM, 12)
        for key in keys if len(body) > size else ():
            yield Cipher(algorithms.AES(key), mode(body[:size])).decryptor().update(body[size:_MAX_VALUE_BYTES])
