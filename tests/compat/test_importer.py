"""Tests for the alias table and the import hook that applies it."""

import ast
import importlib
import inspect
import subprocess
import sys

import pytest
from check_aliases import is_current_module

from agents.compat.aliases import MODULES, NAMES, find_replacements
from tests.architecture.packages import PACKAGES, ROOT
from tests.support.syntax import walk_statements


def run_python(*arguments):
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout


def test_moved_module_is_the_same_object_as_its_replacement():
    moved = {old: new[0] for old, new in MODULES.items() if len(new) == 1 and not is_current_module(old)}
    assert len(moved) > 200
    assert [old for old, new in moved.items() if importlib.import_module(old) is not importlib.import_module(new)] == []


def test_module_of_a_moved_package_is_loaded_only_once():
    old = "etcdmanager.leader.rules.versions"
    new = "etcdmanager.daemon.leader.rules.versions"
    assert run_python("-c", f"import {old}, {new}; print({old} is {new}, {old}.__name__)") == f"True {new}\n"


def test_every_alias_for_an_old_name_resolves_to_the_renamed_object():
    for module_name, aliases in NAMES.items():
        module = importlib.import_module(module_name)
        for old, new in aliases.items():
            class_name, _, name = old.rpartition(".")
            holder, _, attribute = new.rpartition(":")
            if holder:
                target = getattr(importlib.import_module(holder), attribute)
                assert class_name or getattr(module, name) is target, f"{module_name}.{old}"
            else:
                owner = getattr(module, class_name) if class_name else module
                assert inspect.getattr_static(owner, name) is inspect.getattr_static(owner, new), f"{module_name}.{old}"


@pytest.mark.extended
def test_only_the_compatibility_code_imports_old_names():
    uses = []
    for folder in (*PACKAGES, "tests", "benchmarks", "examples", "packaging"):
        for path in (ROOT / folder).rglob("*.py"):
            for node in (
                () if "compat" in path.relative_to(ROOT).parts else walk_statements(ast.parse(path.read_bytes()))
            ):
                for alias in node.names if isinstance(node, ast.ImportFrom) else ():
                    modules = [
                        m for m in (node.module, f"{node.module}.{alias.name}") if find_replacements(m) is not None
                    ]
                    if alias.name in NAMES.get(node.module, ()) or not all(map(is_current_module, modules)):
                        uses.append(f"{path}:{node.lineno}")
    assert uses == []


@pytest.mark.parametrize(
    "statement",
    [
        "from agents.cli import table",
        "import agents.durations; agents.durations.parse_human_duration",
        "from etcdmanager.commands import status",
        "from etcdmanager.copies.spool import SpoolKeeper",
        "from etcdmanager.stand_ins.etcd_dump import main",
        "import etcdmanager.backups.storage.store; etcdmanager.backups.storage.store.BackupStore",
        "from etcdmanager import leader",
        "from protokube.duty import *; Told",
    ],
)
def test_old_name_works_as_the_first_import_of_a_process(statement):
    assert run_python("-c", f"{statement}; print('ok')") == "ok\n"


def test_unknown_module_or_attribute_is_not_resolved_by_the_alias_import_hook():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("etcdmanager.copies.no_such_module")
    assert not hasattr(importlib.import_module("etcdmanager.told"), "no_such_name")
    assert not hasattr(importlib.import_module("etcdmanager.monitoring"), "no_such_name")


def test_override_of_an_old_method_name_replaces_the_current_method():
    from etcdmanager.copies.spool import Spool

    class OldStyleSpool(Spool):
        def __init__(self):
            pass

        def spooled(self):
            return ("overridden",)

    assert OldStyleSpool().list_spooled() == ("overridden",)


def test_importing_the_agents_loads_no_backward_compatibility_adapter():
    program = (
        "import sys, nodeup.cli, protokube.cli, etcdmanager.run; print(*(m for m in sys.modules if '.compat' in m))"
    )
    assert sorted(run_python("-c", program).split()) == [
        "agents.compat",
        "agents.compat.aliases",
        "agents.compat.importer",
    ]


def test_single_file_build_does_not_load_the_table_of_old_names():
    assert "sys.node_agents_single_file = True" in (ROOT / "packaging/bundle.py").read_text()
    program = (
        "import sys; sys.node_agents_single_file = True; import nodeup.cli, protokube.cli, etcdmanager.run; "
        "print(*(m for m in sys.modules if '.compat' in m))"
    )
    assert run_python("-c", program).split() == ["agents.compat"]
