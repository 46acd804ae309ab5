"""Decide whether the current API server could read what a new encryption configuration writes. No I/O.

During a rollout, the other API servers still have the current configuration, and a node that rolls back returns to it.
They must be able to read every object, including the Secrets that carry the rollout itself. Kubernetes therefore
introduces a key in two steps. Source: kubernetes.io, "Encrypting Confidential Data at Rest", "Rotate a decryption key".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from agents.codec.documents import as_mapping, load_yaml
from agents.errors import SpecError
from nodeup.spec.node import NodeSpec
from nodeup.spec.section import Section

_SECRET = "encryptionconfig"  # noqa: S105 - the secret's name


@dataclass(frozen=True, slots=True)
class _Key:
    """One way to store an object: a key of a provider, a KMS plugin, or no encryption."""

    description: str
    material: str = field(default="", repr=False)


_IDENTITY = _Key("the identity provider")


def find_encryption_reasons(current: NodeSpec, candidate: NodeSpec) -> Iterator[str]:
    """Yield a message for each resource that the candidate writes with a key that the current configuration lacks."""
    old, new = _read_configuration(current), _read_configuration(candidate)
    return iter(()) if old is None or new is None else compare_encryption(old, new)


def compare_encryption(current: bytes, candidate: bytes) -> Iterator[str]:
    """Compare two EncryptionConfiguration files. An empty file stands for no encryption."""
    try:
        old, new = _parse_entries(current), _parse_entries(candidate)
        resources = dict.fromkeys(name for entry in (*new, *old) for name in entry.texts("resources"))
        keys = {name: (_list_keys(old, name), _list_keys(new, name)[0]) for name in resources}
    except SpecError:
        # The rehearsal reports an invalid file.
        return
    for name, (readable, written) in keys.items():
        if written not in readable:
            yield (
                f"{name} would be written with {written.description}, which the current API servers cannot read: "
                f"to change it in place, roll out an {_SECRET} that lists it last, then one that lists it first"
            )


def _read_configuration(spec: NodeSpec) -> bytes | None:
    """Return the file from `kops create secret encryptionconfig`, b"" without encryption, or None if it is unknown."""
    if spec.api_server.text("EncryptionConfigSecretHash"):
        return spec.secrets[_SECRET].reveal() if _SECRET in spec.secrets else None
    return None if spec.api_server.section("KubeAPIServer").text("encryptionProviderConfig") else b""


def _parse_entries(content: bytes) -> Sequence[Section]:
    if not content:
        return ()
    return Section("", as_mapping(load_yaml(content, where=_SECRET), where=_SECRET)).sections("resources")


def _list_keys(entries: Sequence[Section], resource: str) -> list[_Key]:
    """Return the keys with which a resource can be read. It is written with the first one."""
    matching = (entry for entry in entries if any(_matches(name, resource) for name in entry.texts("resources")))
    keys = [key for entry in matching for provider in entry.sections("providers") for key in _iter_keys(provider)]
    return keys or [_IDENTITY]


def _matches(pattern: str, resource: str) -> bool:
    """Match a name such as "secrets" or "deployments.apps". "*." stands for the core group."""
    return pattern in {resource, "*.*", f"*.{resource.partition('.')[2]}"}


def _iter_keys(provider: Section) -> Iterator[_Key]:
    for kind in provider.fields:
        settings = provider.section(kind)
        if kind == "identity":
            yield _IDENTITY
        elif kind == "kms":
            yield _Key(f"KMS provider {settings.text('name')}", settings.text("apiVersion") or "v1")
        else:
            yield from (_Key(f"{kind} key {key.text('name')}", key.text("secret")) for key in settings.sections("keys"))
