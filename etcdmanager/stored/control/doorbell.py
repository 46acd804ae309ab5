"""`control/_doorbell`: a small object that is rewritten whenever there is something new for the leader.

Object stores charge as much for one listing as for twelve reads. An idle leader therefore reads this object every few
seconds, and lists the control store only if the content has changed, or about once a minute. The content is random and
has no meaning. Upstream ignores this file.

The doorbell only shortens a delay. No decision depends on it, so it needs no conditional writes.
"""

from __future__ import annotations

import logging
import secrets

from agents.errors import AccessError, AgentError, NotFoundError
from agents.stores.protocol import Store
from agents.values.backup_layout import DOORBELL_KEY

log = logging.getLogger(__name__)


def ring_doorbell(control: Store) -> None:
    """Notify the leader of a change. Call this after the change is stored. A failure is only logged.

    `control` is the Store for the `control/` directory.
    """
    try:
        control.write(DOORBELL_KEY, secrets.token_hex(8).encode())
    except AgentError as error:
        log.info("cannot notify the leader, which will find the change within a minute: %s", error)


def read_doorbell(control: Store) -> bytes:
    """Return the doorbell's content, or b"" if it is missing or access to it is denied.

    Raises:
        TransientError: If the store is unavailable.
    """
    try:
        return control.read(DOORBELL_KEY)
    except NotFoundError, AccessError:
        return b""
