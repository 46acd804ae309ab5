"""Having systemd read its unit files again, once for all who ask at the same time.

systemd runs all of its generators for it, and does nothing else meanwhile: a control plane has twenty units.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock

from agents.host.protocol import Host
from nodeup.resources.systemctl import systemctl


class Reloads:
    """The reloads of one run; safe for several threads."""

    def __init__(self) -> None:
        self._turn = Lock()
        #: Numbers of the last reload that began, and of the last one that went well.
        self._begun = self._done = 0
        #: The number of the first reload that does for all who could wait.
        self._owed = 0

    def put_off(self) -> None:
        """Want a reload that no step waits for: the next one does, or else `catch_up`."""
        self._owed = self._begun + 1

    def catch_up(self, host: Host) -> None:
        """Do what was put off, if anything; TransientError where that fails."""
        self.reload(host, is_needed=lambda: self._done < self._owed)

    def reload(self, host: Host, *, is_needed: Callable[[], bool] | None = None) -> None:
        """Return when systemd knows every unit file as it was at the call, or a later state of it; TransientError when it does not.

        `is_needed` is asked in the place of that, when no reload is under way: one that began before the call may have been enough.
        """
        next_one = self._begun + 1
        with self._turn:
            if self._done >= next_one or (is_needed is not None and not is_needed()):
                return
            self._begun += 1
            systemctl(host, "daemon-reload")
            self._done = self._begun
