"""Read and edit the keys in an API server's EncryptionConfiguration. No I/O.

In each entry, the first key of the first provider writes, and all keys read. Source: kubernetes
staging/src/k8s.io/apiserver/pkg/server/options/encryptionconfig/config.go.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Self

from agents.codec.documents import dump_yaml, load_yaml
from agents.errors import SpecError
from agents.secret import Secret

#: The providers whose keys are in the file. The others are `identity` and `kms`.
_LOCAL_PROVIDERS = ("aescbc", "aesgcm", "secretbox")
#: etcd-manager's `describe_value` cuts longer names.
_LABEL_BYTES = 40
#: Starts the line that `nodeup rotate` writes into the file.
ROTATION_COMMENT = "# nodeup rotate: "
#: The entry of `EncryptionConfig.readers` for values that are not encrypted.
IDENTITY = ("the identity provider", "")

_Mapping = dict[str, Any]


@dataclass(frozen=True, slots=True, order=True)
class LocalKey:
    """A key that is in the file."""

    provider: str
    name: str

    def __str__(self) -> str:
        return f"{self.provider} key {self.name}"

    @property
    def label(self) -> str:
        """The key's description in etcd-manager's reports of encrypted values. Several keys can have one label.

        In a stored value, a colon precedes the ciphertext, so the name is known only up to its first colon.
        """
        return f"{self.provider} key {self.name.encode().partition(b':')[0][:_LABEL_BYTES].decode(errors='replace')}"


@dataclass(frozen=True, slots=True)
class EncryptionConfig:
    """A parsed file. The methods return changed copies, which keep all fields that they do not know."""

    _document: _Mapping = field(repr=False)

    @classmethod
    def parse(cls, content: Secret, *, where: str) -> Self:
        """Parse a file. Raise SpecError, without quoting the file, if it is invalid."""
        try:
            # The round trip through JSON separates the parts that YAML aliases share.
            config = cls(json.loads(json.dumps(load_yaml(content.reveal(), where=where), default=str)))
            if config.readers and all(key["secret"] and key["name"] for _, key in _iter_keys(config._entries)):
                return config
        except SpecError, LookupError, TypeError, AttributeError:
            pass
        raise SpecError(
            f"{where} is not an EncryptionConfiguration: expected resources, providers, and keys with name and secret",
            code="encryption-config-invalid",
        )

    def serialize(self) -> str:
        """Return the file's text, which contains the keys."""
        return dump_yaml(self._document)

    @property
    def resources(self) -> dict[str, bool]:
        """Whether a local key can read each listed resource or wildcard."""
        found: dict[str, bool] = {}
        for entry in self._entries:
            for name in map(str, entry["resources"]):
                found[name] = found.get(name, False) or any(map(_get_kind, entry["providers"]))
        return found

    @property
    def readers(self) -> dict[str, list[tuple[str, str]]]:
        """The description and the material of each key or plugin that reads a resource. The first one writes it."""
        return {
            name: [key for entry in self._find_entries(name) for one in entry["providers"] for key in _describe(one)]
            for name in self.resources
        }

    @property
    def keys(self) -> tuple[LocalKey, ...]:
        """All local keys, in the order of the file."""
        return tuple(dict.fromkeys(LocalKey(kind, str(key["name"])) for kind, key in _iter_keys(self._entries)))

    @property
    def writers(self) -> tuple[LocalKey, ...]:
        """The local keys that encrypt new values."""
        firsts = (entry["providers"][0] for entry in self._encrypting_entries)
        return tuple(dict.fromkeys(LocalKey(_get_kind(first), str(_get_keys(first)[0]["name"])) for first in firsts))

    def is_ambiguous(self, name: str) -> bool:
        """Return True if a stored value does not show whether it needs the key of this name or another key."""
        labels = {key.label for key in self.keys if key.name == name}
        secrets = (
            {str(key["secret"]) for _, key in _iter_keys(self._find_entries(resource)) if str(key["name"]) == name}
            for resource in self.resources
        )
        return any(key.label in labels and key.name != name for key in self.keys) or max(map(len, secrets)) > 1

    def list_keys_missing_from(self, other: EncryptionConfig) -> tuple[LocalKey, ...]:
        """Return the keys that another file lacks. A key with the same name and another secret does not count."""
        present = list(_iter_keys(other._entries))
        missing = (pair for pair in _iter_keys(self._entries) if pair not in present)
        return tuple(dict.fromkeys(LocalKey(kind, str(key["name"])) for kind, key in missing))

    def add_key(self, name: str, generate: Callable[[], str]) -> Self:
        """Add a key that only reads, wherever a local key writes. `generate` returns a new secret in base64."""
        config = copy.deepcopy(self)
        for entry in config._encrypting_entries:  # noqa: SLF001 - a copy of self
            _get_keys(entry["providers"][0]).append({"name": name, "secret": generate()})
        return config

    def promote_keys(self, is_wanted: Callable[[str], bool]) -> Self:
        """Let the first key with a wanted name write, wherever another local key writes."""
        config = copy.deepcopy(self)
        for entry in config._encrypting_entries:  # noqa: SLF001 - a copy of self
            for provider in entry["providers"]:
                if wanted := [key for key in _get_keys(provider) if is_wanted(str(key["name"]))]:
                    _move_to_front(_get_keys(provider), wanted[0])
                    _move_to_front(entry["providers"], provider)
                    break
        return config

    def keep_keys(self, is_wanted: Callable[[str], bool]) -> Self:
        """Remove all local keys without a wanted name, and the providers that are left without a key."""
        config = copy.deepcopy(self)
        for entry in config._entries:  # noqa: SLF001 - a copy of self
            for keys in map(_get_keys, entry["providers"]):
                keys[:] = [key for key in keys if is_wanted(str(key["name"]))]
            entry["providers"] = [each for each in entry["providers"] if _get_keys(each) or not _get_kind(each)]
        return config

    def add_readers(self, others: Iterable[EncryptionConfig]) -> Self:
        """Let each resource also be read with its local keys in other files. The keys that write do not change.

        A resource never gets the keys of another resource, which may have the same names. aescbc does not authenticate,
        so a wrong key of the right name turns one value in 256 into garbage, and the API server then tries no other.
        """
        config = copy.deepcopy(self)
        for other in others:
            for resource in other.resources | config.resources:
                for kind, key in _iter_keys(other._find_entries(resource)):  # noqa: SLF001 - the same class
                    config._add_reader(resource, kind, key)  # noqa: SLF001 - a copy of self
        return config

    def _add_reader(self, resource: str, kind: str, key: _Mapping) -> None:
        if not self._find_entries(resource):
            self._document["resources"].append({"resources": [resource], "providers": [{"identity": {}}]})
        entries = self._find_entries(resource)
        if (kind, key) not in _iter_keys(entries):
            entries[-1]["providers"].append({kind: {"keys": [dict(key)]}})

    def _find_entries(self, resource: str) -> list[_Mapping]:
        """Return the entries with the most specific match. The API server joins their providers."""
        patterns = (resource, f"*.{resource.partition('.')[2]}", "*.*")
        matches = ([entry for entry in self._entries if pattern in entry["resources"]] for pattern in patterns)
        return next(filter(None, matches), [])

    @property
    def _entries(self) -> list[_Mapping]:
        return list(self._document["resources"])

    @property
    def _encrypting_entries(self) -> list[_Mapping]:
        return [entry for entry in self._entries if entry["providers"] and _get_keys(entry["providers"][0])]


