"""Keep a spare file for a small, frequently rewritten blob, so that it can be replaced on a full disk.

The blob's previous file is kept next to it as the spare. If there is no free space for a new file, the new content is
written into the spare and the two files are swapped. This allocates no blocks or inodes, and frees none that another
process could take. Without the spare, a full backup disk would block renewal of the leader lock, leaving no leader to
delete old backups.

    blob          the current content               1. the new content is written into the spare file and flushed
    spare file    the previous content              2. the blob gets a second hard link, the spare is renamed to the
                                                       blob, and the second link becomes the spare

All steps run under the directory lock. After a power failure at any point, the blob has either the old or the new
content, and the next write repairs the file names.

There are two limitations. A copy-on-write file system may still need free space. A reader that opened the blob two
writes ago may see mixed content, but only if it stalled for a whole interval between writes.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from agents.host.atomic import write_all
from agents.stores.keys import PARTIAL_PREFIX

#: Maximum size of a blob that gets a spare file. Larger blobs, such as backups, are written only once.
MAX_SPARE_BYTES = 1 << 16
#: The unit of st_blocks, regardless of the file system's block size.
_BLOCK_BYTES = 512


def keep_as_spare(path: Path) -> None:
    """Hard-link the blob's current file as a spare, which can be reused for a write if the disk is full.

    Call this just before replacing the blob. Errors are ignored.
    """
    with suppress(OSError):
        spare = _get_spare_path(path)
        spare.unlink(missing_ok=True)
        if path.stat().st_size <= MAX_SPARE_BYTES:
            os.link(path, spare)


def replace_using_spare(path: Path, content: bytes) -> bool:
    """Replace the blob without allocating disk space.

    Return False and leave the blob unchanged if the spare file is missing or too small.
    """
    spare = _get_spare_path(path)
    swap = _get_swap_path(path)
    if swap.exists():  # A power failure interrupted the last swap of the blob and its spare file.
        if spare.exists():
            swap.unlink()
        else:
            swap.rename(spare)
    try:
        descriptor = os.open(spare, os.O_WRONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        status = os.fstat(descriptor)
        if status.st_nlink != 1 or status.st_blocks * _BLOCK_BYTES < len(content):
            return False
        write_all(descriptor, content)
        os.ftruncate(descriptor, len(content))
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    os.link(path, swap)
    spare.rename(path)
    swap.rename(spare)
    return True


def remove_spare(path: Path) -> None:
    """Remove the spare file of a blob that is being deleted."""
    _get_spare_path(path).unlink(missing_ok=True)
    _get_swap_path(path).unlink(missing_ok=True)


def _get_spare_path(path: Path) -> Path:
    return _get_sibling_path(path, "former")


def _get_swap_path(path: Path) -> Path:
    return _get_sibling_path(path, "second")


def _get_sibling_path(path: Path, label: str) -> Path:
    # Common file systems limit names to 255 bytes.
    stem = os.fsdecode(os.fsencode(path.name)[:200])
    return path.with_name(f"{PARTIAL_PREFIX}{label}-{stem}")
