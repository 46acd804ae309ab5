"""Test peer discovery: protokube queries a local EC2 API and writes the peers file that each manager reads."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

import pytest

from agents.clock import SystemClock
from agents.clouds.select import create_volumes_client
from agents.clouds.volume import CloudVolume, VolumeQuery
from agents.host.rooted import RootedHost
from etcdmanager.config.spec import ManagerConfig, SeedPeer
from etcdmanager.peering.discovery import StaticDiscovery
from etcdmanager.peering.messages import PeerInfo
from etcdmanager.run import Manager
from protokube.loop import build_peer_controllers, build_volume_controllers
from protokube.peers import peers_file_path
from protokube.spec import DesiredVolume, ProtokubeConfig, VolumeLookupMethod, VolumeSelector
from tests.fakes.host import FakeHost
from tests.support.ec2 import CREDENTIALS, Ec2Region, ec2_region
from tests.support.managers import manager_group


def write_peers_file(region: Ec2Region, instance: str, root: Path) -> Path:
    """Write a node's peers file as protokube does, and return its path."""
    query = VolumeQuery(tags=region.tags(), name_tag="k8s.io/etcd/main", member_prefix="etcd-")
    desired = DesiredVolume(
        cluster_name=region.cluster,
        etcd_cluster="main",
        find=VolumeSelector(by=VolumeLookupMethod.CLOUD, value="aws", query=query),
    )
    config = ProtokubeConfig(cluster_name=region.cluster, volumes=(desired,))
    host = RootedHost(root)
    clock = SystemClock()
    (controller,) = build_peer_controllers(
        build_volume_controllers(config, host, clock, region.environment(instance)), host, clock
    )
    assert controller.reconcile()
    return root / peers_file_path("main").lstrip("/")


@pytest.mark.etcd
def test_managers_discover_each_other_from_cloud_volumes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with ec2_region() as region, manager_group(tmp_path, 3) as group:
        instances = {name: region.instance(address=group.address(name)) for name in group.names}
        for name, instance in instances.items():
            volume = CloudVolume(id=region.volume(name.removeprefix("etcd-")))
            create_volumes_client("aws", region.environment(instance)).attach(volume, timeout=timedelta(minutes=2))
        for name, instance in instances.items():
            root = tmp_path / f"node-{name}"
            root.mkdir()
            group.peers_files[name] = write_peers_file(region, instance, root)

        group.start_all()

        asyncio.run(group.until_healthy(within=60))


@pytest.mark.parametrize("seeds", [(SeedPeer(id="etcd-b", endpoints=("10.0.0.5:3996",)),), ()])
def test_peers_given_by_flags_disable_peers_file_discovery(seeds: tuple[SeedPeer, ...]) -> None:
    config = ManagerConfig(
        cluster_name="etcd", backup_store="memfs://x", seeds=seeds, peers_file=peers_file_path("main")
    )
    discoveries = Manager(config, FakeHost())._create_discoveries(PeerInfo(id="etcd-a", endpoints=("10.0.0.4:3996",)))
    assert [isinstance(discovery, StaticDiscovery) for discovery in discoveries] == [bool(seeds)]
