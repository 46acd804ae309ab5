"""Find the inputs that determine a planned value by changing each input and planning again. No I/O.

The inputs are the configuration, the boot configuration, facts, keysets, secrets and manifests. A variation is a copy
of the inputs with one value removed or changed.

Planners are pure and fast (20 ms for a whole control-plane plan, 1 to 8 ms for one planner), so no hand-maintained
table is needed. An input matters if and only if a different value produces a different result. Tracking which fields
are *read* would not work, because planners read fields far from where they use them and read many that have no effect.

This method has two blind spots. It misses an input that matters only if a second input is also changed. It also cannot
measure an input if planners reject every alternative value. Such inputs are listed as "checked".
"""

from __future__ import annotations

import difflib
import ipaddress
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields, is_dataclass, replace
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING

from agents.codec.documents import dump_yaml, load_yaml
from agents.errors import AgentError, none_on_error
from agents.host.distribution import parse_os_release
from agents.secret import Secret
from agents.values.addresses import try_parse_bare_ip
from nodeup.planners.context import PlanContext
from nodeup.planners.node_plan import build_plan_context
from nodeup.spec.node import NodeSpec, decode_node_spec

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


#: Splits text into lines. Each flag in a long line of flags (as in an environment file) counts as a separate line.
_LINE_SEPARATOR = re.compile(r"\n| (?=--)|(?<=\")(?=--)")


#: Maps each field of `BootConfig` to its key in the boot configuration file.
_BOOT_KEYS: Mapping[str, str] = {
    "cloud": "CloudProvider",
    "cluster_name": "ClusterName",
    "instance_group": "InstanceGroupName",
    "role": "InstanceGroupRole",
    "config_base": "ConfigBase",
    "config_server": "ConfigServer",
    "api_server_addresses": "APIServerIPs",
    "etcd_addresses": "EtcdIPs",
}

#: Sample os-release files, one for each distribution family and for each distribution that a planner treats specially.
_SAMPLE_OS_RELEASES = (
    'ID=flatcar\nVERSION_ID="4000.0.0"\n',
    'ID=rocky\nVERSION_ID="9.4"\n',
    'ID=debian\nVERSION_ID="12"\n',
)

#: Names of the `Facts` fields whose value is a string or a collection.
_PLAIN_FACTS = (
    "hostname",
    "hostname_addresses",
    "interfaces",
    "accounts",
    "existing_paths",
    "filesystems",
    "fstab",
    "instance_types",
)

#: A value is hidden if its path contains one of these words, because it may be a credential.
_SENSITIVE_PATH_WORDS = ("env", "password", "secret", "token", "environment", "egressproxy")

_MAX_VALUE_LENGTH = 60

Path = tuple[str | int, ...]

#: The suffix appended to a string to produce a different value, whatever the string's format.
VARIATION_SUFFIX = "-explained"
_NUMBER = re.compile(r"(\D*)(\d+)(.*)", re.DOTALL)
_VERSION = re.compile(r"(v?\d+)\.(\d+)\.(\d+(?:[-+].*)?)")
_QUANTITY = re.compile(r"\d+(\.\d+)?[a-zA-Z%]{0,2}")


@dataclass(frozen=True, slots=True, kw_only=True)
class InputInfluence[Value]:
    """An input of the plan that affects the explained item, with the results of changing that input."""

    source: InputSource
    path: str
    #: The current value of the input. Empty if the value is not shown.
    value: str
    #: The values that the explained item took when this input was changed, if they differ from the original. Empty if
    #: planners rejected every alternative input value.
    results: tuple[Value, ...] = field(repr=False)

    @property
    def is_effect_unknown(self) -> bool:
        """True if the input's effect could not be measured, because planners rejected every alternative value."""
        return not self.results

    @property
    def text(self) -> str:
        """The input's source, path and value as human-readable text."""
        where = "" if self.source is InputSource.CONFIGURATION else f"{self.source.value} "
        value = f" = {self.value}" if self.value else ""
        return f"{where}{self.path}{value}"


class InputSource(Enum):
    """The origin of a plan input. The values appear in the output."""

    CONFIGURATION = "nodeup configuration"
    BOOT = "boot configuration"
    FACT = "fact of the machine"
    SECRET = "secret"  # noqa: S105 - a display label, not a password
    KEYSET = "keyset"
    MANIFEST = "manifest"


@dataclass(frozen=True, slots=True, kw_only=True)
class InputVariation:
    """One input of a plan, with the alternative values to try for it.

    The `made` field holds one function per alternative. Each function builds a plan context that differs from the
    original only in this input.
    """

    source: InputSource
    #: For example "KubeletConfig.maxPods", or "etcd/main.yaml: spec.containers[0].image" for a manifest.
    path: str
    #: The current value of the input. Empty if the value must not be shown.
    value: str
    made: tuple[Callable[[], PlanContext], ...]


