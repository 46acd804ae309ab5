"""Read and write YAML like Go's sigs.k8s.io/yaml on top of yaml.v2. Use it through `agents.codec.documents`.

PyYAML's C parser and emitter handle the syntax. This module decides the type of each unquoted scalar, because PyYAML
differs from Go in important cases: it reads `12:30:45` as 45045, `2001-01-01` as a date, and `1e3` and `n` as strings.

    true   y yes true on        (also Capitalized and UPPER CASE)
    false  n no false off
    null   ~ null and the empty value
    int    12  -3  1_000  0x1F  0b11  0755 (octal)  0o755; values beyond 64 bits are floats
    float  1.5  .5  1e3  089 (not valid octal, so yaml.v2 reads it as a float)
    text   everything else, including times, dates and base-60 numbers

Mapping keys are converted to strings, as in JSON.
"""

from __future__ import annotations

import functools
import io
import itertools
import logging
import math
import re
from collections.abc import Mapping
from decimal import Decimal

import yaml

from agents.codec.limits import MAX_DOCUMENT_VALUES, MAX_NESTING_DEPTH, MAX_TAG_DIRECTIVES, TOO_DEEP_MESSAGE
from agents.errors import InvariantError
from agents.values.counts import count_of

log = logging.getLogger(__name__)

Scalar = bool | int | float | str | None
#: PyYAML's `implicit` argument: (is plain, is quoted) for an untagged scalar, or a single "is untagged" flag for a
#: collection.
_Implicit = tuple[bool, bool] | bool


def _expand_case_variants(*words: str) -> frozenset[str]:
    return frozenset(form for word in words for form in (word, word.capitalize(), word.upper()))


_TRUE = _expand_case_variants("y", "yes", "true", "on")
_FALSE = _expand_case_variants("n", "no", "false", "off")
_NULL = _expand_case_variants("null") | {"", "~"}
_NOT_FINITE = frozenset({".nan", ".NaN", ".NAN"}) | {
    sign + word for sign in ("", "+", "-") for word in (".inf", ".Inf", ".INF")
}  # fmt: skip
_DIGITS = frozenset("0123456789")
_NUMBER_START = frozenset("+-.0123456789")

#: Maximum digits of an integer literal. This is enough for 2**64 in binary with a prefix and a realistic number of
#: leading zeros.
_MAX_INTEGER_DIGITS = 256

#: Maximum number of duplicate keys per document that are logged individually.
_MAX_DUPLICATE_KEYS_LOGGED = 10
#: Maximum length of a scalar whose tag or event is cached. Field names, flags and versions fit, while tokens and
#: private keys are longer and stay out of the cache.
_MAX_CACHED_LENGTH = 24

