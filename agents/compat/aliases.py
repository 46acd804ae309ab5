"""Load the names of earlier releases from `data/aliases.json`, for `agents.compat.importer` to apply.

Public code does not move, so a new entry points to an adapter. An entry exists only for a name that was released as
public, and is never removed. Its target may be private, and must follow if that code is renamed.
`packaging/check_aliases.py` checks the file against the source, and `tests/compat` against the released commits.
"""

import json
from pathlib import Path

_TABLES = json.loads((Path(__file__).parent / "data/aliases.json").read_bytes())

#: Maps a package that moved as a whole to its current name. The entry covers all modules in the package.
PACKAGES: dict[str, str] = _TABLES["packages"]

#: Maps an old module to the modules that now hold its contents, in lookup order. An empty tuple stands for a removed
#: package. If the old module still exists, the listed modules supply only the attributes that it lacks.
MODULES: dict[str, tuple[str, ...]] = {old: tuple(new) for old, new in _TABLES["modules"].items()}

#: Maps a module to its renamed attributes. An entry has one of five forms:
#:
#:     "old": "new"                  an attribute that was renamed within the module
#:     "old": "other.module:new"     an attribute that moved to another module
#:     "Class.old": "new"            a renamed member of a class, listed under the current name of the class
#:     "Class.old": "module:prop"    a removed field, provided by a property in an adapter
#:     "Class.__init__": "module:f"  an adapter function that converts old keyword arguments to the current ones
NAMES: dict[str, dict[str, str]] = _TABLES["names"]


def find_replacements(module: str) -> tuple[str, ...] | None:
    """Return the modules that hold the contents of an old module, or None if no entry covers the name."""
    moved = ((new + module[len(old) :],) for old, new in PACKAGES.items() if f"{module}.".startswith(f"{old}."))
    return MODULES.get(module, next(moved, None))
