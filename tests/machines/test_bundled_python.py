"""Check that the bundled Python fits its libraries, which come from another Debian release, and old systems."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from bundle import open_payload
from runtime import ROOT, prepare_host_python

from tests.support.rhel8_filter import rhel8_prefix

pytestmark = pytest.mark.machine

FILTERED_UNITS = sorted(path.name for path in (ROOT / "systemd").iterdir() if "SystemCallFilter=" in path.read_text())
START_THREAD = """
import os, threading
try:
    os.pidfd_open(os.getpid())
except OSError:
    threading.Thread(target=lambda: print(os.access("/", os.R_OK, effective_ids=True))).start()
"""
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


@pytest.mark.parametrize("unit", FILTERED_UNITS)
def test_glibc_falls_back_from_clone3_and_faccessat2_under_rhel8_syscall_filter(unit: str) -> None:
    argv = [*rhel8_prefix(unit), *prepare_host_python(), "-S", "-c", START_THREAD]
    result = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert result.stdout == "True\n", result.stderr
