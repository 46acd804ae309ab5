"""An asynchronous client for one etcd member, or for several members of one cluster.

The client is a thin wrapper around gRPC. Every call has a deadline, returns a type from `etcdmanager.etcd.responses`,
and raises an `agents.errors` exception on failure (see `etcdmanager.etcd.errors`). It does not select members or make
decisions. It retries a call only to replace an expired authentication token.

Create the client inside the running event loop and use it as a context manager. Reuse it, because each new channel
costs a TLS handshake.

    async with EtcdClient(["https://127.0.0.1:4001"], tls=tls) as etcd:
        status = await etcd.status(deadline=timedelta(seconds=2))

Calls that concern a single member (status, hash, defragment, snapshot) go to any endpoint that responds. Pass only one
endpoint if it matters which member serves the call.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Self, cast
from urllib.parse import urlsplit

import grpc
import grpc.aio
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from agents.errors import AccessError, AgentError, ConflictError, DeadlineError, SpecError
from agents.net.grpc_services import translate_channel_closed
from agents.secret import Secret
from etcdmanager.config.spec import format_endpoint
from etcdmanager.etcd.addresses import require_host_and_port
from etcdmanager.etcd.errors import classify_grpc_error
from etcdmanager.etcd.proto import kv_pb2, rpc_pb2
from etcdmanager.etcd.responses import (
    Alarm,
    HashKV,
    KeyValue,
    Lease,
    Member,
    MemberList,
    MemberStatus,
    RaisedAlarm,
    RangePage,
)
from etcdmanager.etcd.snapshot_stream import SNAPSHOT_CHANNEL_OPTIONS, CallMetadata, SnapshotStream

#: Default timeout for one call to a member on the same network. etcd's own request timeout is 5 s plus two election
#: timeouts.
CALL_TIMEOUT = timedelta(seconds=5)
#: Timeout for defragmentation, which rewrites the whole database file (at most 8 GiB, at about 100 MB/s on a small
#: disk).
DEFRAGMENT_TIMEOUT = timedelta(seconds=120)
#: A snapshot stream that delivers no chunk for this long is considered stalled.
SNAPSHOT_IDLE_TIMEOUT = timedelta(seconds=20)

_CHANNEL_OPTIONS: tuple[tuple[str, int | str], ...] = (
    # Range responses and snapshots can exceed gRPC's default message limit of 4 MB.
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # A proxy set in the environment is meant for internet traffic, never for connections to etcd members.
    ("grpc.enable_http_proxy", 0),
    # Reconnect to a restarted member within a second or two. gRPC's default backoff grows to two minutes.
    ("grpc.initial_reconnect_backoff_ms", 200),
    # Despite its name, this option is the timeout for one connection attempt, including the TLS handshake.
    ("grpc.min_reconnect_backoff_ms", 3000),
    ("grpc.max_reconnect_backoff_ms", 2000),
    # Do not share backoff state between clients that connect to the same address.
    ("grpc.use_local_subchannel_pool", 1),
    # etcd disconnects clients that ping more often than every 5 s (--grpc-keepalive-min-time).
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
)
_ROUND_ROBIN = ("grpc.service_config", '{"loadBalancingConfig": [{"round_robin": {}}]}')


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTls:
    """The client certificate, private key and trusted CAs for a TLS connection to etcd."""

    #: One or more CA certificates that are trusted to sign the server certificate. If empty, public CAs are trusted.
    ca_pem: bytes
    #: Empty, like the key, if the client presents no certificate.
    certificate_pem: bytes
    key: Secret
    #: The name to verify in the server certificate, or None to verify the host of the endpoint URL.
    server_name: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdLogin:
    """The credentials for etcd's own authentication."""

    #: The user's name, or "" if `secret` is a token instead of a password.
    user: str
    secret: Secret


