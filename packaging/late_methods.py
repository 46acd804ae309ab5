"""Compile dataclass methods on first use instead of at class definition. Used only in the single-file executable.

Python generates and compiles six methods for each frozen dataclass, which accounts for much of this project's import
time. Most of those methods are never called. `dataclasses` still writes their source code, with private code. It is
safe to depend on that code because the interpreter is bundled (see `tests/machines/test_late_methods.py`). The only
difference is that the methods have no annotations.
"""

from __future__ import annotations

import dataclasses
import marshal
import zlib
from types import FunctionType
from typing import Any

_BUILDER = vars(dataclasses)["_FuncBuilder"]
_add_compiled_methods = _BUILDER.add_fns_to_class
_add_slots = vars(dataclasses)["_add_slots"]


def install() -> None:
    """Patch `dataclasses` so that all classes defined from now on compile their methods lazily."""
    _BUILDER.add_fns_to_class = _add_lazy_methods
    vars(dataclasses)["_add_slots"] = _add_slots_without_compiling


def _add_lazy_methods(builder: Any, cls: type) -> None:
    if builder.overwrite_errors.keys() & vars(cls).keys():
        _add_compiled_methods(builder, cls)  # Raises the usual error for a method that the class must not define.
        return
    sources = _MethodSources(builder)
    for name in builder.names:
        if name in builder.unconditional_adds or name not in vars(cls):
            setattr(cls, name, _LazyMethod(name, sources))


def _add_slots_without_compiling(cls: Any, *arguments: object) -> type:
    """Return the copy of a class that has slots, and make its methods refer to that copy."""
    methods = {name: value for name, value in vars(cls).items() if isinstance(value, _LazyMethod)}
    if "__init__" in methods:
        cls.__init__ = object.__init__  # `_add_slots` reads this attribute, which would compile it.
    copy = _add_slots(cls, *arguments)
    if "__init__" in methods:
        copy.__init__ = methods["__init__"]
    for sources in {method.sources for method in methods.values()}:
        sources.replace_class(cls, copy)
    return copy


class _MethodSources:
    """The source code of one class's methods, and the variables that it refers to.

    The text is compressed, which saves half a megabyte in each etcd-manager.
    """

    __slots__ = ("_globals", "_text", "_values")

    def __init__(self, builder: Any) -> None:
        text = (",".join(builder.locals), dict(zip(builder.names, builder.src, strict=True)))
        self._text = zlib.compress(marshal.dumps(text), level=1)
        self._globals = builder.globals
        self._values = tuple(builder.locals.values())

    def replace_class(self, original: type, copy: type) -> None:
        self._values = tuple(copy if value is original else value for value in self._values)

    def compile_method(self, name: str) -> FunctionType:
        variables, sources = marshal.loads(zlib.decompress(self._text))  # noqa: S302 - written by this process
        factory = f"def create({variables}):\n{sources[name]}\n return {name}"
        code = compile(factory, "<string>", "exec", dont_inherit=True)  # Annotations must not become strings.
        scope: dict[str, Any] = {}
        exec(code, self._globals, scope)  # noqa: S102 - `dataclasses` wrote the source and would run it the same way
        return scope["create"](*self._values)


class _LazyMethod:
    """A descriptor that compiles a method on first access and then replaces itself with it.

    It is harmless if two threads do this at the same time.
    """

    __slots__ = ("_name", "sources")

    def __init__(self, name: str, sources: _MethodSources) -> None:
        self._name = name
        self.sources = sources

    def __get__(self, instance: object, kind: type) -> object:
        method = self.sources.compile_method(self._name)
        for owner in kind.__mro__:
            if vars(owner).get(self._name) is self:
                method.__qualname__ = f"{owner.__qualname__}.{self._name}"
                setattr(owner, self._name, method)
        return method.__get__(instance, kind)
