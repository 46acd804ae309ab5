"""New code is private unless the Python API page lists it, and public code does not move.

A release turns every public name into a permanent promise. A name is private if it, its class, its module or one of
its packages starts with an underscore.
"""

import ast
import re

import pytest

from agents.compat.aliases import MODULES, NAMES
from tests.compat.definitions import (
    ROOT,
    RPC_DECORATORS,
    find_decorator,
    list_current_definitions,
    list_released_definitions,
)
from tests.support.released import RELEASES

API_PAGE = (ROOT / "docs/reference/python-api.md").read_text()
ADAPTERS = "agents.compat.adapters."


@pytest.fixture(scope="module")
def released():
    return {(module, name) for module, name, _ in list_released_definitions(RELEASES[-1])}


@pytest.fixture(scope="module")
def current():
    return {(module, name): node for module, name, node in list_current_definitions()}


def is_on_api_page(module, name):
    return f"{module} import" in API_PAGE and all(re.search(rf"\b{part}\b", API_PAGE) for part in name.split("."))


def has_prescribed_name(module, name, node):
    """Return True if a format or a convention dictates the name, so that it cannot have an underscore."""
    if name == "log" or name.endswith(".__init__"):
        return True
    if isinstance(node, ast.Assign | ast.AnnAssign):
        return "." in name  # A field's name is a key in JSON documents.
    is_subcommand = ".commands." in module and name in {"configure", "run"}
    return is_subcommand or find_decorator(node, RPC_DECORATORS) is not None


def has_adapter(module, name):
    holders = (NAMES.get(module, {}).get(name, ""), *MODULES.get(module, ()))
    return any(holder.startswith(ADAPTERS) for holder in holders)


def test_new_name_is_private_unless_the_api_page_lists_it(released, current):
    exposed = [
        f"{module}.{name}"
        for module, name in current.keys() - released
        if not is_on_api_page(module, name) and not has_prescribed_name(module, name, current[module, name])
    ]
    assert sorted(exposed) == [], "give these names or their modules a leading underscore"


def test_public_name_stays_in_its_module_unless_it_becomes_an_adapter(released, current):
    moved = [
        f"{module}.{name}"
        for module, name in released - current.keys()
        if "." not in name and not has_adapter(module, name)
    ]
    assert sorted(moved) == [], "keep these names where they were released, if only as wrappers of the new code"
