"""Keep what protokube knew before a restore across restarts and reboots."""

from __future__ import annotations

import logging
from typing import Generic, TypeVar

from agents.codec.versioned_json import dump_versioned_json, load_versioned_json
from agents.errors import AgentError, NotFoundError
from agents.host.protocol import Host

log = logging.getLogger(__name__)

_T = TypeVar("_T")


class StateFile(Generic[_T]):
    """A file that holds one dataclass. Errors are only logged, because the state in memory is usually enough."""

    def __init__(self, host: Host, name: str, *, kind: str, shape: type[_T]) -> None:
        self._host = host
        self._path = f"/var/lib/node-agents/protokube/{name}"
        self._kind = kind
        self._shape = shape

    def load(self) -> _T:
        """Return the saved state, or the defaults if there is none."""
        try:
            return load_versioned_json(self._kind, self._shape, self._host.read(self._path), where=self._path)
        except AgentError as error:
            if not isinstance(error, NotFoundError):
                log.warning("ignoring %s: %s", self._path, error)
            return self._shape()

    def save(self, state: _T) -> None:
        """Replace the saved state."""
        try:
            self._host.write(self._path, dump_versioned_json(self._kind, state), mode=0o600)
        except AgentError as error:
            log.warning("failed to save %s: %s", self._path, error)
