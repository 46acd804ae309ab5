"""Decode and validate parsed JSON or YAML documents into frozen dataclasses.

All problems are reported at once, each with its path. Unknown keys are returned to the caller. `agents.codec.encode`
does the reverse.

    @dataclass(frozen=True, slots=True, kw_only=True)
    class BootConfig:
        cluster_name: str                                     # "clusterName" or "ClusterName": case is ignored
        cluster_dns: str = ""                                 # also "clusterDNS"
        instances: tuple[Instance, ...] = ()                  # nested
        kind_of: str = field(default="", metadata={"key": "@type"})

    decoded = decode(BootConfig, document, where="kube_env.yaml")
    decoded.value, decoded.unknown                            # BootConfig(…), ("spec.newField",)

As in Go's JSON package, keys match case-insensitively and an exact match wins. Underscores in field names are ignored.
A null value counts as a missing field.

Supported types: str, int, float, bool, bytes (base64), Secret, datetime (RFC 3339), timedelta (Go's "1h30m" or a number
of nanoseconds), Enum (by value), dataclasses, X | None, tuple[X, ...], Mapping[str, X] and object (left unchanged).
"""

from __future__ import annotations

import dataclasses
import functools
import types
import typing
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum

from agents.codec.documents import as_base64, as_bool, as_int, as_int64, as_list, as_mapping, as_str, describe_value
from agents.codec.fields import get_document_fields, normalize_key
from agents.errors import InvariantError, SpecError
from agents.secret import Secret
from agents.values.counts import count_of
from agents.values.durations import parse_go_duration
from agents.values.timestamps import parse_timestamp


@dataclass(frozen=True, slots=True, kw_only=True)
class Decoded[T]:
    """A decoded value, and the paths of the document keys that its type does not define."""

    value: T
    unknown: tuple[str, ...]


def decode[T](kind: type[T], document: object, *, where: str, proto3: bool = False) -> Decoded[T]:
    """Decode `document` into an instance of `kind`.

    With `proto3`, the rules of Go's protobuf JSON decoder apply. A missing or empty ("") field gets its type's zero
    value ("", 0, false or an empty collection), if the type has one. A number may be given as a string, but a string
    may not be given as a number.

    Raises:
        SpecError: If the document is invalid. The message lists every problem, one per line.
    """
    state = _DecodeState()
    value = state.read(_build_reader(typing.cast("object", kind), proto3=proto3), document, "")
    match state.problems:
        case []:
            return Decoded(value=typing.cast("T", value), unknown=tuple(state.unknown))
        case [problem]:
            raise SpecError(f"{where}: {problem}", code="decode")
        case problems:
            raise SpecError("\n  ".join((f"{where}: {count_of(len(problems), 'problem')}", *problems)), code="decode")


#: Sentinel for a value that failed to decode. Callers never see it, because `decode` raises SpecError if any value is
#: invalid.
_INVALID = object()


class _DecodeState:
    """The problems and unknown keys collected while decoding one document."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        self.unknown: list[str] = []

    def read(self, reader: _Reader, document: object, path: str) -> object:
        """Apply `reader` to a document. If the document is invalid, record the problem and return `_INVALID`."""
        try:
            return reader(document, path, self)
        except SpecError as error:
            self.problems.append(str(error))
            return _INVALID


#: A function that decodes one value of a document, given the value and its path. Readers are cached per type, because
#: inspecting a type is slower than decoding.
_Reader = Callable[[object, str, _DecodeState], object]


@functools.cache
def _build_reader(kind: object, *, proto3: bool) -> _Reader:
    """Return the reader that decodes documents into `kind`."""
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if origin is tuple:
        return _build_tuple_reader(_build_reader(arguments[0], proto3=proto3))
    if origin is Mapping or origin is dict:
        return _build_mapping_reader(_build_reader(arguments[1], proto3=proto3), proto3=proto3)
    if origin in _UNIONS:
        inner = _build_reader(_unwrap_optional(kind), proto3=proto3)
        return lambda document, path, state: None if document is None else inner(document, path, state)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return _build_dataclass_reader(kind, proto3=proto3)
    return _build_scalar_reader(_get_scalar_parser(kind, proto3=proto3))


def _get_scalar_parser(kind: object, *, proto3: bool) -> Callable[..., object]:
    """Return the parser for a scalar type. The parser takes a document and its location (`where`)."""
    if isinstance(kind, type) and issubclass(kind, Enum):
        return functools.partial(_parse_enum, kind)
    parser = (_PROTO3_SCALARS if proto3 else _SCALARS).get(kind)
    if parser is None:
        raise InvariantError(f"decode() does not support the type {kind}")
    return parser


def _build_scalar_reader(read: Callable[..., object]) -> _Reader:
    return lambda document, path, _notes: read(document, where=_format_path(path))


def _build_tuple_reader(item: _Reader) -> _Reader:
    def read(document: object, path: str, state: _DecodeState) -> object:
        rows = as_list(document, where=_format_path(path))
        return tuple([state.read(item, row, f"{path}[{index}]") for index, row in enumerate(rows)])

    return read


def _build_mapping_reader(value: _Reader, *, proto3: bool) -> _Reader:
    def read(document: object, path: str, state: _DecodeState) -> object:
        mapping = as_mapping(document, where=_format_path(path))
        given = {key: inner for key, inner in mapping.items() if inner is not None} if proto3 else mapping
        return {key: state.read(value, inner, f"{path}.{key}" if path else key) for key, inner in given.items()}

    return read


def _build_dataclass_reader(kind: type, *, proto3: bool) -> _Reader:
    # Build the field readers lazily, because a dataclass may be recursive.
    get_field_readers = functools.cache(lambda: _build_field_readers(kind, proto3=proto3))
    shapes = {
        field.name: typing.get_origin(field.kind) or field.kind
        for field in get_document_fields(kind)
        if proto3 and field.required
    }
    zeros = {name: _ZERO_VALUES[shape] for name, shape in shapes.items() if shape in _ZERO_VALUES}
    required = [field for field in get_document_fields(kind) if field.required and field.name not in zeros]
    build: Callable[..., object] = kind

    def read(document: object, path: str, state: _DecodeState) -> object:
        mapping = document if type(document) is dict else as_mapping(document, where=_format_path(path))
        field_readers = get_field_readers()
        values = dict(zeros)
        problems = len(state.problems)
        prefix = f"{path}." if path else ""
        for key, inner in mapping.items():
            field_reader = field_readers.get(key) or field_readers.get(normalize_key(key))
            if field_reader is None:
                state.unknown.append(prefix + key)
            elif (
                inner is None
                or (proto3 and inner == "")
                or (key != field_reader.key and mapping.get(field_reader.key) is not None)
            ):
                continue  # Skip null values, and keys that also appear with their exact spelling.
            elif type(inner) is field_reader.plain:
                values[field_reader.name] = inner
            else:
                values[field_reader.name] = state.read(field_reader.reader, inner, prefix + key)
        state.problems += [f"{prefix}{field.key}: missing" for field in required if field.name not in values]
        return build(**values) if len(state.problems) == problems else _INVALID

    return read


@dataclass(frozen=True, slots=True, kw_only=True)
class _FieldReader:
    """A dataclass field's name, its document key and the reader for its value."""

    name: str
    key: str
    reader: _Reader
    #: The field's primitive type, if values of that type need no conversion and can bypass the reader. None if the
    #: reader must always be called.
    plain: object