def measure_influences[Value](
    base: Value, project: Callable[[PlanContext], Value], inputs: Iterable[InputVariation]
) -> tuple[InputInfluence[Value], ...]:
    """Return the inputs that change the result if they are given a different value, in input order.

    `project` computes the result from a plan context, and `base` is the result for the unchanged inputs.
    """
    measured = []
    for variation in inputs:
        results = []
        rejected = 0
        for make in variation.made:
            try:
                result = project(make())
            # Planners may raise any of these errors for an artificial value that no real cluster has.
            except AgentError, ValueError, LookupError, TypeError:
                rejected += 1
                continue
            if result != base:
                results.append(result)
        if results or (variation.made and rejected == len(variation.made)):
            measured.append(
                InputInfluence(
                    source=variation.source, path=variation.path, value=variation.value, results=tuple(results)
                )
            )
    return tuple(measured)


def split_lines_and_flags(text: str) -> list[str]:
    """Split text into lines, with each flag on its own line."""
    return _LINE_SEPARATOR.split(text.rstrip("\n"))


def group_influences_by_line(
    base: str, found: Iterable[InputInfluence[str | None]]
) -> Mapping[int, tuple[InputInfluence[str | None], ...]]:
    """Map each zero-based line number of `base` to the inputs that change or remove that line."""
    lines = split_lines_and_flags(base)
    marked: dict[int, list[InputInfluence[str | None]]] = {}
    for influence in found:
        touched: set[int] = set()
        for result in influence.results:
            touched |= _find_changed_lines(lines, split_lines_and_flags(result)) if result is not None else set()
        for index in sorted(touched):
            marked.setdefault(index, []).append(influence)
    return {index: tuple(line_influences) for index, line_influences in marked.items()}


def iter_variations(context: PlanContext) -> Iterator[InputVariation]:
    """Yield a variation for every input of a plan except the manifests, which `vary_manifests` covers."""
    yield from vary_configuration(context)
    yield from _vary_boot_config(context)
    yield from _vary_facts(context)
    yield from _vary_keysets_and_secrets(context)


def vary_configuration(context: PlanContext) -> Iterator[InputVariation]:
    """Yield a variation, with alternative values to try, for each individual value in nodeup.Config."""
    document = dict(context.spec.config.fields)
    for leaf in iter_leaves(document):
        made = tuple(partial(replace_configuration, context, variant) for variant in _vary_leaf(document, leaf))
        yield InputVariation(
            source=InputSource.CONFIGURATION,
            path=leaf.dotted_path,
            value=format_input_value(leaf.dotted_path, leaf.value),
            made=made,
        )


def vary_manifests(context: PlanContext, urls: Iterable[str]) -> Iterator[InputVariation]:
    """Yield a variation, with alternative values to try, for each individual value in the manifests at `urls`."""
    for url in urls:
        try:
            document = load_yaml(context.spec.manifests[url], where=url)
        except AgentError:
            continue  # Skip multi-document files, which nodeup copies unchanged.
        for leaf in iter_leaves(document):
            yield _vary_manifest_leaf(context, url, document, leaf)


def replace_configuration(context: PlanContext, document: object) -> PlanContext:
    """Return a copy of the context with `document` as its nodeup.Config.

    Raises:
        SpecError: If the document does not match the schema.
    """
    old = context.spec
    spec = decode_node_spec(document, old.boot, where="changed configuration")
    spec = spec.with_referenced_data(keysets=old.keysets, secrets=old.secrets, manifests=old.manifests)
    return build_plan_context(spec, context.facts, context.profile)


def format_input_value(path: str, value: object) -> str:
    """Format a value as one short line, or return "" if it may be a credential."""
    if any(word in path.casefold() for word in _SENSITIVE_PATH_WORDS):
        return ""
    text = ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    text = " ".join(text.split())
    return text if len(text) <= _MAX_VALUE_LENGTH else f"{text[: _MAX_VALUE_LENGTH - 1]}…"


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
        kept = ((key, value) for key, value in document.items() if rest or key != first)
        return {key: copy_without(value, rest) if key == first else value for key, value in kept}
    if isinstance(document, list):
        kept = ((index, item) for index, item in enumerate(document) if rest or index != first)
        return [copy_without(item, rest) if index == first else item for index, item in kept]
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


def _find_changed_lines(lines: list[str], other: list[str]) -> set[int]:
    matcher = difflib.SequenceMatcher(a=lines, b=other, autojunk=False)
    return {index for kind, begin, end, _, _ in matcher.get_opcodes() if kind != "equal" for index in range(begin, end)}


