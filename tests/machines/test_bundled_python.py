"""The bundled Python and its libraries come from different Debian releases, so no package manager checks their fit."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from bundle import open_payload

pytestmark = pytest.mark.machine

LOAD_ALL = """
import ctypes, os, sys
for path in sys.argv[1:]:
    ctypes.PyDLL(path, mode=os.RTLD_NOW)
print(*{line.split()[-1] for line in open("/proc/self/maps") if ".so" in line})
"""


def test_every_extension_module_loads_with_only_the_bundled_libraries(executable: Path, tmp_path: Path) -> None:
    with open_payload(executable / "nodeup") as archive:
        archive.extractall(tmp_path, filter="data")
    python = tmp_path / "bin/python3"
    loader = (tmp_path / "lib/ld-linux.so", "--argv0", python, "--library-path", tmp_path / "lib", python)
    modules = sorted(path for directory in ("lib/python3.*", "site") for path in tmp_path.glob(f"{directory}/**/*.so"))

    loaded = subprocess.check_output([*loader, "-I", "-S", "-c", LOAD_ALL, *modules], text=True).split()

    assert any("termios" in path for path in loaded), "getpass would show a password"
    assert [path for path in loaded if not Path(path).is_relative_to(tmp_path)] == []
