"""The request to check what a new machine of an instance group needs, and its result. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class BootDownload:
    """An executable that user data downloads. A node's configuration does not list it."""

    name: str
    architecture: str
    #: The mirrors. Each has the checksum file URL.sha256.
    urls: tuple[str, ...]
    #: The hexadecimal SHA-256 of the uncompressed executable.
    digest: str
    #: The text that user data appends to each URL, such as ".xz".
    suffix: str = ""
    fix: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FreshCheck:
    """The request that a preview also checks the downloads, images and packages of a new machine."""

    timeout: timedelta
    downloads: tuple[BootDownload, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class FreshFinding:
    """Something that a new machine needs, and that is missing or could not be checked."""

    cause: str
    #: The fix for a definite problem, or "" if the check was inconclusive.
    fix: str = ""
    #: The workstation sets the group.
    group: str = ""
