"""A fake upstream etcd-manager, with its two gRPC services over TLS, its election and its rules.

Like upstream, it has no capabilities and no epoch. docs/design/upstream.md describes the imitated behavior. It runs a
real etcd and keeps its own state in memory. As a leader it does nothing by itself: a test calls the upstream leader's
steps in upstream's order.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import grpc.aio

from agents.clock import SystemClock
from agents.host.local import LocalHost
from agents.net.grpc_services import build_service_handler
from etcdmanager.config.spec import ClusterSpec, EtcdNode, KeyKind, format_endpoint
from etcdmanager.daemon.member.storage.layout import MemberLayout
from etcdmanager.daemon.member.tls.certificates import (
    CLIENTS_CA,
    MANAGER_CA,
    PEERS_CA,
    CertificateIssuer,
    CertificatePolicy,
    EtcdCas,
    issue_etcd_client_keypair,
    load_ca,
)
from etcdmanager.etcd.client import ClientTls, EtcdClient
from etcdmanager.peering import messages as m
from etcdmanager.peering.client import PeerClient
from etcdmanager.peering.proto import cluster_pb2, manager_pb2
from etcdmanager.peering.tls import build_server_credentials
from etcdmanager.peering.wire import from_wire, leadership_response_to_wire, to_wire
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.taking.take import BackupParameters, BackupTaker
from tests.support.managers import CLUSTER, ManagerGroup

SECOND = timedelta(seconds=1)
#: Upstream's timeout, in seconds, after which a silent peer is considered unhealthy.
HEALTHY_TIMEOUT_SECONDS = 60.0
LONG = timedelta(seconds=60)
#: The context type of gRPC handlers. grpc's stubs leave its type parameters open.
Context = grpc.aio.ServicerContext[object, object]


@dataclass(slots=True)
class GoState:
    """Upstream's EtcdState. The manager is idle if `cluster` is None."""

    cluster: m.EtcdCluster | None = None
    version: str = ""
    quarantined: bool = False
    new: bool = False


