"""Restart kubelet if a restore has replaced its Node or broken its watches. Its containers keep running.

kubelet creates its Node and CSINode only at startup. It follows the restored pods by itself, and is then left alone,
because a restart takes its pods out of their Services until their next readiness probe. A machine whose Node was
deleted is also left alone, because a restart would register it again.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from datetime import timedelta

from agents.host.protocol import Host
from protokube.restores._internal.revisions import MAX_UNSAVED_REVISIONS, is_restore
from protokube.restores._internal.state_file import StateFile

log = logging.getLogger(__name__)

#: try-restart does not start a kubelet that an operator or nodeup has stopped.
_RESTART = ("systemctl", "try-restart", "--no-block", "kubelet.service")
_TIMEOUT = timedelta(seconds=30)


class KubeletRestarter:
    """Follows this machine's Node, and restarts kubelet if a restore requires it."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._file = StateFile(host, "node.json", kind="ObservedNode", shape=_ObservedNode)
        self._saved = self._state = self._file.load()

    def reconcile(self, uid: str, revision: int) -> None:
        """Process the state at a revision. `uid` is "" if the Node does not exist. A failed call can be repeated."""
        state, needs_restart = _observe(self._state, uid, revision)
        if needs_restart:
            log.info(
                "etcd was restored (revision %d, was %d): restarting kubelet%s",
                revision,
                self._state.revision,
                "" if uid else " to register the Node again",
            )
            self._host.run(_RESTART, timeout=_TIMEOUT).require_success()
        self._state = state
        if uid != self._saved.uid or not 0 <= revision - self._saved.revision < MAX_UNSAVED_REVISIONS:
            self._file.save(state)
            self._saved = state


@dataclass(frozen=True, slots=True, kw_only=True)
class _ObservedNode:
    revision: int = 0
    #: The Node's UID at that revision, or "" if the Node did not exist.
    uid: str = ""
    #: The last Node that was deleted. If a restore brings it back, the undo must remove it permanently.
    deleted_uid: str = ""


def _observe(before: _ObservedNode, uid: str, revision: int) -> tuple[_ObservedNode, bool]:
    """Return the next state, and whether kubelet must restart."""
    is_restored = is_restore(before.revision, revision)
    is_deleted = not is_restored and before.uid not in {"", uid}
    is_member = bool(uid) or before.uid not in {"", before.deleted_uid}
    after = _ObservedNode(revision=revision, uid=uid, deleted_uid=before.uid if is_deleted else before.deleted_uid)
    # If the revision went back, a watch stays silent until etcd reaches its revision again.
    return after, is_restored and is_member and (uid != before.uid or revision < before.revision)
