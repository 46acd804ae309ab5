"""Three ways to write a file, only one of which is crash-safe. They test the crash matrix itself."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from agents.host.atomic import durable_write


def main() -> int:
    """Write the file unless it already exists."""
    how = sys.argv[1]
    path = Path(sys.argv[2])
    content = b"some content\n"
    if path.exists():
        return 0
    match how:
        case "careful":
            durable_write(path, (content,), mode=0o644)
        case "in place":
            path.write_bytes(content)
        case _:
            new = path.with_suffix(".new")
            new.write_bytes(content)
            os.replace(new, path)  # noqa: PTH105
    return 0
