"""Check that dataclasses with lazily compiled methods behave like normal dataclasses."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from runtime import prepare_host_python

ROOT = Path(__file__).resolve().parents[2]
#: late_methods supports only the bundled Python, which the tests that boot machines download.
pytestmark = pytest.mark.machine

CLASSES = """
import copy, inspect, pickle
from dataclasses import InitVar, dataclass, field, replace
from typing import Protocol

@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Value:
    name: str
    parts: tuple = field(default_factory=tuple)
    secret: str = field(default="s", repr=False, compare=False)

@dataclass
class Base:
    size: int
    twice: InitVar[bool] = False
    inner: object = None
    def __post_init__(self, twice):
        self.size *= 1 + twice

class Heir(Base):
    def __init__(self):
        super().__init__(3, twice=True)

class Named(Protocol):
    name: str

@dataclass(frozen=True)
class Told[T](Named):
    "With a docstring nobody asks for its signature."
    name: str

@dataclass(frozen=True, slots=True)
class Empty:
    "Without any field."

@dataclass(unsafe_hash=True)
class Custom:
    "Keeps its own method."
    name: str
    def __repr__(self):
        return "custom"
"""
USES = """
def tried(act):
    try:
        return act()
    except Exception as error:
        return type(error).__name__, str(error)

one, loop = Value(name="a"), Heir()
loop.inner = loop
for act in (
    lambda: (one, replace(one, parts=(1,)), loop, Told("t"), Empty()),
    lambda: (one == Value(name="a", secret="other"), one != Value(name="b"), one < Value(name="b"),
             one == 1, Empty() == Empty()),
    lambda: (len({one, Value(name="a"), Told("a"), Empty()}), copy.deepcopy(one), pickle.loads(pickle.dumps(one))),
    lambda: [(each.name, each.kind, each.default) for each in inspect.signature(Value).parameters.values()],
    lambda: (list(inspect.signature(Told).parameters), Told.__eq__.__qualname__),
    lambda: (Custom("a"), hash(Custom("a")) == hash(Custom("a")), copy.replace(one, name="c")),
    lambda: dataclass(order=True)(type("Ordered", (), {"__lt__": None})),
    lambda: hash(loop),
    lambda: Value(),
    lambda: Value("a"),
    lambda: setattr(one, "name", "b"),
    lambda: setattr(one, "no_field", "b"),
    lambda: delattr(Told("t"), "name"),
):
    print(tried(act))
"""
INSTALL_LAZY_METHODS = "import late_methods; late_methods.install()"


def run_python(*parts: str) -> str:
    argv = [*prepare_host_python(), "-S", "-B", "-c", "\n".join(parts)]
    return subprocess.run(argv, cwd=ROOT / "packaging", check=True, capture_output=True, text=True, timeout=60).stdout


def test_dataclasses_with_lazily_compiled_methods_behave_like_normal_dataclasses() -> None:
    assert run_python(INSTALL_LAZY_METHODS, CLASSES, USES) == run_python(CLASSES, USES)


def test_dataclass_methods_are_compiled_once_and_only_if_used() -> None:
    counted = """
import sys
compiled = []
sys.addaudithook(lambda event, arguments: compiled.append(arguments) if event == "compile" else None)
@dataclass(frozen=True, slots=True, kw_only=True)
class Counted:
    "A value."
    name: str
print(len(compiled), [repr(Counted(name="a")) for _ in range(3)] and len(compiled))
"""
    assert run_python(INSTALL_LAZY_METHODS, CLASSES, counted).split() == ["0", "2"]
