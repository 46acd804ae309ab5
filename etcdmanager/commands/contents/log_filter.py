"""Turn the arguments of `log` into a filter for etcd keys."""

from __future__ import annotations

import argparse
import json
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from agents.errors import NotFoundError, SpecError
from etcdmanager.commands.common.option_values import parse_key
from etcdmanager.commands.contents.change_range import ChangeRange
from etcdmanager.deltas.buffer import is_heartbeat_key
from etcdmanager.objects.names import CRD_PREFIX, REGISTRY, ObjectSelector, join_object_arguments, resolve_selector
from etcdmanager.timeline.timeline import TimedChange


@dataclass(slots=True, kw_only=True)
class LogFilter:
    """The objects and raw keys that `log` selects. With neither, it selects every key."""

    selectors: tuple[ObjectSelector, ...]
    keys: frozenset[bytes]
    prefixes: tuple[bytes, ...]
    hides_noise: bool
    #: The selection in words, for messages.
    description: str
    #: True once `select` has rejected a key only because it is noise.
    has_hidden: bool = False

    def select(self, key: bytes) -> bool:
        """Return True if the changes to a key are shown."""
        if not self._matches(key):
            return False
        is_hidden = self.hides_noise and is_heartbeat_key(key)
        self.has_hidden |= is_hidden
        return not is_hidden

    def _matches(self, key: bytes) -> bool:
        if not self.selectors and not self.prefixes:
            return True
        return key in self.keys or key.startswith(self.prefixes) or any(one.matches(key) for one in self.selectors)


def build_log_filter(arguments: argparse.Namespace, changes: ChangeRange) -> LogFilter:
    """Interpret the positional arguments.

    Plain etcd keys need not start with a slash, so every argument also selects the key of that name and the keys below
    it.

    Raises:
        SpecError: If the cluster holds Kubernetes objects, and an argument is not a valid name for one.
    """
    words: list[str] = [word for word in arguments.objects if word]
    names = [] if arguments.prefix else [word for word in words if not word.startswith("/")]
    if arguments.namespace and len(names) < len(words):
        raise SpecError("--namespace does not apply to raw keys", code="usage", hint="omit --namespace")
    catalog = _Catalog(changes)
    try:
        texts = join_object_arguments(names) or ([""] if arguments.namespace else [])
        selectors = tuple(
            resolve_selector(text, namespace=arguments.namespace, custom_resources=catalog.read_definitions)
            for text in texts
        )
    except SpecError:
        if arguments.namespace or catalog.is_kubernetes:
            raise
        selectors = ()
    keys = [parse_key(word) for word in words]
    asks_for_noise = any(
        map(is_heartbeat_key, [*keys, *(key + b"/" for key in keys), *(one.prefixes[0] for one in selectors)])
    )
    raw = [word for word in words if word not in names or not selectors]
    return LogFilter(
        selectors=selectors,
        keys=frozenset(keys),
        prefixes=tuple(key if arguments.prefix else key.removesuffix(b"/") + b"/" for key in keys),
        hides_noise=not (arguments.all or asks_for_noise),
        description=", ".join([*map(str, selectors), *raw]) or "any key",
    )


class _Catalog:
    """The CustomResourceDefinitions of the cluster. They are read only on demand, because that takes a full backup."""

    def __init__(self, changes: ChangeRange) -> None:
        self._changes = changes

    @property
    def is_kubernetes(self) -> bool:
        return self._contents[0]

    def read_definitions(self) -> list[dict[str, Any]]:
        definitions = []
        for value in self._contents[1].values():
            # An encrypted definition is skipped. Its objects can still be selected by their plural name.
            with suppress(ValueError):
                definitions.append(json.loads(value))
        return definitions

    @cached_property
    def _contents(self) -> tuple[bool, dict[bytes, bytes]]:
        """Whether the cluster has Kubernetes keys, and the definitions that existed at any time in the range."""
        changes, timeline = self._changes, self._changes.timeline
        written = timeline.changes(since=changes.since, until=None, select=lambda key: key.startswith(CRD_PREFIX))
        values = {item.key: item.value for item in written if isinstance(item, TimedChange) and item.value}
        try:
            with timeline.open_state(timeline.resolve("latest", now=changes.now), scratch=changes.scratch) as state:
                current = {key: state.get(key).value for key in state.keys(CRD_PREFIX)}
                return bool(state.keys(REGISTRY + b"namespaces/")), values | current
        except NotFoundError:
            return True, values
