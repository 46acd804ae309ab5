"""Recognize a backup's name in a time option, where it means exactly the content of that backup.

The time in the name is no substitute. It has only whole seconds, comes from another clock than the times of changes,
and is the time of creation even for a backup of older data.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from agents.errors import SpecError
from agents.values.timestamps import format_timestamp
from etcdmanager.stored.control.backup_name import BackupName

if TYPE_CHECKING:
    from datetime import datetime


def get_backup_name(text: str | None) -> str:
    """Return the backup's name that the text consists of, or "". A name without a suffix is a plain timestamp."""
    name = BackupName.parse((text or "").strip().removesuffix("/"))
    return name.text if name is not None and "Z-" in name.text else ""


def reject_backup_name(text: str, *, option: str) -> None:
    """Raise SpecError if the text is a backup's name."""
    if (name := BackupName.parse(get_backup_name(text))) is not None:
        raise describe_unusable_name(name.text, name.taken_at, option=option, cause="it needs a time or a revision")


def describe_unusable_name(name: str, taken_at: datetime, *, option: str, cause: str) -> SpecError:
    """Return the error for an option that cannot use the backup."""
    return SpecError(
        f"{option} cannot use the backup {name} here: {cause}",
        code="usage",
        hint=f"{option} {format_timestamp(taken_at)} selects the backup's time, at which the data may differ",
    )
