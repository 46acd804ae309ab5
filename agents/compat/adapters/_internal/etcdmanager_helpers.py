"""Released helpers of etcd-manager that the product no longer uses."""

from __future__ import annotations

import argparse

from agents.diagnostics.diagnosis import Observed
from etcdmanager.commands.common.target import parse_selection
from etcdmanager.config.spec import ClusterSpec, ManagerConfig
from etcdmanager.daemon.leader.rules.quarantine import select_members_to_release
from etcdmanager.daemon.leader.state.view import ObservedPeer
from etcdmanager.etcd.metrics_parser import COMMIT, FSYNC, parse_histograms
from etcdmanager.operations.doctor.view import DiskLatency, DoctorView
from etcdmanager.operations.target.node_target import require_local_cluster
from etcdmanager.operations.target.store_urls import infer_kops_cluster
from etcdmanager.stored.backups.restoring._internal.space_estimate import estimate_restore_bytes

#: The total of `need_restore_reserve`, as a multiple of the live database's size.
RESTORE_SPACE_FACTOR = 2.5
#: Round-trip time between members. Its quantiles are computed over all peers together.
ROUND_TRIP = "etcd_network_peer_round_trip_time_seconds"


def require_config_matches_options(arguments: argparse.Namespace, etcd: str, config: ManagerConfig) -> None:
    """Raise RefusedError if the options select a cluster other than this manager's. The environment is ignored."""
    require_local_cluster(
        parse_selection(arguments),
        etcd,
        config.backup_store,
        infer_kops_cluster(config.backup_store, config.dns_suffix),
        {},
    )


def select_next_to_release(peers: tuple[ObservedPeer, ...], *, voters: int, patient: bool = True) -> str | None:
    """Return the ID of the next member to release from quarantine, or None if none can be released."""
    return next(iter(select_members_to_release(peers, voters=voters, patient=patient)), None)


def parse_disk_latency(exposition: str) -> DiskLatency:
    """Extract the p99 fsync and commit latencies since etcd started from its metrics text."""
    by_name = parse_histograms(exposition, FSYNC, COMMIT)
    return DiskLatency(fsync_p99=by_name[FSYNC].quantile(0.99), commit_p99=by_name[COMMIT].quantile(0.99))


def derive_live_spec(view: DoctorView) -> Observed[ClusterSpec]:
    """Return the cluster spec derived from the running cluster."""
    return view.live_spec


def compute_restore_space(db_size_bytes: int, *, can_free_blocks: bool = True) -> int:
    """Return the free bytes that restoring a database of this size needs. No I/O."""
    return estimate_restore_bytes(db_size_bytes, can_free_blocks=can_free_blocks).total_bytes
