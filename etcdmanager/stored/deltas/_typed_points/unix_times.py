"""Tell the output of `date +%s` from a revision. Both can have ten digits, because a restore adds a billion."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from datetime import UTC, datetime

from agents.values.timestamps import format_timestamp
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.deltas.base_backups import iter_base_backups
from etcdmanager.stored.deltas.store import DeltaStore

log = logging.getLogger(__name__)

#: Matches the Unix times since July 2017, which is before the first backup of any etcd-manager.
_UNIX_TIME = re.compile(r"(?:1[5-9]|2[0-9])[0-9]{8}")
#: A number this close to a revision in the store is a revision, even if it is not recorded itself.
_REVISION_MARGIN = 10_000_000
#: A time slightly in the future is still a time, so that the error message says what is wrong with it.
_FUTURE_MARGIN_SECONDS = 86_400


def mark_unix_time(text: str, backups: BackupStore) -> str:
    """Return "@" and the number if the text is a Unix time and far from the store's revisions, or else the text."""
    if not _UNIX_TIME.fullmatch(text.strip()):
        return text
    number = int(text)
    if number > datetime.now(UTC).timestamp() + _FUTURE_MARGIN_SECONDS:
        return text
    if any(first - _REVISION_MARGIN <= number <= last + _REVISION_MARGIN for first, last in _iter_revisions(backups)):
        return text
    time = format_timestamp(datetime.fromtimestamp(number, UTC))
    log.info("reading %d as the Unix time %s, because the store has no such revision", number, time)
    return f"@{number}"


def _iter_revisions(backups: BackupStore) -> Iterator[tuple[int, int]]:
    for spans in DeltaStore(backups.store, backups.keys).list().values():
        yield min(span.first for span in spans), max(span.last for span in spans)
    for full in iter_base_backups(backups):
        yield full.revision, full.revision
