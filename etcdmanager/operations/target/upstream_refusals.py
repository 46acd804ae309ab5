"""Errors for commands that need this project's manager, on a cluster that upstream etcd-manager leads."""

from __future__ import annotations

from datetime import UTC, datetime

from agents.errors import NotFoundError, RefusedError
from agents.values.durations import format_age
from agents.values.timestamps import format_timestamp
from etcdmanager.daemon.status.read import UpstreamCluster
from etcdmanager.daemon.status.upstream import IF_STILL_MIGRATED, find_upstream_cluster
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.recorder import require_managed_store

_SUGGESTED_BACKUPS = 4


def require_native_leader(target: Target, *, ignored: str, instead: str, works_with_recorder: bool = False) -> None:
    """Raise RefusedError if upstream etcd-manager leads the cluster, or if the store is a recorder's.

    Call this before writing a request. Upstream would ignore it, and a later migration would bring it to life.
    `ignored` names the kind of request, and `instead` is what the operator can do without migrating.
    """
    if not works_with_recorder:
        require_managed_store(target.store)
    upstream = find_upstream_cluster(target.store, target.etcd)
    if upstream is not None:
        raise build_upstream_refusal(target, upstream, ignored=ignored, instead=instead)


def build_upstream_refusal(target: Target, upstream: UpstreamCluster, *, ignored: str, instead: str) -> RefusedError:
    """Return the error that `require_native_leader` raises."""
    age = format_age(upstream.backups.age(datetime.now(UTC)))
    return RefusedError(
        f"refused, nothing was changed: upstream etcd-manager runs etcd {target.etcd} (its last backup is {age} "
        f"old), and ignores {ignored}",
        code="upstream-leads",
        hint=f"{instead}; or migrate the control plane first (with kops: see `nodeup preflight`); {IF_STILL_MIGRATED}",
    )


def build_unknown_deletion_error(upstream: UpstreamCluster) -> NotFoundError:
    """Return the error for `undelete` without --at, which needs deltas to find a deletion."""
    times = ", ".join(
        format_timestamp(backup.taken_at) for backup in upstream.backups.listed[::-1][:_SUGGESTED_BACKUPS]
    )
    return NotFoundError(
        "cannot find out what was deleted or when: upstream etcd-manager records no changes, and only takes a full "
        f"backup every {format_age(upstream.backups.interval)}; changes made after a backup cannot be recovered",
        code="deletion-not-found",
        hint=(
            "name the objects, and use --at TIME instead of --since, with the time of the last backup before the "
            f"deletion (the newest are {times}); to see what changed since then: etcd-manager diff --since TIME --live"
        ),
    )
