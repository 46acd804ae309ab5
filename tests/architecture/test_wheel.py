"""Check that the wheel contains the four packages with their data files, and nothing else."""

from __future__ import annotations

import importlib.util
import sys
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.extended

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    if not (ROOT / ".venv/bin/python").exists():
        pytest.skip("building the wheel requires .venv: run packaging/make-venv")
    spec = importlib.util.spec_from_file_location("bundle", ROOT / "packaging/bundle.py")
    assert spec is not None
    assert spec.loader is not None
    bundle = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(bundle)
    sys.path.remove(str(ROOT / "packaging"))
    with zipfile.ZipFile(bundle.build_wheel(tmp_path_factory.mktemp("wheel"))) as archive:
        return archive.namelist()


def test_wheel_contains_only_the_four_packages(wheel: list[str]) -> None:
    folders = {name.split("/")[0] for name in wheel}
    assert {folder for folder in folders if not folder.endswith((".dist-info", ".data"))} == {
        "agents",
        "nodeup",
        "protokube",
        "etcdmanager",
    }


def test_wheel_contains_every_module_and_data_file(wheel: list[str]) -> None:
    packages = ("agents", "nodeup", "protokube", "etcdmanager")
    modules = {str(path.relative_to(ROOT)) for package in packages for path in (ROOT / package).rglob("*.py")}
    data = {
        str(path.relative_to(ROOT))
        for path in (ROOT / "nodeup/data").iterdir()
        if path.is_file() and path.suffix != ".pyc"
    }
    assert modules | data <= set(wheel)


def test_wheel_installs_the_unit_where_the_guide_copies_it_from(wheel: list[str]) -> None:
    (unit,) = (name.partition(".data/data/")[2] for name in wheel if ".data/" in name)
    assert f"cp /opt/node-agents/{unit} " in (ROOT / "docs/getting-started/record.md").read_text()


def test_wheel_declares_entry_points(wheel: list[str]) -> None:
    assert any(name.endswith(".dist-info/entry_points.txt") for name in wheel)