_KEY_PARTS = re.compile(r"[0-9]+|.", re.DOTALL)
_INTEGER = re.compile(r"([-+]?)(0[xX][0-9a-fA-F]+|0[bB][01]+|0[oO]?[0-7]+|0|[1-9][0-9]*)")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
#: Matches base-60 numbers such as 12:30:45. yaml.v2 reads them as strings, and quotes them on output so that YAML 1.1
#: parsers also read them as strings.
_BASE_60 = re.compile(r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?")
_TIMESTAMP = re.compile(
    r"\d{4}-\d{1,2}-\d{1,2}"
    r"([Tt]\d{1,2}:\d{1,2}:\d{1,2}(\.\d+)?(Z|[-+]\d\d:\d\d)|[ ]\d{1,2}:\d{1,2}:\d{1,2}(\.\d+)?)?",
    re.ASCII,
)

BOOL_TAG = "tag:yaml.org,2002:bool"
INT_TAG = "tag:yaml.org,2002:int"
FLOAT_TAG = "tag:yaml.org,2002:float"
MAP_TAG = "tag:yaml.org,2002:map"
_NULL_TAG = "tag:yaml.org,2002:null"
_STR_TAG = "tag:yaml.org,2002:str"
_MERGE_TAG = "tag:yaml.org,2002:merge"
_SEQ_TAG = "tag:yaml.org,2002:seq"
_TIMESTAMP_TAG = "tag:yaml.org,2002:timestamp"

_MAPPING_START = yaml.MappingStartEvent(None, None, implicit=True, flow_style=False)
_MAPPING_END = yaml.MappingEndEvent()
_SEQUENCE_START = yaml.SequenceStartEvent(None, None, implicit=True, flow_style=False)
_SEQUENCE_END = yaml.SequenceEndEvent()


def parse_plain_scalar(text: str) -> Scalar:
    """Return the value that yaml.v2 gives an unquoted scalar. Text that matches no other type stays a string."""
    if text in _NULL:
        return None
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    if text[0] not in _NUMBER_START:
        return text
    if text in _NOT_FINITE:
        return float(text.replace(".", ""))
    # yaml.v2 ignores all underscores in a scalar that starts like a number, unless it starts with a decimal point.
    number = _parse_number(text if text[0] == "." else text.replace("_", ""))
    return text if number is None else number


def _parse_number(text: str) -> int | float | None:
    if match := _INTEGER.fullmatch(text):
        # Python refuses to convert very long digit strings, and they would not fit in 64 bits anyway.
        value = _parse_unsigned_int(match[2]) if len(match[2]) <= _MAX_INTEGER_DIGITS else 2**64
        if match[1] == "-":
            value = -value
        if -(2**63) <= value < (2**63 if match[1] else 2**64):
            return value
    if _FLOAT.fullmatch(text):
        real = float(text)
        # On overflow, strconv.ParseFloat reports a range error and yaml.v2 treats the scalar as a string.
        return real if math.isfinite(real) else None
    return None


def _parse_unsigned_int(digits: str) -> int:
    if len(digits) > 1 and digits[0] == "0" and digits[1] in "01234567":
        return int(digits, 8)
    return int(digits, 0)


def format_go_float(value: float) -> str:
    """Format a float like Go's strconv.FormatFloat(v, 'g', -1, 64).

    The result has the fewest possible digits, and uses an exponent for magnitudes from 1e+06 and below 1e-04.
    """
    if not math.isfinite(value):
        return {"inf": "+Inf", "-inf": "-Inf"}.get(str(value), "NaN")
    number = Decimal(repr(value)).normalize()
    if -4 <= number.adjusted() < 6:
        return f"{number:f}"
    mantissa, _, exponent = f"{number:e}".partition("e")
    return f"{mantissa}e{int(exponent):+03d}"


def scalar_to_string(value: Scalar) -> str | None:
    """Convert a scalar to a string as Go's YAML library does for a string field, or return None for null.

    Examples are `8080`, `true` and `1.3` (from 1.30).
    """
    match value:
        case None | str():
            return value
        case bool():
            return "true" if value else "false"
        case int():
            return str(value)
        case float():
            return format_go_float(value)


def _get_scalar_tag(value: Scalar) -> str:
    match value:
        case None:
            return _NULL_TAG
        case bool():
            return BOOL_TAG
        case int():
            return INT_TAG
        case float():
            return FLOAT_TAG
        case str():
            return _STR_TAG


def _resolve_implicit_tag(text: str) -> str:
    # Do not cache long scalars. They rarely repeat and may be private keys.
    if len(text) > _MAX_CACHED_LENGTH:
        return _get_scalar_tag(parse_plain_scalar(text))
    return _resolve_implicit_tag_cached(text)


@functools.lru_cache(maxsize=4096)
def _resolve_implicit_tag_cached(text: str) -> str:
    return _MERGE_TAG if text == "<<" else _get_scalar_tag(parse_plain_scalar(text))


class GoLoader(yaml.CSafeLoader):
    """PyYAML's C loader, adapted to Go's scalar rules and string keys.

    As in Go, the last value of a duplicate key wins. Duplicate keys are logged.
    """

    def __init__(self, stream: bytes) -> None:
        # libyaml compares each %TAG directive with all previous ones, which takes quadratic time. Kubernetes documents
        # do not use them. Without the zero bytes, the count holds for every encoding that libyaml reads.
        if stream.replace(b"\0", b"").count(b"\n%TAG") > MAX_TAG_DIRECTIVES:
            raise yaml.constructor.ConstructorError(
                None, None, f"the document has more than {MAX_TAG_DIRECTIVES} %TAG directives"
            )
        super().__init__(stream)
        self._depth = self._values = self._duplicate_count = 0

    def resolve(self, kind: type[yaml.Node], value: str | None, implicit: _Implicit) -> str:  # type: ignore[override]
        """Return the tag of an untagged node."""
        if kind is yaml.ScalarNode:
            plain = implicit[0] if isinstance(implicit, tuple) else implicit
            return _resolve_implicit_tag(value or "") if plain else _STR_TAG
        return _SEQ_TAG if kind is yaml.SequenceNode else MAP_TAG

    # PyYAML defines this signature, so the unused argument must stay.
    def descend_resolver(self, current_node: yaml.Node | None, current_index: object) -> None:  # noqa: ARG002
        """Enforce the depth and size limits before a node is parsed.

        PyYAML's C code has no limit, so deep nesting would overflow the stack and crash the process.
        """
        self._depth += 1
        self._values += 1
        # Subtract one, because a scalar inside the deepest allowed list is one level further down.
        _check_limits(self._depth - 1, self._values, current_node)

    def ascend_resolver(self) -> None:
        """Decrease the nesting depth after a node has been parsed."""
        self._depth -= 1

    def construct_document(self, node: yaml.Node) -> object:
        """Build the document for a node, after checking that alias expansion stays within the limits."""
        _measure_expanded_size(node, 1, {})
        self._duplicate_count = 0
        document = super().construct_document(node)
        if self._duplicate_count > _MAX_DUPLICATE_KEYS_LOGGED:
            unlogged = self._duplicate_count - _MAX_DUPLICATE_KEYS_LOGGED
            log.warning("the document has %s", count_of(unlogged, "more duplicate key"))
        return document

    def construct_go_scalar(self, node: yaml.ScalarNode) -> Scalar:
        """Return the value of a null, boolean or numeric scalar.

        Raises:
            ConstructorError: If the text does not match its explicit tag, or JSON cannot represent the value.
        """
        value = parse_plain_scalar(str(node.value))
        if isinstance(value, int) and not isinstance(value, bool) and node.tag == FLOAT_TAG:
            value = float(value)
        if _get_scalar_tag(value) != node.tag or (isinstance(value, float) and not math.isfinite(value)):
            expected = node.tag.rpartition(":")[2]
            raise yaml.constructor.ConstructorError(
                None, None, f"cannot parse {node.value!r} as {expected}", node.start_mark
            )
        return value

    def construct_go_sequence(self, node: yaml.SequenceNode) -> list[object]:
        """Build a list. Unlike PyYAML's constructor this is not a generator, so a recursive list is an error."""
        return [self.construct_object(item, deep=True) for item in node.value]

    def construct_go_mapping(self, node: yaml.MappingNode) -> dict[str, object]:
        """Build a mapping with string keys, resolving merge keys."""
        explicit = {id(key) for key, _ in node.value}
        self.flatten_mapping(node)
        mapping: dict[str, object] = {}
        seen: set[str] = set()
        for key_node, value_node in node.value:
            key = self._construct_key(key_node)
            if key in seen and id(key_node) in explicit:
                self._duplicate_count += 1
                if self._duplicate_count <= _MAX_DUPLICATE_KEYS_LOGGED:
                    log.warning("line %d: duplicate key %r; using the last value", key_node.start_mark.line + 1, key)
            if id(key_node) in explicit:
                seen.add(key)
            mapping[key] = self.construct_object(value_node, deep=True)
        return mapping

    def _construct_key(self, node: yaml.Node) -> str:
        value = self.construct_object(node, deep=True) if isinstance(node, yaml.ScalarNode) else None
        text = scalar_to_string(value) if isinstance(value, bool | int | float | str) else None
        if text is None:
            raise yaml.constructor.ConstructorError(
                None, None, "a mapping key must be a string, a number or a boolean", node.start_mark
            )
        return text


def _measure_expanded_size(node: yaml.Node, depth: int, known: dict[int, tuple[int, int]]) -> tuple[int, int]:
    """Return a node's value count and nesting depth after alias expansion.

    `known` caches the results by node ID, so that an aliased node is measured only once.
    """
    if isinstance(node, yaml.ScalarNode):
        return 1, 0
    if id(node) not in known:
        _check_limits(depth, 1, node)
        children = itertools.chain.from_iterable(node.value) if isinstance(node, yaml.MappingNode) else node.value
        sizes = [_measure_expanded_size(inner, depth + 1, known) for inner in children]
        known[id(node)] = 1 + sum(values for values, _ in sizes), 1 + max((levels for _, levels in sizes), default=0)
    values, levels = known[id(node)]
    _check_limits(depth + levels - 1, values, node)
    return values, levels


def _check_limits(depth: int, values: int, node: yaml.Node | None) -> None:
    if depth <= MAX_NESTING_DEPTH and values <= MAX_DOCUMENT_VALUES:
        return
    problem = (
        TOO_DEEP_MESSAGE
        if depth > MAX_NESTING_DEPTH
        else f"the document has more than {MAX_DOCUMENT_VALUES} values after expanding aliases"
    )
    raise yaml.constructor.ConstructorError(None, None, problem, node.start_mark if node else None)


for _tag in (_NULL_TAG, BOOL_TAG, INT_TAG, FLOAT_TAG):
    GoLoader.add_constructor(_tag, GoLoader.construct_go_scalar)
GoLoader.add_constructor(_TIMESTAMP_TAG, lambda _, node: str(node.value))
GoLoader.add_constructor(_SEQ_TAG, GoLoader.construct_go_sequence)
GoLoader.add_constructor(MAP_TAG, GoLoader.construct_go_mapping)


def emit_yaml(document: object, *, width: int) -> str:
    """Serialize a document in yaml.v2's style, and fold strings at the column `width`.

    The events go straight to libyaml. `yaml.dump` first builds a node for each value, which takes most of its time.
    """
    stream = io.StringIO()
    emit = yaml.CSafeDumper(stream, allow_unicode=True, width=width).emit

    def emit_value(value: object) -> None:
        if isinstance(value, str):
            emit(_make_cached_event(value) if len(value) <= _MAX_CACHED_LENGTH else _make_string_event(value))
        elif isinstance(value, Mapping):
            emit(_MAPPING_START)
            for key, event in _list_key_events(tuple(value)):
                emit(event)
                emit_value(value[key])
            emit(_MAPPING_END)
        elif isinstance(value, list | tuple):
            emit(_SEQUENCE_START)
            for item in value:
                emit_value(item)
            emit(_SEQUENCE_END)
        else:
            emit(_make_literal_event(value))

    emit(yaml.StreamStartEvent())
    emit(yaml.DocumentStartEvent())
    emit_value(document)
    emit(yaml.DocumentEndEvent())
    emit(yaml.StreamEndEvent())
    return stream.getvalue()


def _make_string_event(text: str) -> yaml.ScalarEvent:
    """Make a multi-line string a literal block, and double-quote one that a parser could read as another type."""
    style = None
    if "\n" in text:
        style = "|"
    elif not isinstance(parse_plain_scalar(text), str) or _BASE_60.fullmatch(text) or _TIMESTAMP.fullmatch(text):
        style = '"'
    return yaml.ScalarEvent(None, None, (text != "<<", True), text, style=style)


_make_cached_event = functools.lru_cache(maxsize=4096)(_make_string_event)


@functools.lru_cache(maxsize=4096)
def _list_key_events(keys: tuple[str, ...]) -> list[tuple[str, yaml.ScalarEvent]]:
    """Return the keys of a mapping in the order of the output. Objects of one kind repeat the same sets of keys."""
    return [(key, _make_string_event(key)) for key in sorted(keys, key=yaml_sort_key)]


def _make_literal_event(value: object) -> yaml.ScalarEvent:
    """Return the event for null, a boolean or a number. Go converts through JSON, so 1000.0 is written as 1000."""
    if not isinstance(value, bool | int | float | None):
        raise InvariantError(f"cannot serialize the document as YAML: it contains a {type(value).__name__}")
    if isinstance(value, float) and value.is_integer() and -(2.0**63) <= value < 2.0**64:
        value = int(value)
    text = scalar_to_string(value) or "null"
    tag = _get_scalar_tag(value)
    return yaml.ScalarEvent(None, tag, (_resolve_implicit_tag(text) == tag, False), text)


def yaml_sort_key(key: str) -> tuple[tuple[int, int, str], ...]:
    """Return a sort key for yaml.v2's key order: punctuation, then numbers (by value), then letters.

    yaml.v2's order is not transitive for keys such as "2a" and "20", in which a letter is compared with a digit inside
    a number (2a < 10 < 20 < 2a). This function orders such keys by their numbers.
    """
    parts: list[tuple[int, int, str]] = []
    for part in _KEY_PARTS.findall(key):
        if part[0] in _DIGITS:
            # The number with more digits is greater. Equal numbers with different leading zeros are ordered by their
            # text.
            digits = part.lstrip("0")
            parts.append((1, len(digits), f"{digits} {part}"))
        else:
            parts.append((2 if part.isalpha() else 0, 0, part))
    return tuple(parts)