def names_local_key(description: str) -> bool:
    """Return True if a description such as "aescbc key key1" is a `LocalKey.label`, and not that of a KMS plugin."""
    return description.partition(" ")[0] in _LOCAL_PROVIDERS


def _iter_keys(entries: Iterable[_Mapping]) -> Iterator[tuple[str, _Mapping]]:
    for entry in entries:
        for provider in entry["providers"]:
            yield from ((_get_kind(provider), key) for key in _get_keys(provider))


def _describe(provider: _Mapping) -> list[tuple[str, str]]:
    if kms := provider.get("kms"):
        return [(f"KMS provider {kms.get('name', '')}", str(kms.get("apiVersion") or "v1"))]
    return [(f"{_get_kind(provider)} key {key['name']}", str(key["secret"])) for key in _get_keys(provider)] or [
        IDENTITY
    ]


def _get_kind(provider: _Mapping) -> str:
    return next((kind for kind in _LOCAL_PROVIDERS if provider.get(kind) is not None), "")


def _get_keys(provider: _Mapping) -> list[_Mapping]:
    keys: list[_Mapping] = provider[kind]["keys"] if (kind := _get_kind(provider)) else []
    return keys


def _move_to_front(items: list[_Mapping], item: _Mapping) -> None:
    items.insert(0, items.pop(items.index(item)))
