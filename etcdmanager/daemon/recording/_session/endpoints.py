"""Choose the etcd member to record from."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from agents.errors import AgentError, TransientError
from etcdmanager.daemon.recording.connection import EtcdConnection, uses_tls
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.responses import MemberStatus
from etcdmanager.stored.deltas.collect import read_linearized_status

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectedMember:
    """An open client for a voting member, and that member's status after it had caught up with the quorum."""

    endpoint: str
    client: EtcdClient
    status: MemberStatus


class EndpointSelector:
    """Connects to the configured endpoints, or else to the members that one of them has listed."""

    def __init__(self, connection: EtcdConnection) -> None:
        self._connection = connection
        #: The cluster ID that is expected at each listed URL. A URL such as localhost may lead to another cluster.
        self._listed: dict[str, int] = {}
        #: The endpoints that have failed since they last worked, the most recent failure last.
        self._failed: list[str] = []

    async def connect(self) -> ConnectedMember:
        """Return the first member that works. The caller closes its client.

        Raises:
            AgentError: The error of the first configured endpoint, if no member works.
        """
        endpoints = dict.fromkeys((*self._connection.endpoints, *self._listed))
        errors: dict[str, AgentError] = {}
        self._failed = [url for url in self._failed if url in endpoints]
        for endpoint in (*(url for url in endpoints if url not in self._failed), *self._failed):
            try:
                member = await self._connect_to(endpoint)
            except AgentError as error:
                log.debug("cannot record from %s: %s", endpoint, error)
                errors[endpoint] = error
                self.mark_failed(endpoint)
            else:
                self._failed = [url for url in self._failed if url != endpoint]
                return member
        raise errors[self._connection.endpoints[0]]

    def mark_failed(self, endpoint: str) -> None:
        """Try this endpoint last from now on."""
        self._failed = [*(url for url in self._failed if url != endpoint), endpoint]

    async def learn_members(self, member: ConnectedMember) -> None:
        """Remember the client URLs of the voting members. A URL without TLS never replaces one with TLS."""
        listed = await member.client.members()
        self._listed = {
            url: listed.cluster_id
            for other in listed.members
            for url in other.client_urls
            if not other.is_learner and url.startswith("http") and uses_tls(url) == uses_tls(member.endpoint)
        }

    async def _connect_to(self, endpoint: str) -> ConnectedMember:
        client = self._connection.create_client(endpoint)
        try:
            # A learner rejects this read, and a member without quorum cannot complete it.
            status = await read_linearized_status(client)
            self._require_expected_cluster(endpoint, status)
        except BaseException:
            await client.close()
            raise
        return ConnectedMember(endpoint=endpoint, client=client, status=status)

    def _require_expected_cluster(self, endpoint: str, status: MemberStatus) -> None:
        if endpoint not in self._connection.endpoints and status.cluster_id != self._listed.get(endpoint):
            raise TransientError(f"etcd at {endpoint} belongs to another cluster", code="etcd-unavailable")
