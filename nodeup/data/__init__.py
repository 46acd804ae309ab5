"""File contents that are too long to embed in code, such as scripts, udev rules and licenses.

Files that upstream also writes are byte-identical to upstream's, so that switching a node between this nodeup and
upstream's does not rewrite them.
"""

from __future__ import annotations

import pkgutil
from functools import cache

from agents.errors import InvariantError


@cache
def read_data_file(name: str) -> str:
    """Return the text of a data file in this package.

    The file is part of nodeup itself, so code that must not inspect the machine may still read it.
    """
    content = pkgutil.get_data(__name__, name)
    if content is None:
        raise InvariantError(f"the data file {name} is missing from this nodeup installation")
    return content.decode()
