"""The interface through which the gRPC server passes peer requests to the local member."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from etcdmanager.peering import messages as m
from etcdmanager.peering._internal.kept import KeepLatestRequest, KeptObjects

#: Callback that receives one progress update of a long-running operation.
ProgressCallback = Callable[[m.OperationProgress], None]


class MemberRpcHandlers(Protocol):
    """The requests that peers can make of this member.

    `caller` is the peer ID from the caller's certificate, or None without TLS.
    """

    async def notify_leadership(
        self, view: m.LeadershipClaim, *, caller: str | None, healthy: Collection[m.PeerInfo]
    ) -> m.LeadershipResponse:
        """Accept or reject a leader."""

    async def info(self) -> m.MemberInfo:
        """Return the basic member information for the GetInfo RPC."""

    async def describe(self) -> m.MemberDescription:
        """Return the full member description for the Describe RPC."""

    async def update_endpoints(self, members: Sequence[m.MemberMapEntry]) -> None:
        """Update the known addresses of the members."""

    async def join(self, request: m.JoinRequest, header: m.RequestHeader, *, caller: str | None) -> None:
        """Perform one phase of joining a cluster."""

    async def reconfigure(self, request: m.ReconfigureRequest, header: m.RequestHeader, *, caller: str | None) -> None:
        """Change the quarantine state, the etcd version or the TLS setting."""

    async def stop_etcd(self, header: m.RequestHeader, *, caller: str | None) -> None:
        """Stop etcd and move its data to the trash."""

    async def do_backup(self, storage: str, info: m.BackupInfo, header: m.RequestHeader, *, caller: str | None) -> str:
        """Take a backup and return its name."""

    async def do_restore(self, storage: str, backup_name: str, header: m.RequestHeader, *, caller: str | None) -> None:
        """Copy the keys of a backup into the running etcd."""

    async def take_backup(
        self, request: m.TakeBackupRequest, header: m.RequestHeader, *, caller: str | None, report: ProgressCallback
    ) -> m.TakenBackup:
        """Take a backup and report its progress."""

    async def describe_replaced(self, cluster_token: str) -> m.LogEnd:
        """Return the end of the raft log of the data that a restore replaced."""

    async def defragment(self, header: m.RequestHeader, *, caller: str | None) -> None:
        """Defragment the local etcd's database."""

    async def prepare_restore(
        self, request: m.PrepareRestoreRequest, header: m.RequestHeader, *, caller: str | None, report: ProgressCallback
    ) -> m.PreparedRestore:
        """Restore a backup into a directory next to the live data."""

    def look_now(self) -> None:
        """Start a reconcile pass now if this manager is the leader."""

    async def commit_restore(self, cluster_token: str, header: m.RequestHeader, *, caller: str | None) -> str:
        """Switch to the restored data, and return the token of the old cluster, whose data moved to the trash."""

    async def _commit_restore_in_quarantine(
        self, cluster_token: str, header: m.RequestHeader, *, caller: str | None
    ) -> str:
        """Switch like `commit_restore`, but keep clients away from the restored data."""

    async def _keep_latest(
        self, request: KeepLatestRequest, header: m.RequestHeader, *, caller: str | None
    ) -> KeptObjects:
        """Write the latest state of the objects that record the outside world into the restored data."""

    async def abort_restore(self, cluster_token: str, header: m.RequestHeader, *, caller: str | None) -> None:
        """Discard the data that was prepared for a restore."""