@dataclass(slots=True)
class GoPeer:
    """One fake upstream manager. Start it with `running()`."""

    group: ManagerGroup
    name: str
    etcd_dir: Path
    state: GoState = field(default_factory=GoState)
    touched: bool = False
    accepted_token: str = ""
    prepared: str = ""
    contacts: dict[str, tuple[m.PeerInfo, float]] = field(default_factory=dict)
    etcd: subprocess.Popen[bytes] | None = None
    calls: list[str] = field(default_factory=list)

    @property
    def info(self) -> m.PeerInfo:
        return m.PeerInfo(
            id=self.name, endpoints=(format_endpoint(self.group.address(self.name), self.group.grpc_port),)
        )

    @property
    def data(self) -> Path:
        return self.group.directory / "data" / self.name

    @property
    def node(self) -> EtcdNode:
        group = self.group
        host = self.group.address(self.name)
        return EtcdNode(
            name=self.name,
            peer_urls=(f"https://{host}:{group.peer_port}",),
            client_urls=(f"https://{host}:{group.client_port}",),
            quarantined_client_urls=(f"https://{host}:{group.quarantine_port}",),
        )

    def healthy(self) -> tuple[m.PeerInfo, ...]:
        """Return this peer and the peers that it had contact with in the last minute, sorted by ID."""
        now = asyncio.get_running_loop().time()
        infos = [self.info, *(info for info, at in self.contacts.values() if now - at <= HEALTHY_TIMEOUT_SECONDS)]
        return tuple(sorted(infos, key=lambda info: info.id.encode()))

    # Lifecycle

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Serve and ping peers until the block exits, then kill this peer's etcd."""
        host = LocalHost()
        pki = str(self.group.directory / f"pki-{self.name}")
        issuer = CertificateIssuer(
            host, CertificatePolicy(lifetime=timedelta(days=2), renew_before=timedelta(0), key_kind=KeyKind.EC)
        )
        server_tls, self_tls = issuer.ensure_manager_certificates(
            load_ca(host, pki, MANAGER_CA), pki_dir=pki, peer_id=self.name, now=datetime.now(UTC)
        )
        server = grpc.aio.server()
        cluster = cluster_pb2.DESCRIPTOR.services_by_name
        manager = manager_pb2.DESCRIPTOR.services_by_name
        server.add_generic_rpc_handlers(
            (
                build_service_handler(cluster["ClusterService"], _ClusterService(self)),
                build_service_handler(manager["EtcdManagerService"], _ManagerService(self)),
            )
        )
        server.add_secure_port(self.info.endpoints[0], build_server_credentials(lambda: server_tls))
        await server.start()
        self._clients = {
            n: PeerClient(n, f"{self.group.address(n)}:{self.group.grpc_port}", tls=self_tls) for n in self.group.names
        }
        pinging = asyncio.create_task(self._ping())
        try:
            yield
        finally:
            pinging.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await pinging
            for client in self._clients.values():
                await client.close()
            await server.stop(None)
            self.kill_etcd()

    _clients: dict[str, PeerClient] = field(default_factory=dict)
    #: The peers that have answered a ping. A call to another one can fail while gRPC waits to reconnect.
    reached: set[str] = field(default_factory=set)

    async def _ping(self) -> None:
        while True:
            for name, client in self._clients.items():
                if name != self.name:
                    with contextlib.suppress(Exception):
                        self.contact(await client.ping(self.info, deadline=SECOND))
                        self.reached.add(name)
            await asyncio.sleep(1)

    def contact(self, info: m.PeerInfo) -> None:
        """Record that a peer responded or sent a request."""
        if info.id != self.name:
            self.contacts[info.id] = (info, asyncio.get_running_loop().time())

    # Leader actions

    @property
    def header(self) -> m.RequestHeader:
        return m.RequestHeader(leadership_token=self.token, cluster_name=CLUSTER)

    token: str = ""

    async def elect(self) -> dict[str, str]:
        """Claim leadership at all healthy peers, and return the reason of each peer that refused.

        Only the peer with the lowest ID may succeed.
        """
        self.token = secrets.token_urlsafe(16)
        return await self.assert_leadership()

    async def assert_leadership(self) -> dict[str, str]:
        """Send the current leadership token again, with an updated list of healthy peers."""
        view = m.LeadershipClaim(leader=self.info, leadership_token=self.token, healthy=self.healthy())
        refused = {}
        for info in view.healthy:
            response = await self._clients[info.id].notify_leadership(view, deadline=timedelta(seconds=10))
            if not response.accepted:
                refused[info.id] = response.refusal or "no"
        return refused

    async def create_cluster(self, spec: ClusterSpec) -> None:
        """Stop every etcd, then send PREPARE and INITIAL_CLUSTER to the first n peers (6.3)."""
        assert not await self.assert_leadership()
        infos = {info.id: await self._clients[info.id].info(deadline=LONG) for info in self.healthy()}
        for name, info in infos.items():
            if info.state is not None and info.state.cluster is not None:
                await self._clients[name].stop_etcd(self.header, deadline=LONG)
        members = sorted(infos)[: spec.member_count]
        nodes = tuple(replace(infos[name].node, tls_enabled=True) for name in members)
        request = m.JoinRequest(
            phase=m.JoinPhase.PREPARE,
            cluster_token=secrets.token_urlsafe(16),
            nodes=nodes,
            etcd_version=spec.etcd_version,
        )
        for phase in (m.JoinPhase.PREPARE, m.JoinPhase.INITIAL_CLUSTER):
            for name in members:
                await self._clients[name].join(replace(request, phase=phase), self.header, deadline=LONG)

    async def quarantine(self, names: Sequence[str], *, on: bool) -> None:
        """Reconfigure the peers one after another, without a delay (6.7)."""
        assert not await self.assert_leadership()
        for name in names:
            await self._clients[name].reconfigure(m.ReconfigureRequest(quarantined=on), self.header, deadline=LONG)

    async def backup(self, name: str, spec: ClusterSpec) -> str:
        """Call DoBackup on a peer."""
        info = m.BackupInfo(cluster_spec=spec)
        return await self._clients[name].do_backup(self.group.store_url, info, self.header, deadline=LONG)

    async def restore(self, name: str, backup: str) -> None:
        """Call DoRestore on a peer (7.3). The caller must have formed a new cluster first."""
        await self._clients[name].do_restore(self.group.store_url, backup, self.header, deadline=timedelta(seconds=120))

    async def stop_peer_etcd(self, name: str) -> None:
        """Call StopEtcd on a peer."""
        await self._clients[name].stop_etcd(self.header, deadline=LONG)

    # Local etcd

    def start_etcd(self) -> None:
        """Start etcd according to `state`, with the environment variables that upstream sets."""
        cluster = self.state.cluster
        assert cluster is not None
        host = LocalHost()
        pki = str(self.group.directory / f"pki-{self.name}")
        issuer = CertificateIssuer(
            host, CertificatePolicy(lifetime=timedelta(days=2), renew_before=timedelta(0), key_kind=KeyKind.EC)
        )
        authorities = EtcdCas(peers=load_ca(host, pki, PEERS_CA), clients=load_ca(host, pki, CLIENTS_CA))
        address = self.group.address(self.name)
        layout = MemberLayout(str(self.data))
        peers, clients = issuer.ensure_etcd_certificates(
            layout.pki_path(cluster.token), self.node, address=address, authorities=authorities, now=datetime.now(UTC)
        )
        urls = ",".join(self.node.serving_urls(quarantined=self.state.quarantined))
        (self.data / "data").mkdir(parents=True, exist_ok=True)
        environment = {
            "ETCD_DATA_DIR": str(self.data / "data" / cluster.token),
            "ETCD_NAME": self.name,
            "ETCD_LOGGER": "zap",
            "ETCD_LOG_OUTPUTS": "stdout",
            "ETCD_LISTEN_PEER_URLS": ",".join(self.node.peer_urls),
            "ETCD_LISTEN_CLIENT_URLS": urls,
            "ETCD_ADVERTISE_CLIENT_URLS": urls,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": ",".join(self.node.peer_urls),
            "ETCD_INITIAL_CLUSTER_STATE": "new" if self.state.new else "existing",
            "ETCD_INITIAL_CLUSTER_TOKEN": cluster.token,
            "ETCD_INITIAL_CLUSTER": ",".join(f"{node.name}={','.join(node.peer_urls)}" for node in cluster.nodes),
            "ETCD_STRICT_RECONFIG_CHECK": "true",
            "ETCD_PEER_CLIENT_CERT_AUTH": "true",
            "ETCD_PEER_TRUSTED_CA_FILE": peers.trusted,
            "ETCD_PEER_CERT_FILE": peers.certificate,
            "ETCD_PEER_KEY_FILE": peers.key,
            "ETCD_CLIENT_CERT_AUTH": "true",
            "ETCD_TRUSTED_CA_FILE": clients.trusted,
            "ETCD_CERT_FILE": clients.certificate,
            "ETCD_KEY_FILE": clients.key,
        }
        with (self.group.directory / f"{self.name}.etcd.log").open("ab") as log:
            self.etcd = subprocess.Popen(
                [str(self.etcd_dir / "etcd")],
                env={"PATH": os.environ["PATH"], **environment},
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def kill_etcd(self) -> None:
        """Kill etcd with SIGKILL, as upstream does."""
        if self.etcd is not None:
            self.etcd.kill()
            self.etcd.wait()
            self.etcd = None

    def client(self) -> EtcdClient:
        """Return a client for this peer's etcd."""
        authority = load_ca(LocalHost(), str(self.group.directory / f"pki-{self.name}"), CLIENTS_CA)
        pair = issue_etcd_client_keypair(authority, self.name, now=datetime.now(UTC), lifetime=timedelta(days=1))
        tls = ClientTls(
            ca_pem=authority.bundle, certificate_pem=pair.certificate_pem, key=pair.key, server_name=self.name
        )
        return EtcdClient(list(self.node.serving_urls(quarantined=self.state.quarantined)), tls=tls)


class _ClusterService:
    def __init__(self, peer: GoPeer) -> None:
        self._peer = peer

    async def Ping(self, request: cluster_pb2.PingRequest, context: Context) -> cluster_pb2.PingResponse:  # noqa: N802
        self._peer.contact(from_wire(m.PeerInfo, request.info))
        return to_wire(cluster_pb2.PingResponse, info=self._peer.info)

    async def LeaderNotification(  # noqa: N802
        self,
        request: cluster_pb2.LeaderNotificationRequest,
        context: Context,
    ) -> cluster_pb2.LeaderNotificationResponse:
        view = from_wire(m.LeadershipClaim, request.view)
        healthy_peers = self._peer.healthy()
        missing = {info.id for info in healthy_peers} - {info.id for info in view.healthy}
        if not missing:
            self._peer.accepted_token = view.leadership_token
        response = m.LeadershipResponse(accepted=not missing, healthy=healthy_peers)
        return leadership_response_to_wire(response)


class _ManagerService:
    def __init__(self, peer: GoPeer) -> None:
        self._peer = peer

    async def _authorize(self, header: manager_pb2.CommonRequestHeader, context: Context, call: str) -> None:
        self._peer.calls.append(call)
        if header.cluster_name != CLUSTER:
            await context.abort(grpc.StatusCode.UNKNOWN, "ClusterName mismatch")
        if header.leadership_token != self._peer.accepted_token:
            await context.abort(grpc.StatusCode.UNKNOWN, "LeadershipToken in request is not current leader")

    async def GetInfo(self, request: manager_pb2.GetInfoRequest, context: Context) -> manager_pb2.GetInfoResponse:  # noqa: N802
        peer = self._peer
        state = self._peer.state
        etcd_state = (
            m.EtcdState(cluster=state.cluster, etcd_version=state.version, quarantined=state.quarantined)
            if state.cluster
            else None
        )
        return to_wire(
            manager_pb2.GetInfoResponse,
            m.MemberInfo(cluster_name=CLUSTER, node=peer.node, state=etcd_state, disk_empty=not peer.touched),
        )

    async def UpdateEndpoints(  # noqa: N802
        self,
        request: manager_pb2.UpdateEndpointsRequest,
        context: Context,
    ) -> manager_pb2.UpdateEndpointsResponse:
        return manager_pb2.UpdateEndpointsResponse()

    async def JoinCluster(  # noqa: N802
        self, request: manager_pb2.JoinClusterRequest, context: Context
    ) -> manager_pb2.JoinClusterResponse:
        peer = self._peer
        join = from_wire(m.JoinRequest, request)
        await self._authorize(request.header, context, f"JoinCluster {join.phase.name}")
        if peer.etcd is not None:
            await context.abort(grpc.StatusCode.UNKNOWN, "etcd process already running")
        if join.phase is m.JoinPhase.PREPARE:
            peer.prepared = join.cluster_token
            return manager_pb2.JoinClusterResponse()
        if peer.prepared != join.cluster_token:
            await context.abort(grpc.StatusCode.UNKNOWN, "not prepared")
        new = join.phase is m.JoinPhase.INITIAL_CLUSTER
        cluster = m.EtcdCluster(token=join.cluster_token, nodes=join.nodes)
        peer.state = GoState(cluster=cluster, version=join.etcd_version, quarantined=new, new=new)
        peer.touched = True
        peer.prepared = ""
        peer.start_etcd()
        peer.state.new = False
        return manager_pb2.JoinClusterResponse()

    async def Reconfigure(  # noqa: N802
        self, request: manager_pb2.ReconfigureRequest, context: Context
    ) -> manager_pb2.ReconfigureResponse:
        await self._authorize(request.header, context, f"Reconfigure quarantined={request.quarantined}")
        if self._peer.state.cluster is None:
            await context.abort(grpc.StatusCode.UNKNOWN, "cluster not running")
        self._peer.state.quarantined = request.quarantined
        self._peer.state.version = request.set_etcd_version or self._peer.state.version
        self._peer.kill_etcd()
        self._peer.start_etcd()
        return manager_pb2.ReconfigureResponse()

    async def StopEtcd(self, request: manager_pb2.StopEtcdRequest, context: Context) -> manager_pb2.StopEtcdResponse:  # noqa: N802
        await self._authorize(request.header, context, "StopEtcd")
        peer = self._peer
        cluster = self._peer.state.cluster
        if cluster is None:
            await context.abort(grpc.StatusCode.UNKNOWN, "cluster not running")
            raise AssertionError
        peer.kill_etcd()
        peer.state = GoState()
        trash = peer.data / "data-trashcan"
        trash.mkdir(exist_ok=True)
        (peer.data / "data" / cluster.token).rename(trash / cluster.token)
        return manager_pb2.StopEtcdResponse()

    async def DoBackup(self, request: manager_pb2.DoBackupRequest, context: Context) -> manager_pb2.DoBackupResponse:  # noqa: N802
        await self._authorize(request.header, context, "DoBackup")
        spec = from_wire(m.BackupInfo, request.info).cluster_spec or ClusterSpec(member_count=1, etcd_version="")
        taker = BackupTaker(scratch=self._peer.data / "scratch", clock=SystemClock(), by=self._peer.name)
        async with self._peer.client() as client:
            taken = await taker.take(
                client,
                BackupStore(self._peer.group.store),
                BackupParameters(etcd_cluster=CLUSTER, spec=spec, reason="go"),
            )
        return manager_pb2.DoBackupResponse(name=taken.name)
