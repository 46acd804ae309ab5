"""Parse the kernel's mount table. No I/O. Source: proc_pid_mountinfo(5)."""

from __future__ import annotations

import re

from protokube.volumes.view import MountTableEntry

MOUNTINFO_PATH = "/proc/self/mountinfo"
_ESCAPE = re.compile(r"\\([0-7]{3})")


def parse_mounts(text: str) -> tuple[MountTableEntry, ...]:
    """Return the mounts in the order in which they were made. The last mount at a path hides the earlier ones."""
    mounts = []
    # Do not use splitlines(), because a path may contain a carriage return.
    for line in text.split("\n"):
        before, _, after = line.partition(" - ")
        fields = before.split(" ")
        rest = after.split(" ")
        if len(fields) < 6 or len(rest) < 3:
            continue
        major, _, minor = fields[2].partition(":")
        mounts.append(
            MountTableEntry(
                path=_unescape_path(fields[4]),
                number=(int(major), int(minor)),
                filesystem=rest[0],
                # A file system that became read-only after an error shows that in its superblock options, not in the
                # mount options.
                read_only="ro" in fields[5].split(",") or "ro" in rest[2].split(","),
                root=_unescape_path(fields[3]),
            )
        )
    return tuple(mounts)


def _unescape_path(path: str) -> str:
    return _ESCAPE.sub(lambda match: chr(int(match[1], 8)), path)
