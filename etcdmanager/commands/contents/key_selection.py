"""Select the keys that a command reads: by etcd key or prefix, or by the names that kubectl uses for objects."""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from agents.codec.documents import parse_json
from agents.errors import NotFoundError, SpecError
from etcdmanager.commands.common.option_values import parse_key
from etcdmanager.commands.contents.data_source import Positionals, format_cluster_options
from etcdmanager.objects.names import (
    CRD_PREFIX,
    ObjectSelector,
    join_object_arguments,
    parse_object_key,
    resolve_selector,
)

if TYPE_CHECKING:
    from etcdmanager.timeline.timeline import KeyState

_MAX_NAMESPACES_IN_HINT = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class KeySelection:
    """The keys that start with `prefix` and, if there are selectors, store an object that one of them matches."""

    prefix: bytes = b""
    selectors: tuple[ObjectSelector, ...] = ()

    @property
    def prefixes(self) -> tuple[bytes, ...]:
        """Sorted prefixes that cover the selection and do not overlap."""
        found = {prefix for selector in self.selectors for prefix in selector.prefixes} or {self.prefix}
        return tuple(sorted(prefix for prefix in found if not prefix.startswith(tuple(found - {prefix}))))

    def matches(self, key: bytes) -> bool:
        """Return True if the key is selected."""
        return key.startswith(self.prefix) and (not self.selectors or any(one.matches(key) for one in self.selectors))

    def list_keys(self, state: KeyState) -> tuple[bytes, ...]:
        """Return the selected keys that exist, sorted."""
        return tuple(key for prefix in self.prefixes for key in state.keys(prefix) if self.matches(key))


def add_object_arguments(parser: argparse.ArgumentParser, *, default_namespace: str = "all namespaces") -> None:
    """Add the positional arguments [NAME ...], --namespace and --all-namespaces."""
    parser.add_argument("names", nargs="*", default=[], metavar="NAME", help="object names, as in kubectl")
    group = parser.add_mutually_exclusive_group()
    group.add_argument(
        "-n", "--namespace", metavar="NAMESPACE", help=f"select objects in NAMESPACE (default: {default_namespace})"
    )
    group.add_argument("-A", "--all-namespaces", action="store_true", help="select objects in all namespaces")


def has_namespace_option(arguments: argparse.Namespace) -> bool:
    """Return True if --namespace or --all-namespaces is given."""
    return bool(arguments.namespace or arguments.all_namespaces)


def resolve_selection(
    arguments: argparse.Namespace, positionals: Positionals, states: Sequence[KeyState], *, default_namespace: str = ""
) -> KeySelection:
    """Interpret the words after the backups. Custom resource types are looked up in `states`.

    A single word is a key prefix if it starts with a slash or if stored keys start with it. After a backup, a word
    that is not a resource type is a key prefix too, because the backup may not hold Kubernetes data.

    Raises:
        SpecError: If the words are neither a key nor object names.
        NotFoundError: If the first word is neither a backup nor a resource type.
    """
    words, wants_objects = positionals.words, has_namespace_option(arguments)
    if not words:
        selector = resolve_selector("", namespace=arguments.namespace or "", custom_resources=tuple)
        return KeySelection(selectors=(selector,) if wants_objects else ())
    raw = _parse_prefix(words[0], states)
    if len(words) == 1 and (not words[0] or words[0].startswith("/")):
        if arguments.namespace:
            raise SpecError(
                f"cannot combine --namespace with the etcd key {words[0]}",
                code="usage",
                hint="name the objects as in kubectl, such as deployment/web",
            )
        return raw
    may_be_key = len(words) == 1 and not wants_objects and positionals.backup_error is None
    if may_be_key and any(state.keys(raw.prefix) for state in states):
        return raw
    namespace = "" if arguments.all_namespaces else arguments.namespace or default_namespace
    backup_error = None if wants_objects else positionals.backup_error
    has_other_meaning = backup_error is not None or (may_be_key and bool(positionals.backups))
    if selectors := _resolve_objects(words, namespace, states, is_optional=has_other_meaning):
        return KeySelection(selectors=selectors)
    if backup_error is not None:
        backup_error.hint = backup_error.hint or f"{words[0]} is not a known resource type either"
        raise backup_error
    return raw


