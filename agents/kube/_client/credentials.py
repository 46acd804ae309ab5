"""Replace the credentials of a client and of its clones when they expire or the API server rejects them."""

from __future__ import annotations

import threading
from datetime import UTC, datetime
from typing import Protocol

from agents.errors import AgentError
from agents.kube._client.connection import Connector
from agents.kube.access import KubeAccess


class CredentialSource(Protocol):
    """The origin of a client's credentials."""

    def reload(self) -> KubeAccess:
        """Return the newest credentials for the same server. They may be unchanged."""

    def explain_rejection(self, access: KubeAccess) -> str:
        """Return the probable cause and the fix if the server does not accept `access`."""


class SharedCredentials:
    """The current credentials. Threads that need new ones at the same time share one reload, and so one login."""

    def __init__(self, access: KubeAccess, source: CredentialSource | None) -> None:
        self.connector = Connector(access)
        self._source = source
        self._lock = threading.Lock()
        self._reloads = 0
        #: The error of the last reload, or None if it succeeded.
        self._failure: AgentError | None = None

    def get_connector(self) -> Connector:
        """Return the connector for the next request.

        Credentials that are still expired after a reload are used anyway, because the local clock may be wrong.
        """
        connector = self.connector
        expires = connector.access.expires
        return self.renew(connector) if expires and expires <= datetime.now(UTC) else connector

    def renew(self, outdated: Connector) -> Connector:
        """Return a connector with newer credentials, or `outdated` if there are none."""
        if self._source is None:
            return outdated
        reloads = self._reloads
        with self._lock:
            if self.connector is not outdated:
                return self.connector
            if self._reloads == reloads:
                self._reload(self._source)
            if self._failure:
                raise self._failure
            return self.connector

    def explain_rejection(self, connector: Connector) -> str:
        """Return the probable cause and the fix of a failed authentication, or "" if they are unknown."""
        return self._source.explain_rejection(connector.access) if self._source else ""

    def _reload(self, source: CredentialSource) -> None:
        self._failure = None
        try:
            if (access := source.reload()) != self.connector.access:
                self.connector = Connector(access)
        except AgentError as error:
            self._failure = error
        self._reloads += 1
