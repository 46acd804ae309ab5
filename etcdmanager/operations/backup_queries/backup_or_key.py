"""Decide which positional arguments name backups, and which name keys or objects."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from agents.errors import AgentError, NotFoundError, SpecError
from etcdmanager.object_history.objects.resource_types import BUILT_IN_TYPES
from etcdmanager.operations.backup_queries.open_backup import BackupAccess, is_file_source
from etcdmanager.stored.backups.importing.sources import source_may_exist
from etcdmanager.stored.backups.storage.selection import LATEST_ALIASES

_BUILT_IN_NAMES = frozenset({"all", *(name for known in BUILT_IN_TYPES for name in known.names)})
_TYPE_OR_OBJECT = re.compile(r"([A-Za-z][A-Za-z0-9-]*)([.,][A-Za-z0-9.,-]*)?(/[^/]*)?")
_AGE_OR_CLOCK_TIME = re.compile(r"(\d+[smhd])+|\d\d?:\d\d(:\d\d)?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Positionals:
    """The positional arguments, divided into backups and the words that select keys or objects."""

    backups: tuple[str, ...]
    words: tuple[str, ...]
    #: The error to report if the first word is not a resource type either. None if the word cannot be a backup.
    backup_error: AgentError | None = None


def split_positionals(
    access: BackupAccess,
    given: Sequence[str | None],
    *,
    max_backups: int = 1,
    min_words: int = 0,
    point_option: str = "--at",
) -> Positionals:
    """Divide the positional arguments into at most `max_backups` leading backups and the remaining words.

    A backup that an operator copied can have any name, so the store is listed if a word could be either a backup or a
    custom resource. The last `min_words` arguments are backups only if they cannot be anything else.
    """
    words = [word for word in given if word is not None]
    backups: list[str] = []
    error = None
    while words and len(backups) < max_backups:
        if len(words) <= min_words and not _is_certainly_backup(words[0]):
            break
        is_backup = _is_backup(words[0], words[1:], point_option)
        if is_backup is None:
            error = _find_backup_error(access, words[0])
            is_backup = error is None
        if not is_backup:
            break
        backups.append(words.pop(0))
    return Positionals(backups=tuple(backups), words=tuple(words), backup_error=error)


def _is_certainly_backup(word: str) -> bool:
    # Unlike strict_paths.is_file, os.path.isfile does not raise an error for a key that is too long to be a path.
    if is_file_source(word) and os.path.isfile(word):  # noqa: PTH113
        return True
    return word == "-" or word.lower() in {*LATEST_ALIASES, "oldest"} or bool(re.match(r"\d{4}-\d\d", word))


def _is_backup(word: str, following: Sequence[str], point_option: str) -> bool | None:
    """Return whether a positional argument names a backup, or None if only the store can tell."""
    if _is_certainly_backup(word) or (following and following[0].startswith("/")):
        return True
    if is_file_source(word) and word != "/" and source_may_exist(Path(word)):
        return True
    if word in {"", "/"} or word.startswith("/registry"):
        return False
    if (match := _TYPE_OR_OBJECT.fullmatch(word)) is None:
        if _AGE_OR_CLOCK_TIME.fullmatch(word):
            raise NotFoundError(
                f"{word} is not a backup name", code="backup-not-found", hint=f"use {point_option} {word}"
            )
        return True
    return False if match[1].lower() in _BUILT_IN_NAMES else None


def _find_backup_error(access: BackupAccess, word: str) -> AgentError | None:
    """Return the reason why `word` is not a backup, or None if it is one."""
    if is_file_source(word):
        return NotFoundError(f"{word} is neither a file nor an object of a known resource type", code="not-found")
    try:
        access.find_target().backups.resolve(word)
    except (NotFoundError, SpecError) as error:
        return error
    return None
