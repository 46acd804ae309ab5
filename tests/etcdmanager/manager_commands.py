"""Run etcd-manager's commands with the configuration of a running manager."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from pathlib import Path

from tests.support.etcd_binaries import CACHE
from tests.support.forks import run_process
from tests.support.managers import CLUSTER, ManagerGroup


def write_manager_config(group: ManagerGroup, name: str, metrics_port: int) -> Path:
    """Write a manager's configuration as nodeup would."""
    address = group.address(name)
    flags = {
        "cluster-name": CLUSTER,
        "backup-store": group.store_url,
        "data-dir": f"{group.directory}/data/{name}",
        "id": name,
        "address": address,
        "pki-dir": f"{group.directory}/pki-{name}",
        "client-urls": f"https://__address__:{group.client_port}",
        "peer-urls": f"https://__address__:{group.peer_port}",
        "quarantine-client-urls": f"https://__address__:{group.quarantine_port}",
        "etcd-manager-metrics-port": metrics_port,
        "binaries": [str(CACHE)],
        "status-file": f"{group.directory}/{name}.status.json",
    }
    path = group.directory / f"{name}.yaml"
    path.write_text(json.dumps({"apiVersion": "node-agents/v1", "kind": "EtcdManagerConfig", "flags": flags}))
    return path


async def run_etcd_manager(group: ManagerGroup, *words: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "etcdmanager.cli", *words]
    if words[0] != "certs":
        argv += ["--backup-store", group.store_url]
    return await asyncio.to_thread(run_process, argv)