def require_objects(arguments: argparse.Namespace, state: KeyState, selection: KeySelection) -> tuple[bytes, ...]:
    """Return the keys of the selected objects, in the order of the command line.

    Raises:
        NotFoundError: If a named object does not exist, or if nothing is selected.
    """
    keys: dict[bytes, None] = {}
    for selector in selection.selectors:
        found = KeySelection(selectors=(selector,)).list_keys(state)
        if selector.name and not found:
            raise _make_not_found_error(arguments, state, selector, f"{selector} does not exist")
        keys |= dict.fromkeys(found)
    if not keys:
        first, *others = selection.selectors
        what = ObjectSelector(namespace=first.namespace) if others else first
        kind = "objects of these types" if others else what.resource or "objects"
        where = f" in namespace {what.namespace}" if what.namespace else ""
        raise _make_not_found_error(arguments, state, what, f"no {kind} exist{where}")
    return tuple(keys)


def suggest_log_command(arguments: argparse.Namespace, objects: str, namespace: str) -> str:
    """Return the hint for objects that do not exist at the selected point. `objects` and `namespace` may be empty."""
    words = [shlex.quote(objects) if objects else "", f"--namespace {shlex.quote(namespace)}" if namespace else ""]
    options = " ".join(filter(None, [*words, "--since 7d", *format_cluster_options(arguments)]))
    return f"to see creations and deletions, run: etcd-manager log {options}"


def _parse_prefix(text: str, states: Sequence[KeyState]) -> KeySelection:
    """Prefer the text as typed, because a key can contain something that looks like an escape sequence."""
    literal, unescaped = text.encode(errors="surrogateescape"), parse_key(text)
    is_literal = literal != unescaped and any(state.keys(literal) for state in states)
    return KeySelection(prefix=literal if is_literal else unescaped)


def _resolve_objects(
    words: Sequence[str], namespace: str, states: Sequence[KeyState], *, is_optional: bool
) -> tuple[ObjectSelector, ...]:
    """Return the selectors for object names. If `is_optional` is set, return none for an unknown resource type."""
    try:
        selectors = tuple(
            resolve_selector(text, namespace=namespace, custom_resources=lambda: _read_definitions(states))
            for text in join_object_arguments(words)
        )
    except SpecError:
        if is_optional:
            return ()
        raise
    if is_optional and not any(one.resource_type or _has_objects(one, states) for one in selectors):
        return ()
    return selectors


def _has_objects(selector: ObjectSelector, states: Sequence[KeyState]) -> bool:
    return any(KeySelection(selectors=(selector,)).list_keys(state) for state in states)


def _read_definitions(states: Sequence[KeyState]) -> Iterator[dict[str, Any]]:
    for state in states:
        for key in state.keys(CRD_PREFIX):
            try:
                definition = parse_json(state.get(key).value)
            except ValueError:  # The definition is encrypted. Its objects can still be named by their plural.
                continue
            if isinstance(definition, dict):
                yield definition


def _make_not_found_error(
    arguments: argparse.Namespace, state: KeyState, selector: ObjectSelector, problem: str
) -> NotFoundError:
    """Return an error whose hint names the namespaces that have the object, or the command that shows its history."""
    type_name = f"{selector.resource}.{selector.group}" if selector.group else selector.resource
    # Do not pass on a default namespace, because `log` searches all namespaces by default.
    namespace = selector.namespace if arguments.namespace else ""
    hint = suggest_log_command(arguments, f"{type_name}/{selector.name}" if selector.name else type_name, namespace)
    if selector.resource and selector.namespace:
        anywhere = ObjectSelector(
            resource=selector.resource, group=selector.group, name=selector.name, resource_type=selector.resource_type
        )
        names = (parse_object_key(key) for key in KeySelection(selectors=(anywhere,)).list_keys(state))
        if namespaces := sorted({name.namespace for name in names if name}):
            listed = ", ".join(namespaces[:_MAX_NAMESPACES_IN_HINT]) + ", …" * (
                len(namespaces) > _MAX_NAMESPACES_IN_HINT
            )
            elsewhere = f"found in other namespaces ({listed}): use --namespace or --all-namespaces"
            hint = f"{elsewhere}; {hint}" if arguments.namespace else elsewhere
    return NotFoundError(
        f"{problem} at revision {state.revision}{selector.suggestion}", code="key-not-found", hint=hint
    )
