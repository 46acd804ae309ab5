"""Create a file system that contains files."""

from __future__ import annotations

from pathlib import Path

from tests.protokube.sandbox import run_checked


def format_with_files(device: str, *files: tuple[str, bytes], directory: Path) -> None:
    """Create an ext4 file system that contains the given files."""
    tree = directory / "tree"
    for name, content in files:
        path = tree / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    tree.mkdir(exist_ok=True)
    run_checked("mkfs.ext4", "-q", "-F", "-E", "nodiscard", "-d", tree, device)