#: Types whose parsed JSON or YAML values need no conversion.
_PRIMITIVE_TYPES = frozenset({str, int, float, bool})
_UNIONS = frozenset({types.UnionType, typing.Union})
#: Zero values that proto3 uses for missing fields. Timestamps and nested messages have no zero value.
_ZERO_VALUES: Mapping[object, object] = {
    str: "",
    int: 0,
    float: 0.0,
    bool: False,
    tuple: (),
    Mapping: types.MappingProxyType({}),
    **dict.fromkeys(_UNIONS),
}


def _build_field_readers(kind: type, *, proto3: bool) -> Mapping[str, _FieldReader]:
    """Return the field readers of a dataclass, indexed by both the exact and the normalized key."""
    exact = {}
    for field in get_document_fields(kind):
        inner = _unwrap_optional(field.kind)
        custom_parser = field.form.read if field.form is not None else None
        reader = _build_reader(inner, proto3=proto3) if custom_parser is None else _build_scalar_reader(custom_parser)
        plain = inner if custom_parser is None and inner in _PRIMITIVE_TYPES else None
        exact[field.key] = _FieldReader(name=field.name, key=field.key, reader=reader, plain=plain)
    return {normalize_key(key): each for key, each in exact.items()} | exact


def _unwrap_optional(kind: object) -> object:
    """Return X for the type X | None. A null value is handled as a missing field."""
    if typing.get_origin(kind) not in _UNIONS:
        return kind
    alternatives = [argument for argument in typing.get_args(kind) if argument is not type(None)]
    if len(alternatives) != 1:
        raise InvariantError(f"decode() supports only unions of the form X | None, found {kind}")
    return alternatives[0]


def _parse_enum(kind: type[Enum], document: object, *, where: str) -> Enum:
    for member in kind:
        if member.value == document:
            return member
    raise SpecError(
        f"{where}: expected one of {', '.join(str(member.value) for member in kind)}, found {describe_value(document)}"
    )


def _parse_float(document: object, *, where: str) -> float:
    if isinstance(document, int | float) and not isinstance(document, bool):
        return float(document)
    raise SpecError(f"{where}: expected a number, found {describe_value(document)}")


def _parse_strict_str(document: object, *, where: str) -> str:
    if isinstance(document, str):
        return document
    raise SpecError(f"{where}: expected a string, found {describe_value(document)}")


_MAX_NANOSECONDS = 2**63 - 1


def _parse_duration(document: object, *, where: str) -> timedelta:
    if isinstance(document, int) and not isinstance(document, bool):
        if abs(document) > _MAX_NANOSECONDS:
            raise SpecError(f"{where}: expected a number of nanoseconds that fits in 64 bits, found {document}")
        return timedelta(microseconds=document / 1000)
    return parse_go_duration(as_str(document, where=where), where=where)


def _parse_secret(document: object, *, where: str) -> Secret:
    return Secret(as_str(document, where=where))


def _parse_time(document: object, *, where: str) -> datetime:
    return parse_timestamp(as_str(document, where=where), where=where)


_SCALARS: Mapping[object, Callable[..., object]] = {
    str: as_str,
    int: as_int,
    bool: as_bool,
    float: _parse_float,
    object: lambda document, **_: document,
    bytes: as_base64,
    Secret: _parse_secret,
    datetime: _parse_time,
    timedelta: _parse_duration,
}
_PROTO3_SCALARS: Mapping[object, Callable[..., object]] = {**_SCALARS, str: _parse_strict_str, int: as_int64}


def _format_path(path: str) -> str:
    return path or "the document"
