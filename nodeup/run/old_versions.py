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

from nodeup.paths import PREVIOUS_EXECUTABLE_NAME

log = logging.getLogger(__name__)

_UNPACKED_DIRECTORY_NAME = re.compile(r"[0-9a-f]{16}(\.\d+)?")


def find_running_copy(module_file: str) -> Path | None:
    """Return the unpacked directory that contains `module_file`, or None if nodeup does not run from one."""
    home = next((parent.parent for parent in Path(module_file).resolve().parents if parent.name == "site"), None)
    return (
        home
        if home is not None
        and home.parent.name == "agents"
        and _UNPACKED_DIRECTORY_NAME.fullmatch(home.name)
        and (home / ".complete").exists()
        else None
    )


def select_removable_copies(names: Iterable[str], *, own: str, in_use: Iterable[str]) -> tuple[str, ...]:
    """Return the names of the unpacked copies that neither this process nor another one uses. No I/O.

    A daemon keeps using an old copy until it is restarted.
    """
    kept = {own, *in_use}
    return tuple(sorted(name for name in names if _UNPACKED_DIRECTORY_NAME.fullmatch(name) and name not in kept))


def remove_old_copies(home: Path, proc: Path = Path("/proc")) -> tuple[str, ...]:
    """Remove the unused unpacked copies of nodeup and return their names.

    `home` is the directory of the running copy, and its siblings are the candidates. Failures are logged and skipped.
    Nothing is removed while a new executable is on trial, so that restoring the previous one needs no free disk space.
    """
    directory = home.parent
    if (directory.parent / "bin" / PREVIOUS_EXECUTABLE_NAME).exists():
        return ()
    removed = []
    for name in select_removable_copies(
        (entry.name for entry in directory.iterdir() if entry.is_dir()),
        own=home.name,
        in_use=_find_copies_in_use(directory, proc),
    ):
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