def _replace_field[DataclassT: "DataclassInstance"](value: DataclassT, name: str, other: object) -> DataclassT:
    """Return a copy of a dataclass with one field replaced. The field's name is chosen at run time."""
    return replace(value, **{name: other})


def _vary_boot_config(context: PlanContext) -> Iterator[InputVariation]:
    boot = context.spec.boot
    for name, key in _BOOT_KEYS.items():
        value = getattr(boot, name)
        if value is None or value in {"", ()}:
            continue
        boots = (_replace_field(boot, name, other) for other in _generate_field_alternatives(value))
        shown = format_input_value(key, getattr(value, "value", value))
        yield _vary_spec(context, InputSource.BOOT, key, shown, [replace(context.spec, boot=other) for other in boots])


def _vary_spec(
    context: PlanContext, source: InputSource, path: str, value: str, specs: list[NodeSpec]
) -> InputVariation:
    made = tuple(partial(build_plan_context, spec, context.facts, context.profile) for spec in specs)
    return InputVariation(source=source, path=path, value=value, made=made)


def _vary_leaf(document: object, leaf: DocumentLeaf) -> list[object]:
    changed = (copy_with_value(document, leaf.path, other) for other in generate_alternative_values(leaf.value))
    return [copy_without(document, leaf.path), *changed]


def _generate_field_alternatives(value: object) -> tuple[object, ...]:
    """Return alternative values for a dataclass field.

    Enums get their other members, collections are emptied, and nested dataclasses get one field changed at a time.
    """
    if isinstance(value, Enum):
        return tuple(other for other in type(value) if other is not value)
    if isinstance(value, tuple | frozenset):
        return (type(value)(),)
    if is_dataclass(value) and not isinstance(value, type):
        changed = (
            (field.name, other)
            for field in fields(value)
            for other in _generate_field_alternatives(getattr(value, field.name))[:1]
        )
        return tuple(_replace_field(value, name, other) for name, other in changed)
    if isinstance(value, Mapping):
        return ({},)
    return generate_alternative_values(value)


def _vary_facts(context: PlanContext) -> Iterator[InputVariation]:
    facts = context.facts

    def vary(name: str, others: Iterable[object], *, path: str = "", value: str = "") -> InputVariation:
        variants = (_replace_field(facts, name, other) for other in others)
        made = tuple(partial(build_plan_context, context.spec, variant, context.profile) for variant in variants)
        return InputVariation(source=InputSource.FACT, path=path or name, value=value, made=made)

    yield vary("distribution", map(parse_os_release, _SAMPLE_OS_RELEASES), value=facts.distribution.id)
    yield vary("architecture", ["arm64" if facts.architecture == "amd64" else "amd64"], value=facts.architecture)
    for name in facts.environment:
        rest = {key: text for key, text in facts.environment.items() if key != name}
        yield vary("environment", [rest, {**rest, name: "explained"}], path=f"variable {name}")
    for part in fields(facts.cloud):
        content = getattr(facts.cloud, part.name)
        clouds = [_replace_field(facts.cloud, part.name, other) for other in generate_alternative_values(content)]
        yield vary("cloud", clouds, path=f"cloud.{part.name}", value=format_input_value("", content))
    for name in _PLAIN_FACTS:
        if content := getattr(facts, name):
            yield vary(name, _generate_field_alternatives(content), value=content if isinstance(content, str) else "")


def _vary_keysets_and_secrets(context: PlanContext) -> Iterator[InputVariation]:
    spec = context.spec
    for name, keyset in spec.keysets.items():
        items = tuple(replace(item, key=Secret("explained")) for item in keyset.items)
        changed = replace(spec, keysets={**spec.keysets, name: replace(keyset, items=items)})
        yield _vary_spec(context, InputSource.KEYSET, name, "", [changed])
    for name in spec.secrets:
        changed = replace(spec, secrets={**spec.secrets, name: Secret("explained")})
        yield _vary_spec(context, InputSource.SECRET, name, "", [changed])


def _vary_manifest_leaf(context: PlanContext, url: str, document: object, leaf: DocumentLeaf) -> InputVariation:
    spec = context.spec
    changed = _vary_leaf(document, leaf)
    specs = [replace(spec, manifests={**spec.manifests, url: dump_yaml(variant).encode()}) for variant in changed]
    path = f"{url.removeprefix(spec.boot.config_base.rstrip('/') + '/')}: {leaf.dotted_path}"
    return _vary_spec(context, InputSource.MANIFEST, path, format_input_value(leaf.dotted_path, leaf.value), specs)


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
    return "/" in text and none_on_error(ValueError, lambda: ipaddress.ip_network(text, strict=False)) is not None
