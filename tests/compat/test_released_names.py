"""Check that programs written against a released commit can still import and call every public name.

Private modules and names were never promised. The released source is read from git.
In a shallow clone, these tests are skipped with a message.
"""

import ast
import dataclasses
import importlib
import inspect
import subprocess
import sys

import pytest

from agents.compat.aliases import NAMES
from tests.compat.definitions import ROOT, RPC_DECORATORS, find_decorator, list_released_definitions
from tests.support.released import RELEASES

MISSING = object()


@dataclasses.dataclass(frozen=True)
class ReleasedSignature:
    names: tuple[str, ...]
    positional: tuple[str, ...]
    optional: frozenset[str]
    positional_only: int = 0


#: `make test` checks only the first and the latest release.
PARAMETERS = (RELEASES[0], *(pytest.param(each, marks=pytest.mark.extended) for each in RELEASES[1:-1]), RELEASES[-1])


@pytest.fixture(scope="module", params=PARAMETERS, ids=lambda commit: commit[:7])
def definitions(request):
    return list_released_definitions(request.param)


def resolve(module, qualified_name):
    """Return the current object behind a released name, or MISSING."""
    value = importlib.import_module(module)
    for name in qualified_name.split("."):
        if not inspect.isclass(value):
            value = getattr(value, name, MISSING)
        elif any(name in inspect.get_annotations(base) for base in value.__mro__):
            value = inspect.getattr_static(value, name, None)
        else:
            value = inspect.getattr_static(value, name, MISSING)
    return value.__func__ if isinstance(value, staticmethod | classmethod) else value


def read_function_signature(node):
    positional = [argument.arg for argument in (*node.args.posonlyargs, *node.args.args)]
    keywords = {
        argument.arg: default for argument, default in zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True)
    }
    optional = positional[len(positional) - len(node.args.defaults) :] + [name for name in keywords if keywords[name]]
    return ReleasedSignature(
        (*positional, *keywords), tuple(positional), frozenset(optional), len(node.args.posonlyargs)
    )


def read_dataclass_signature(node):
    fields = {
        field.target.id: ast.unparse(field.value) if field.value else ""
        for field in node.body
        if isinstance(field, ast.AnnAssign) and "ClassVar" not in ast.unparse(field.annotation)
    }
    fields = {name: default for name, default in fields.items() if "init=False" not in default and name[0] != "_"}
    optional = {name for name, value in fields.items() if value and ("default" in value or "field(" not in value)}
    is_positional = "kw_only=True" not in find_decorator(node, {"dataclass"}) and not node.bases
    return ReleasedSignature(tuple(fields), tuple(fields) if is_positional else (), frozenset(optional))


def find_incompatibility(released, current, *, inherited=()):
    """Return the reason why a call that was valid for the released signature fails now, or "" if none does."""
    signature = inspect.signature(current)
    required = [name for name in released.names if name not in released.optional]
    try:
        for names in (released.names, required):
            count = released.positional_only
            signature.bind(*names[:count], **dict.fromkeys({*names[count:], *inherited}))
    except TypeError as error:
        return f"{error}; it was released with ({', '.join(released.names)})"
    positional = [name for name, value in signature.parameters.items() if value.kind <= value.POSITIONAL_OR_KEYWORD]
    if positional[: len(released.positional)] != list(released.positional):
        return f"takes ({', '.join(positional)}) by position; it was released with ({', '.join(released.positional)})"
    return ""


def test_names_of_earlier_releases_still_exist(definitions):
    assert len(definitions) > 6000
    assert [f"{module}.{name}" for module, name, _ in definitions if resolve(module, name) is MISSING] == []


def test_no_new_module_hides_a_released_function_or_class(definitions):
    named = [(module, name) for module, name, node in definitions if isinstance(node, ast.FunctionDef | ast.ClassDef)]
    assert [f"{module}.{name}" for module, name in named if inspect.ismodule(resolve(module, name))] == []


def test_released_modules_can_be_imported_from_their_packages(definitions):
    """A new process is needed, because importing a module by its full name also adds it to its package."""
    program = """
import sys
for package, _, name in (module.rpartition(".") for module in sys.argv[1:]):
    try:
        exec(f"from {package} import {name}", {})
    except ImportError as error:
        print(f"{package}.{name}: {error}")
"""
    modules = sorted({module for module, _, _ in definitions if "." in module})
    result = subprocess.run([sys.executable, "-c", program, *modules], cwd=ROOT, capture_output=True, check=True)
    assert result.stdout.decode().splitlines() == []


def test_functions_of_earlier_releases_still_accept_their_arguments(definitions):
    functions = [
        (f"{module}.{name}", read_function_signature(node), current)
        for module, name, node in definitions
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and not find_decorator(node, RPC_DECORATORS)
        and inspect.isfunction(current := resolve(module, name))
    ]
    assert len(functions) > 1500
    problems = {name: find_incompatibility(released, current) for name, released, current in functions}
    assert {name: problem for name, problem in problems.items() if problem} == {}


def test_dataclasses_of_earlier_releases_still_accept_their_fields(definitions):
    signatures = {
        (module, name): (read_dataclass_signature(node), [ast.unparse(base) for base in node.bases])
        for module, name, node in definitions
        if isinstance(node, ast.ClassDef) and find_decorator(node, {"dataclass"})
    }
    assert len(signatures) > 400
    problems = {}
    for (module, name), (released, bases) in signatures.items():
        current = resolve(module, name)
        if f"{current.__name__}.__init__" in NAMES.get(current.__module__, {}):
            continue  # Its constructor converts old arguments. tests/compat/test_changed_fields.py calls it.
        inherited = [
            field
            for base in bases
            for (_, other), (signature, _) in signatures.items()
            if other == base
            for field in signature.names
            if field in inspect.signature(current).parameters
        ]
        inherited += [field for field in inspect.signature(current).parameters if field.startswith("_")]
        problems[f"{module}.{name}"] = find_incompatibility(released, current, inherited=inherited)
    assert {name: problem for name, problem in problems.items() if problem} == {}


@pytest.mark.parametrize(
    ("parameters", "is_compatible"),
    [
        ("path, mode=0, owner=''", True),
        ("path", False),
        ("path, mode", False),
        ("path, mode=0, *, owner", False),
        ("mode=0, path=''", False),
    ],
)
def test_signature_check_detects_incompatible_changes(parameters, is_compatible):
    released = read_function_signature(ast.parse("def write(path, mode=0): ...").body[0])
    current = eval(f"lambda {parameters}: None")  # noqa: S307 - the parameter lists are the constants above
    assert (find_incompatibility(released, current) == "") == is_compatible
