"""Describe a machine's files in a form that is equal for two runs that reached the same final state.

The following may differ between such runs:

- Keys, and the serial numbers and times of certificates, are new in each run. A certificate's purpose, its issuer, and
  whether it matches the key next to it are compared.
- A crashed run adds an entry to nodeup's history, with the files that it replaced, and to the list of runs whose files
  the cache keeps. Cached digests are tied to inodes. A partial copy of such a file may remain until the file is written
  again.
- Everything below /run is gone after a reboot.
- After a power loss, the cache may lack files or bytes, because nodeup verifies cached files before it installs them.
  The cache must not contain more than it does without the crash.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Mapping
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from tests.crashes.steps import normalize_name

_NODEUP = "var/lib/node-agents/nodeup"
_CACHE = "var/cache/nodeup/"
#: Files in which nodeup records its runs.
_RUN_RECORDS = ("digests.json", "last-run.json", "cache-uses.json", "written.json")
#: Paths that are not compared, including everything below them.
_NOT_COMPARED = (
    "run",
    *(
        f"{_NODEUP}/{name}"
        for name in ("runs", "versions", *_RUN_RECORDS, *(f".{name}.node-agents-new" for name in _RUN_RECORDS))
    ),
)
_PEM = re.compile(rb"-----BEGIN ([A-Z ]+)-----.+?-----END \1-----\n?", re.DOTALL)
#: A base64-encoded PEM block in a kubeconfig.
_ENCODED = re.compile(rb"LS0tLS1CRUdJTi[A-Za-z0-9+/=]+")


def capture_machine_state(root: Path) -> dict[str, str]:
    """Return the mode and a content summary of each path below `root`."""
    found = {}
    for path in sorted(root.rglob("*")):
        name = normalize_name(str(path.relative_to(root)))
        if any(name == left or name.startswith(f"{left}/") for left in _NOT_COMPARED):
            continue
        mode = f"{path.lstat().st_mode:o}"
        if path.is_symlink():
            found[name] = f"{mode} -> {path.readlink()}"
        elif path.is_dir():
            found[name] = mode
        else:
            found[name] = f"{mode} {_summarize_content(name, path)}"
    return found


def list_differences(wanted: Mapping[str, str], found: Mapping[str, str]) -> tuple[str, ...]:
    """Return one line for each path whose state differs from the expected state."""
    return tuple(
        f"{name}: {found.get(name, 'is missing')}, expected {wanted.get(name, 'no such path')}"
        for name in sorted(wanted.keys() | found.keys())
        if wanted.get(name) != found.get(name) and not (name in wanted and name.startswith(_CACHE))
    )


def _summarize_content(name: str, path: Path) -> str:
    content = path.read_bytes()
    if name == f"{_NODEUP}/owned.json":
        return " ".join(sorted(f"{item['path']}{item['unit']}" for item in json.loads(content)["items"]))
    if name == f"{_NODEUP}/config/node-config.json":
        # The time of saving differs from run to run, and the file's checksum with it.
        saved = json.loads(content)["copy"] | {"fetched": ""}
        return hashlib.sha256(json.dumps(saved, sort_keys=True).encode()).hexdigest()[:16]
    plain = _ENCODED.sub(lambda found: base64.b64decode(found[0]), content)
    words = _PEM.sub(lambda found: _describe_pem_block(found[1], found[0]), plain)
    pair = (
        _describe_key_match(plain)
        if plain != content
        else _describe_key_match(content + _read_matching_key(path))
        if path.suffix == ".crt"
        else ""
    )
    return f"{hashlib.sha256(words).hexdigest()[:16]}{pair}"


def _describe_pem_block(label: bytes, block: bytes) -> bytes:
    """Describe a PEM block without the values that are new in each run."""
    if label != b"CERTIFICATE":
        return b"<%s>" % label
    certificate = x509.load_pem_x509_certificate(block)
    extensions = sorted(
        repr(one.value) for one in certificate.extensions if "KeyIdentifier" not in type(one.value).__name__
    )
    return f"<{certificate.subject.rfc4514_string()} by {certificate.issuer.rfc4514_string()} {extensions}>".encode()


def _read_matching_key(path: Path) -> bytes:
    key = path.with_suffix(".key")
    return key.read_bytes() if key.is_file() else b""


def _describe_key_match(content: bytes) -> str:
    """Report whether each key matches one of the certificates, or return "" unless both are present."""
    blocks = [(found[1], found[0]) for found in _PEM.finditer(content)]
    certificates = [
        x509.load_pem_x509_certificate(block).public_key() for label, block in blocks if label == b"CERTIFICATE"
    ]
    keys = [
        load_pem_private_key(block, None, unsafe_skip_rsa_key_validation=True).public_key()
        for label, block in blocks
        if b"PRIVATE" in label
    ]
    form = (Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    if not certificates or not keys:
        return ""
    known = {one.public_bytes(*form) for one in certificates}
    return ", with its key" if all(key.public_bytes(*form) in known for key in keys) else ", WITH ANOTHER KEY"