#: Maps each response type of the etcd API to the method's gRPC path and request type. Every method has its own response
#: type.
_METHODS_BY_RESPONSE_TYPE = {
    GetMessageClass(method.output_type): (f"/{service.full_name}/{method.name}", GetMessageClass(method.input_type))
    for service in rpc_pb2.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def build_grpc_target(endpoints: Sequence[str]) -> str:
    """Convert endpoint URLs to a gRPC target string.

    Multiple endpoints must be IP addresses of the same family, as gRPC's `ipv4:` and `ipv6:` lists require.

    Raises:
        SpecError: If the list is empty, or an endpoint has no host or no port.
    """
    if not endpoints:
        raise SpecError("an etcd client needs at least one endpoint")
    parsed = [urlsplit(endpoint if "://" in endpoint else f"//{endpoint}") for endpoint in endpoints]
    first = parsed[0]
    if first.scheme in {"unix", "unixs"}:
        return f"unix:{first.netloc}{first.path}"
    addresses = [format_endpoint(*require_host_and_port(*each)) for each in zip(parsed, endpoints, strict=True)]
    if len(addresses) == 1:
        return f"dns:{addresses[0]}"
    return f"{'ipv6' if addresses[0].startswith('[') else 'ipv4'}:{','.join(addresses)}"


class EtcdClient:
    """An etcd client on one gRPC channel.

    Each `deadline` covers a single call, which raises DeadlineError on timeout. If a connection fails, `diagnose` runs
    in a thread, and the call raises the error that it returns, if any.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: ClientTls | None = None,
        login: EtcdLogin | None = None,
        diagnose: Callable[[], AgentError | None] | None = None,
    ) -> None:
        self.endpoints = tuple(endpoints)
        self._login = login
        self._diagnose = diagnose
        #: The metadata that authenticates a call, or None if the client has yet to log in.
        self._metadata: CallMetadata | None = None if login else ()
        options: list[tuple[str, int | str]] = list(_CHANNEL_OPTIONS)
        if len(self.endpoints) > 1:
            options.append(_ROUND_ROBIN)
        if tls is not None and tls.server_name is not None:
            options.append(("grpc.ssl_target_name_override", tls.server_name))
        self._target = build_grpc_target(self.endpoints)
        self._options = options
        self._credentials = (
            grpc.ssl_channel_credentials(tls.ca_pem or None, tls.key.reveal() or None, tls.certificate_pem or None)
            if tls
            else None
        )
        #: The gRPC channel, also for streaming calls that are implemented in another module (`watch.py`).
        self.channel = (
            grpc.aio.insecure_channel(self._target, options=options)
            if self._credentials is None
            else grpc.aio.secure_channel(self._target, self._credentials, options=options)
        )
        self._snapshots: set[SnapshotStream] = set()
        self._guards: tuple[rpc_pb2.Compare, ...] = ()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the channel. Calls in progress and later calls fail with TransientError."""
        for stream in self._snapshots:
            stream.close()
        await self.channel.close(None)

    async def authenticate(self, *, deadline: timedelta = CALL_TIMEOUT) -> CallMetadata:
        """Return the metadata for a streaming call, with a new token if the client has a password.

        As with etcdctl, a password is ignored if etcd has authentication disabled.
        """
        if self._login is None:
            return ()
        user = self._login.user
        token = self._login.secret.reveal().decode()
        if user:
            fields = {"name": user, "password": token}
            try:
                token = (await self._send(rpc_pb2.AuthenticateResponse, f"log in as {user}", deadline, fields)).token
            except ConflictError as error:
                if error.code != "etcd-auth-disabled":
                    raise
                token = ""
        self._metadata = (("token", token),) if token else ()
        return self._metadata

    # --- single-member calls ---------------------------------------------------------------------------------------

    async def status(self, *, deadline: timedelta = CALL_TIMEOUT) -> MemberStatus:
        """Return the member's own status. This call works without quorum."""
        response = await self._call_unary(rpc_pb2.StatusResponse, "read the member status", deadline)
        return MemberStatus(
            cluster_id=response.header.cluster_id,
            member_id=response.header.member_id,
            version=response.version,
            revision=response.header.revision,
            leader_id=response.leader,
            raft_term=response.raftTerm,
            raft_index=response.raftIndex,
            raft_applied_index=response.raftAppliedIndex,
            db_size_bytes=response.dbSize,
            db_in_use_bytes=response.dbSizeInUse,
            db_quota_bytes=response.dbSizeQuota,
            is_learner=response.isLearner,
            storage_version=response.storageVersion,
            downgrade_target=response.downgradeInfo.targetVersion if response.downgradeInfo.enabled else "",
            errors=tuple(response.errors),
        )

    async def hash_kv(self, *, revision: int = 0, deadline: timedelta = timedelta(seconds=30)) -> HashKV:
        """Return the member's hash of all keys at `revision` (0 for the current one). This reads the whole database.

        If `revision` is 0, etcd before 3.6 does not report which revision it hashed. The revision in the response
        header is used instead.
        """
        response = await self._call_unary(rpc_pb2.HashKVResponse, "hash the keys", deadline, revision=revision)
        return HashKV(
            hash=response.hash,
            revision=response.hash_revision or revision or response.header.revision,
            compact_revision=response.compact_revision,
        )

    async def defragment(self, *, deadline: timedelta = DEFRAGMENT_TIMEOUT) -> None:
        """Rewrite the member's database file to release unused space.

        The member serves no requests during defragmentation, so never defragment two members at the same time.
        """
        await self._call_unary(rpc_pb2.DefragmentResponse, "defragment", deadline)

    async def snapshot(
        self, *, idle: timedelta = SNAPSHOT_IDLE_TIMEOUT, deadline: timedelta | None = None
    ) -> AsyncIterator[bytes]:
        """Yield the member's database file followed by its 32-byte SHA-256, in chunks of about 1 MiB.

        `idle` is the timeout for each chunk, and `deadline` is an optional timeout for the whole stream. The caller may
        read slowly, because etcd waits. The snapshot shows this member's local state and is not linearizable.
        """
        with self.translate_errors("read a snapshot"):
            self.channel.get_state()  # This raises if the client is closed.
        metadata = await self.authenticate()
        stream = SnapshotStream(
            self.open_blocking_channel(for_snapshot=True),
            timeout_seconds=None if deadline is None else deadline.total_seconds(),
            metadata=metadata,
        )
        self._snapshots.add(stream)
        try:
            while chunk := await self._read_snapshot_chunk(stream, idle):
                yield chunk
        finally:
            self._snapshots.remove(stream)
            stream.close()

    def open_blocking_channel(self, *, for_snapshot: bool = False) -> grpc.Channel:
        """Open another connection, for a stream that a thread reads. The caller must close it."""
        options = [*self._options, ("SingleThreadedUnaryStream", 1)]
        if for_snapshot:
            # Keepalive pings are left out. The idle timeout detects a dead member, and a stream that waits for a slow
            # store might not read the response to a ping in time.
            options = [*(option for option in self._options if "keepalive" not in option[0]), *SNAPSHOT_CHANNEL_OPTIONS]
        if self._credentials is None:
            return grpc.insecure_channel(self._target, options=options)
        return grpc.secure_channel(self._target, self._credentials, options=options)

    async def _read_snapshot_chunk(self, stream: SnapshotStream, idle: timedelta) -> bytes:
        try:
            async with asyncio.timeout(idle.total_seconds()):
                return await asyncio.to_thread(stream.read_chunk)
        except TimeoutError as error:
            message = (
                f"etcd at {self._endpoint_list}: snapshot stream timed out: "
                f"no data received for {idle.total_seconds():g} s"
            )
            raise DeadlineError(message, code="etcd-snapshot-idle") from error
        except grpc.RpcError as error:
            raise classify_grpc_error(
                error.code().name, error.details() or "", doing="read a snapshot", endpoint=self._endpoint_list
            ) from error

    # --- membership ------------------------------------------------------------------------------------------------

    async def members(self, *, linearizable: bool = False, deadline: timedelta = CALL_TIMEOUT) -> MemberList:
        """Return the member list.

        With `linearizable`, the call succeeds only if the member has quorum (etcd 3.5 and later).
        """
        response = await self._call_unary(
            rpc_pb2.MemberListResponse, "list members", deadline, linearizable=linearizable
        )
        return MemberList(
            # etcd's gRPC proxy answers this call itself, without a header (server/proxy/grpcproxy/cluster.go).
            cluster_id=response.header.cluster_id or (await self.status(deadline=deadline)).cluster_id,
            members=tuple(_convert_member(member) for member in response.members),
        )

    async def add_learner(self, peer_urls: Sequence[str], *, deadline: timedelta = CALL_TIMEOUT) -> Member:
        """Add a non-voting member (a learner).

        Raises:
            ConflictError: With code `etcd-member-exists`, if a member already has these peer URLs.
        """
        doing = f"add a member at {peer_urls}"
        added = await self._call_unary(rpc_pb2.MemberAddResponse, doing, deadline, peerURLs=peer_urls, isLearner=True)
        return _convert_member(added.member)

    async def promote(self, member_id: int, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Promote a learner to a voting member.

        Raises:
            TransientError: With code `etcd-learner-not-ready`, if the learner has not caught up yet.
        """
        await self._call_unary(rpc_pb2.MemberPromoteResponse, f"promote member {member_id:x}", deadline, ID=member_id)

    async def remove(self, member_id: int, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Remove a member from the cluster.

        Raft may drop a membership change that immediately follows another ("possible unapplied conf change"). In tests
        with etcd 3.5.0, that happened in a third of the attempts. etcd then never responds, so the caller must retry
        later.

        Raises:
            NotFoundError: If the member has already been removed.
            DeadlineError: If the request timed out, for example because raft dropped the change.
        """
        await self._call_unary(rpc_pb2.MemberRemoveResponse, f"remove member {member_id:x}", deadline, ID=member_id)

    async def update(self, member_id: int, peer_urls: Sequence[str], *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Change a member's peer URLs in the member list."""
        await self._call_unary(
            rpc_pb2.MemberUpdateResponse, f"update member {member_id:x}", deadline, ID=member_id, peerURLs=peer_urls
        )

    async def move_leader(self, target_id: int, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Transfer raft leadership to `target_id`.

        Raises:
            ConflictError: With code `etcd-not-leader`, if the connected member is not the raft leader.
        """
        await self._call_unary(
            rpc_pb2.MoveLeaderResponse, f"transfer leadership to {target_id:x}", deadline, targetID=target_id
        )

    # --- cluster version -------------------------------------------------------------------------------------------

    async def validate_downgrade(self, target: str, *, deadline: timedelta = CALL_TIMEOUT) -> str:
        """Validate a downgrade to `target` without changing anything, and return the cluster version.

        The cluster must be one minor version above `target`, for example "3.6.0" for the target "3.5". On etcd 3.5 and
        later, this call is also the way to find out the cluster version.

        Raises:
            SpecError: With code `etcd-downgrade-target` if the cluster has any other version, or `etcd-unimplemented`
                before etcd 3.5.
        """
        return await self._request_downgrade(
            rpc_pb2.DowngradeRequest.VALIDATE, target, f"validate a downgrade to {target}", deadline
        )

    async def enable_downgrade(self, target: str, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Allow members of version `target` to join the cluster.

        Never call this on a 3.5 cluster. There the request hangs and the downgrade cannot be canceled.
        """
        await self._request_downgrade(
            rpc_pb2.DowngradeRequest.ENABLE, target, f"enable the downgrade to {target}", deadline
        )

    async def cancel_downgrade(self, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Cancel an enabled downgrade. Raise ConflictError if no downgrade is in progress."""
        await self._request_downgrade(rpc_pb2.DowngradeRequest.CANCEL, "", "cancel the downgrade", deadline)

    async def _request_downgrade(
        self, action: rpc_pb2.DowngradeRequest.DowngradeAction, target: str, doing: str, deadline: timedelta
    ) -> str:
        return (
            await self._call_unary(rpc_pb2.DowngradeResponse, doing, deadline, action=action, version=target)
        ).version

    # --- alarms ----------------------------------------------------------------------------------------------------

    async def alarms(self, *, deadline: timedelta = CALL_TIMEOUT) -> tuple[RaisedAlarm, ...]:
        """Return the active alarms of all members."""
        response = await self._call_unary(
            rpc_pb2.AlarmResponse, "list alarms", deadline, action=rpc_pb2.AlarmRequest.GET
        )
        known = {alarm.value: alarm for alarm in Alarm}
        return tuple(
            RaisedAlarm(member_id=raised.memberID, alarm=known[raised.alarm])
            for raised in response.alarms
            if raised.alarm in known
        )

    async def disarm(self, raised: RaisedAlarm, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Clear one alarm. etcd raises the alarm again if its cause persists."""
        doing = f"disarm {raised.alarm.name}"
        action = rpc_pb2.AlarmRequest.DEACTIVATE
        await self._call_unary(
            rpc_pb2.AlarmResponse, doing, deadline, action=action, memberID=raised.member_id, alarm=raised.alarm.value
        )

    # --- keys ------------------------------------------------------------------------------------------------------

    async def get(
        self, key: bytes, *, serializable: bool = False, deadline: timedelta = CALL_TIMEOUT
    ) -> KeyValue | None:
        """Return a key, or None if it does not exist. The read is linearizable unless `serializable` is set."""
        response = await self._call_unary(
            rpc_pb2.RangeResponse, "read a key", deadline, key=key, serializable=serializable
        )
        return _convert_key_value(response.kvs[0]) if response.kvs else None

    async def read_revision(self, *, deadline: timedelta = CALL_TIMEOUT) -> int:
        """Return a revision that includes every write that any member has acknowledged."""
        return (await self._call_unary(rpc_pb2.RangeResponse, "read a key", deadline, key=b"health")).header.revision

    async def put(self, key: bytes, value: bytes, *, lease_id: int = 0, deadline: timedelta = CALL_TIMEOUT) -> int:
        """Write one key and return the revision of the write."""
        return (
            await self._call_unary(rpc_pb2.PutResponse, "write a key", deadline, key=key, value=value, lease=lease_id)
        ).header.revision

    async def put_many(
        self, pairs: Sequence[tuple[bytes, bytes]], *, lease_id: int = 0, deadline: timedelta = CALL_TIMEOUT
    ) -> int:
        """Write up to 128 distinct keys (etcd's --max-txn-ops) in one transaction and return its revision."""
        puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=k, value=v, lease=lease_id)) for k, v in pairs]
        return (await self._call_unary(rpc_pb2.TxnResponse, "write keys", deadline, success=puts)).header.revision

    async def write_transaction(
        self, puts: Sequence[KeyValue], deletes: Sequence[bytes], *, deadline: timedelta = CALL_TIMEOUT
    ) -> int:
        """Apply puts and deletes in one transaction and return the resulting revision.

        Only the key, value and lease of each put are used. A key must not appear more than once.
        """
        written = [rpc_pb2.PutRequest(key=kv.key, value=kv.value, lease=kv.lease_id) for kv in puts]
        operations = [rpc_pb2.RequestOp(request_put=put) for put in written]
        operations += [rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key)) for key in deletes]
        response = await self._call_unary(
            rpc_pb2.TxnResponse, "commit a transaction", deadline, compare=self._guards, success=operations
        )
        if not response.succeeded:
            raise ConflictError("cannot commit a transaction: a later writer has taken over", code="etcd-writer-fenced")
        return response.header.revision

    def _with_guard(self, key: bytes, value: bytes) -> Self:
        """Return a client on the same channel whose `write_transaction` fails unless `key` has this value."""
        guarded = copy.copy(self)
        guard = rpc_pb2.Compare(result=rpc_pb2.Compare.EQUAL, target=rpc_pb2.Compare.VALUE, key=key, value=value)
        guarded._guards = (guard,)  # noqa: SLF001
        return guarded

    async def delete(self, key: bytes, *, range_end: bytes = b"", deadline: timedelta = CALL_TIMEOUT) -> int:
        """Delete a key, or the range [key, range_end), and return the number of deleted keys."""
        return (
            await self._call_unary(rpc_pb2.DeleteRangeResponse, "delete keys", deadline, key=key, range_end=range_end)
        ).deleted

    async def read_page(  # noqa: PLR0913 - the options of etcd's Range request
        self,
        start: bytes = b"\0",
        *,
        range_end: bytes = b"\0",
        revision: int = 0,
        limit: int = 1000,
        keys_only: bool = False,
        serializable: bool = False,
        deadline: timedelta = timedelta(seconds=30),
    ) -> RangePage:
        """Return up to `limit` keys from the range [start, range_end), which by default covers all keys.

        A `range_end` of one zero byte means the end of the keyspace. With `keys_only`, the returned values are empty.
        A `limit` of 0 means no limit. A `serializable` read needs no quorum, but may be outdated.
        """
        fields = {"key": start, "range_end": range_end, "revision": revision, "limit": limit, "keys_only": keys_only}
        response = await self._call_unary(
            rpc_pb2.RangeResponse, "read a page of keys", deadline, serializable=serializable, **fields
        )
        return RangePage(
            keys=tuple(_convert_key_value(kv) for kv in response.kvs),
            revision=revision or response.header.revision,
            more=response.more,
            count=response.count,
        )

    async def iter_pages(
        self, *, revision: int = 0, limit: int = 1000, keys_only: bool = False
    ) -> AsyncIterator[RangePage]:
        """Yield all keys in pages that are read at the same revision, which is by default the current one."""
        start = b"\0"
        while True:
            page = await self.read_page(start, revision=revision, limit=limit, keys_only=keys_only)
            yield page
            if not page.more:
                return
            start = page.keys[-1].key + b"\0"
            revision = page.revision

    async def count(
        self,
        *,
        key: bytes = b"\0",
        range_end: bytes = b"\0",
        revision: int = 0,
        deadline: timedelta = timedelta(seconds=30),
    ) -> int:
        """Count the keys in [key, range_end) at `revision`. The defaults count all keys at the current revision.

        Raises:
            NotFoundError: If the revision has been compacted.
        """
        fields = {"key": key, "range_end": range_end, "revision": revision, "count_only": True}
        return (await self._call_unary(rpc_pb2.RangeResponse, "count keys", deadline, **fields)).count

    async def compact(
        self, revision: int, *, physical: bool = False, deadline: timedelta = timedelta(seconds=30)
    ) -> None:
        """Discard the key history before `revision`."""
        await self._call_unary(
            rpc_pb2.CompactionResponse, f"compact at {revision}", deadline, revision=revision, physical=physical
        )

    # --- leases ----------------------------------------------------------------------------------------------------

    async def grant(self, ttl_seconds: int, *, lease_id: int = 0, deadline: timedelta = CALL_TIMEOUT) -> int:
        """Grant a lease and return its ID. etcd chooses the ID if `lease_id` is 0."""
        return (
            await self._call_unary(rpc_pb2.LeaseGrantResponse, "grant a lease", deadline, TTL=ttl_seconds, ID=lease_id)
        ).ID

    async def revoke(self, lease_id: int, *, deadline: timedelta = CALL_TIMEOUT) -> None:
        """Revoke a lease, which also deletes the keys attached to it."""
        await self._call_unary(rpc_pb2.LeaseRevokeResponse, f"revoke lease {lease_id:x}", deadline, ID=lease_id)

    async def leases(self, *, deadline: timedelta = CALL_TIMEOUT) -> tuple[int, ...]:
        """Return the IDs of all leases, sorted."""
        response = await self._call_unary(rpc_pb2.LeaseLeasesResponse, "list leases", deadline)
        return tuple(sorted(lease.ID for lease in response.leases))

    async def lease(self, lease_id: int, *, keys: bool = False, deadline: timedelta = CALL_TIMEOUT) -> Lease:
        """Return a lease's remaining and granted TTL. With `keys`, also return the keys attached to it."""
        response = await self._call_unary(
            rpc_pb2.LeaseTimeToLiveResponse, f"read lease {lease_id:x}", deadline, ID=lease_id, keys=keys
        )
        return Lease(
            id=response.ID, ttl_seconds=response.TTL, granted_seconds=response.grantedTTL, keys=tuple(response.keys)
        )

    # --- request helpers -------------------------------------------------------------------------------------------

    @property
    def _endpoint_list(self) -> str:
        return ",".join(self.endpoints)

    async def _call_unary[A: Message](
        self, response_type: type[A], doing: str, deadline: timedelta, **fields: object
    ) -> A:
        """Call the RPC method that returns `response_type`, with `fields` as the fields of the request."""
        metadata = await self.authenticate(deadline=deadline) if self._metadata is None else self._metadata
        try:
            return await self._send(response_type, doing, deadline, fields, metadata)
        except AccessError as error:
            # Tokens expire, and authentication can be enabled at any time. A rejected request has had no effect.
            if self._login is None or error.code not in {"etcd-unauthenticated", "etcd-permission"}:
                raise
        return await self._send(response_type, doing, deadline, fields, await self.authenticate(deadline=deadline))

    async def _send[A: Message](
        self,
        response_type: type[A],
        doing: str,
        deadline: timedelta,
        fields: Mapping[str, object],
        metadata: CallMetadata = (),
    ) -> A:
        path, request = _METHODS_BY_RESPONSE_TYPE[response_type]
        call = self.channel.unary_unary(
            path, request_serializer=request.SerializeToString, response_deserializer=response_type.FromString
        )
        try:
            with self.translate_errors(doing):
                return cast("A", await call(request(**fields), timeout=deadline.total_seconds(), metadata=metadata))
        except AgentError as error:
            is_connection_error = error.code in {"etcd-unavailable", "etcd-tls"}
            if self._diagnose and is_connection_error and (cause := await asyncio.to_thread(self._diagnose)):
                raise cause from error
            raise

    @contextmanager
    def translate_errors(self, doing: str) -> Iterator[None]:
        """Convert gRPC errors to `agents.errors` exceptions. `doing` describes the request, such as "list members"."""
        try:
            with translate_channel_closed(f"etcd at {self._endpoint_list}: could not {doing}"):
                yield
        except grpc.aio.AioRpcError as error:
            raise classify_grpc_error(
                error.code().name, error.details() or "", doing=doing, endpoint=self._endpoint_list
            ) from error


def _convert_member(member: rpc_pb2.Member) -> Member:
    return Member(
        id=member.ID,
        name=member.name,
        peer_urls=tuple(member.peerURLs),
        client_urls=tuple(member.clientURLs),
        is_learner=member.isLearner,
    )


def _convert_key_value(kv: kv_pb2.KeyValue) -> KeyValue:
    return KeyValue(
        key=kv.key,
        value=kv.value,
        create_revision=kv.create_revision,
        mod_revision=kv.mod_revision,
        version=kv.version,
        lease_id=kv.lease,
    )
