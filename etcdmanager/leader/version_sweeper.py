"""Delete the old versions of the managers' own control documents from a versioned bucket.

A manager deletes the previous version whenever it overwrites its own write. The leader sweeps up the rest: versions
that commands, earlier leaders and older releases left behind, and deleted documents such as probes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from datetime import timedelta

from agents.errors import AgentError, TransientError
from agents.stores.old_versions import create_version_sweep
from agents.stores.protocol import Store
from etcdmanager.control.store import COMMAND_FILE

log = logging.getLogger(__name__)

#: The sweep is not urgent, so it stays out of the way while a cluster forms or recovers.
_INITIAL_DELAY = timedelta(minutes=5)
#: Delay between pages of 1,000 versions. Older releases left 8.3 million versions of the lock a year, which takes three
#: days to delete at this rate.
_PAGE_INTERVAL = timedelta(seconds=30)
#: Delay between passes. A pass over a clean directory is one listing.
_PASS_INTERVAL = timedelta(hours=1)


def is_manager_document(key: str) -> bool:
    """Return whether a key in the control directory names a document whose old versions have no value.

    The documents that upstream defines (the cluster spec, the created marker and restore commands) keep their history,
    and so does any file that an operator has put there under a name without a leading underscore.
    """
    name = key.rpartition("/")[2]
    return name != COMMAND_FILE and (key.startswith("_") or name.startswith("_"))


async def sweep_old_versions(control: Store, *, is_leader: Callable[[], bool]) -> None:
    """Sweep the control directory whenever this manager is the leader, until canceled."""
    sweep = create_version_sweep(control, is_manager_document)
    delay, level = _INITIAL_DELAY, logging.WARNING
    while True:
        await asyncio.sleep(delay.total_seconds())
        delay = _INITIAL_DELAY
        if sweep is None or not is_leader():  # The daemon fails if one of its loops returns.
            continue
        try:
            delay = _PAGE_INTERVAL if await asyncio.to_thread(sweep.sweep_page) else _PASS_INTERVAL
        except TransientError as error:
            log.debug("failed to delete old object versions in %s: %s", control.url, error)
        except AgentError as error:
            log.log(
                level,
                "cannot delete old object versions in %s: %s; if the bucket is versioned, grant s3:ListBucketVersions "
                "and s3:DeleteObjectVersion, or add a lifecycle rule that expires noncurrent versions",
                control.url,
                error,
            )
            delay, level = _PASS_INTERVAL, logging.DEBUG
