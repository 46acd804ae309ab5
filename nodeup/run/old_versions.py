"""Remove old unpacked versions of the single-file nodeup executable.

The executable unpacks each version into its own directory, and nothing else removes these directories.
/opt/kops/bin/nodeup unpacks into /opt/kops/agents/<digest>.<pid> and renames that to <digest>. See packaging/bundle.py.
"""

from __future__ import annotations

import logging
import re
import shutil
from collections.abc import Iterable
from pathlib import Path

from agents.host import strict_paths
from nodeup.paths import PREVIOUS_EXECUTABLE_NAME

log = logging.getLogger(__name__)

_UNPACKED_DIRECTORY_NAME = re.compile(r"[0-9a-f]{16}(\.\d+)?")
#: Matches the name of an executable's copy in the shell script that the executable starts with.
_COPY_IN_SCRIPT = re.compile(rb"/agents/([0-9a-f]{16})\b")
_MAX_SCRIPT_BYTES = 64 << 10


def find_running_copy(module_file: str) -> Path | None:
    """Return the unpacked directory that contains `module_file`, or None if nodeup does not run from one."""
    home = next((parent.parent for parent in Path(module_file).resolve().parents if parent.name == "site"), None)
    if home is None or home.parent.name != "agents" or not _UNPACKED_DIRECTORY_NAME.fullmatch(home.name):
        return None
    return home if strict_paths.exists(home / ".complete") else None


def select_removable_copies(names: Iterable[str], *, own: str, in_use: Iterable[str]) -> tuple[str, ...]:
    """Return the names of the unpacked copies that neither this process nor another one uses. No I/O.

    A daemon keeps using an old copy until it is restarted.
    """
    kept = {own, *in_use}
    return tuple(sorted(name for name in names if _UNPACKED_DIRECTORY_NAME.fullmatch(name) and name not in kept))


def remove_old_copies(home: Path, proc: Path = Path("/proc")) -> tuple[str, ...]:
    """Remove the unused unpacked copies of nodeup and return their names.

    `home` is the directory of the running copy, and its siblings are the candidates. Failures are logged and skipped.
    While a new executable is on trial, the previous one keeps its copy, so that restoring it needs no free disk space.
    """
    directory = home.parent
    names = [entry.name for entry in directory.iterdir() if strict_paths.is_dir(entry)]
    in_use = _find_copies_in_use(directory, proc)
    if strict_paths.exists(previous := directory.parent / "bin" / PREVIOUS_EXECUTABLE_NAME):
        if (previous_copy := _read_copy_name(previous)) is None:
            return ()
        in_use.add(previous_copy)
    removed = []
    for name in select_removable_copies(names, own=home.name, in_use=in_use):
        # First remove the file that marks the copy as fully unpacked, so that a partly deleted copy is unpacked again
        # if it is ever needed.
        try:
            (directory / name / ".complete").unlink(missing_ok=True)
            shutil.rmtree(directory / name)
        except OSError as error:
            log.warning("failed to remove the old unpacked nodeup version %s: %s", directory / name, error)
            continue
        removed.append(name)
    if removed:
        log.info("removed old unpacked nodeup versions: %s", ", ".join(removed))
    return tuple(removed)


def _read_copy_name(executable: Path) -> str | None:
    """Return the name of the directory that an executable unpacks into, or None if it is unknown."""
    try:
        with executable.open("rb") as file:
            match = _COPY_IN_SCRIPT.search(file.read(_MAX_SCRIPT_BYTES))
    except OSError:
        return None
    return match[1].decode() if match else None


def _find_copies_in_use(directory: Path, proc: Path) -> set[str]:
    """Return the unpacked copies of nodeup that a process is running from or is still unpacking.

    A process runs from a copy if its executable (the loader) is inside that directory. A directory that is still being
    unpacked has the unpacking process's pid in its name.
    """
    used = set()
    for process in proc.iterdir():
        if not process.name.isdigit():
            continue
        used |= {entry.name for entry in directory.glob(f"*.{process.name}")}
        try:
            executable = (process / "exe").readlink()
        except OSError:
            continue
        if executable.is_relative_to(directory):
            used.add(executable.relative_to(directory).parts[0])
    return used
