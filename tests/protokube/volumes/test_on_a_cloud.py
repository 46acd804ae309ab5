"""End-to-end tests from a fake EC2 API to a published volume. A loop device stands in for the attached disk."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest
import yaml

from agents.clouds.volume import CloudVolume
from agents.host.local import LocalHost
from protokube.peers import peers_file_path
from protokube.volumes.devices import BlockDevices
from tests.protokube.sandbox import Sandbox, run_checked
from tests.support.closed_port import closed_port_url
from tests.support.disks import fill_with_noise
from tests.support.ec2 import CREDENTIALS, Ec2Region, ec2_region

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(
        os.geteuid() != 0
        or not Path("/dev/loop-control").exists()
        or shutil.which("mkfs.ext4", path="/usr/sbin:/sbin") is None,
        reason="needs root, loop devices and e2fsprogs",
    ),
]

MOUNT_POINT = "/mnt/master-main"
ROOT = Path(__file__).resolve().parents[3]
PROTOKUBE = ("env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "protokube.cli")


@pytest.fixture
def region(monkeypatch: pytest.MonkeyPatch) -> Iterator[Ec2Region]:
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with ec2_region() as made:
        yield made


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    with Sandbox(tmp_path) as made:
        yield made


class Ec2Node:
    """An EC2 instance with a protokube configuration like the one that nodeup writes."""

    def __init__(self, sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sandbox = sandbox
        self.instance = region.instance()
        for name, value in region.environment(self.instance).items():
            monkeypatch.setenv(name, value)
        self.store = sandbox.directory / "backups"
        self.store.mkdir(exist_ok=True)
        find = {"cloud": "aws", "tags": list(region.tags()), "nameTag": "k8s.io/etcd/main", "memberPrefix": "etcd-"}
        self.config = sandbox.write_config(find, memberName="", backupStore=f"file://{self.store}")

    def settle(self) -> dict[str, object]:
        result = self.sandbox.reconcile_until_settled(self.config)
        assert result is not None
        assert result["error"] == ""
        return result


def test_new_cloud_volume_is_attached_formatted_and_made_available_to_etcd_manager(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = region.volume("a")
    node = Ec2Node(sandbox, region, monkeypatch)

    waiting = node.settle()
    assert (waiting["phase"], waiting["code"]) == ("attached", "no-device")
    assert region.owners() == {volume: node.instance}

    device = sandbox.create_device()
    sandbox.plug_in(device, volume.replace("-", ""))

    assert node.settle()["phase"] == "published"
    assert (sandbox.read_publication()["member"], sandbox.read_publication()["device"]) == ("etcd-a", device)
    assert sandbox.read_marker(MOUNT_POINT)["memberName"] == "etcd-a"
    assert region.asked.count("AttachVolume") == 1
    assert "DetachVolume" not in region.asked


def test_volume_stays_available_to_etcd_manager_if_cloud_api_is_unreachable(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = region.volume("a")
    node = Ec2Node(sandbox, region, monkeypatch)
    sandbox.plug_in(sandbox.create_device(), volume.replace("-", ""))
    node.settle()
    published = sandbox.read_publication()

    with closed_port_url() as url:
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", url)
        again = node.settle()

    assert again["phase"] == "published"
    assert again["operations"] == [f"resize2fs {published['device']}", "systemctl start"]
    assert sandbox.read_publication() == published


def test_blank_volume_is_formatted_although_the_cluster_had_data(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = region.volume("a")
    node = Ec2Node(sandbox, region, monkeypatch)
    (node.store / "control").mkdir()
    (node.store / "control/etcd-cluster-created").write_text("{}")
    device = sandbox.create_device()
    sandbox.plug_in(device, volume.replace("-", ""))
    assert node.settle()["phase"] == "published"


def test_deleted_volume_of_a_running_node_is_replaced_by_a_new_one(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = region.volume("a")
    node = Ec2Node(sandbox, region, monkeypatch)
    device = sandbox.create_device("old")
    node.settle()
    sandbox.plug_in(device, old.replace("-", ""))
    assert node.settle()["phase"] == "published"
    # This process stands in for etcd, which keeps the mount busy.
    user = subprocess.Popen(
        [*sandbox.command_prefix, "sh", "-c", f"cd {MOUNT_POINT}; echo ready; exec sleep 600"], stdout=subprocess.PIPE
    )
    try:
        assert user.stdout is not None
        user.stdout.readline()
        region.client.detach_volume(VolumeId=old, InstanceId=node.instance, Force=True)
        region.client.delete_volume(VolumeId=old)
        # The kernel sets the size of a removed disk to zero, and all I/O fails.
        sandbox.create_image("old", "0")
        run_checked("losetup", "--set-capacity", device)

        result = node.settle()
    finally:
        user.kill()
        user.communicate()
    assert result["code"] == "no-free-volume"
    assert cast("list[str]", result["operations"])[:3] == ["systemctl stop", "systemctl kill", "umount --lazy"]
    assert sandbox("ls", "/run/node-agents/volumes") == ""

    new = region.volume("a")
    device = sandbox.create_device("new")
    fill_with_noise(device)
    assert node.settle()["reason"] == f"attached volume {new} of etcd main to appear as a block device"
    sandbox.plug_in(device, new.replace("-", ""))

    assert node.settle()["phase"] == "published"
    assert (sandbox.read_publication()["member"], sandbox.read_publication()["device"]) == ("etcd-a", device)


def test_volume_that_is_mounted_elsewhere_with_other_files_is_used(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = region.volume("a")
    node = Ec2Node(sandbox, region, monkeypatch)
    device = sandbox.create_device()
    run_checked("mkfs.ext4", "-q", device)
    sandbox("sh", "-ec", f"mkdir /mnt/other; mount {device} /mnt/other; echo kept > /mnt/other/notes")
    sandbox.plug_in(device, volume.replace("-", ""))

    assert node.settle()["phase"] == "published"
    assert sandbox("cat", f"{MOUNT_POINT}/notes") == "kept"


def test_volume_is_refused_if_its_identity_file_and_cloud_tag_disagree_on_member_name(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = region.volume("b")
    node = Ec2Node(sandbox, region, monkeypatch)
    tree = sandbox.directory / "tree"
    tree.mkdir()
    marker = {
        "formatVersion": 1,
        "clusterName": "demo.example.com",
        "etcdCluster": "main",
        "memberName": "etcd-a",
        "volumeId": "",
        "createdAt": "2026-01-01T00:00:00Z",
    }
    (tree / ".etcd-volume.json").write_text(json.dumps(marker))
    device = sandbox.create_device()
    run_checked("mkfs.ext4", "-q", "-F", "-d", tree, device)
    sandbox.plug_in(device, volume.replace("-", ""))
    assert node.settle()["code"] == "foreign-volume"


def test_disk_with_wrong_serial_number_is_not_used(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    region.volume("a")
    node = Ec2Node(sandbox, region, monkeypatch)
    sandbox.plug_in(sandbox.create_device(), "vol0000000000000000")
    assert node.settle()["code"] == "no-device"


class NvmeHost(LocalHost):
    """The local host, with loop devices that report the NVMe serial number of another volume."""

    def read(self, path: str) -> bytes:
        return (
            b"vol0000000000000000\n"
            if path.startswith("/sys/dev/block/7:") and path.endswith("/device/serial")
            else super().read(path)
        )


def test_disk_without_serial_number_is_found_by_requested_device_path(sandbox: Sandbox) -> None:
    device = sandbox.create_device()
    place = sandbox.directory / "xvdu"
    place.symlink_to(device)
    volume = CloudVolume(id="vol-1", serials=("vol-1",), paths=(str(place),))
    assert [found.path for found in BlockDevices(LocalHost()).find_by_cloud_volume(volume)] == [device]
    assert BlockDevices(NvmeHost()).find_by_cloud_volume(volume) == (), "the disk belongs to another volume"


def test_events_volume_is_attached_after_main_volume(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volumes = {name: region.volume("a", etcd=name) for name in ("main", "events")}
    node = Ec2Node(sandbox, region, monkeypatch)
    document = yaml.safe_load(node.config.read_text())
    (main,) = document["volumes"]
    find = main["find"] | {"tags": list(region.tags("events")), "nameTag": "k8s.io/etcd/events"}
    document["volumes"] = [main | {"etcdCluster": "events", "find": find}, main]
    node.config.write_text(yaml.safe_dump(document))

    assert node.settle()["code"] == "volume-of-main-first"
    assert region.owners() == {volumes["main"]: node.instance}


def test_second_instance_waits_and_reports_volume_owner(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = region.volume("a")
    first = Ec2Node(sandbox, region, monkeypatch)
    first.settle()
    second = Ec2Node(sandbox, region, monkeypatch)

    result = second.settle()

    assert result["code"] == "no-free-volume"
    assert first.instance in cast("str", result["reason"])
    assert region.owners() == {volume: first.instance}


@pytest.mark.parametrize(
    ("error", "code"),
    [("VolumeInUse", "volume-attaching"), ("RequestLimitExceeded", "volume-attaching"), ("", "volume-attaching")],
)
def test_failed_or_hanging_attach_never_attaches_second_volume(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch, error: str, code: str
) -> None:
    for member in "ab":
        region.volume(member)
    node = Ec2Node(sandbox, region, monkeypatch)
    region.errors["AttachVolume"] = [error] * 2 if error else []
    region.hangs = not error

    result = node.settle()

    assert result["code"] == code
    assert error in cast("str", result["reason"])
    assert len(region.owners()) == (0 if error else 1)


def test_volumes_command_shows_cloud_and_kernel_state(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = region.volume("a")
    elsewhere = region.volume("b", zone="eu-west-1b")
    node = Ec2Node(sandbox, region, monkeypatch)
    node.settle()
    device = sandbox.create_device()
    sandbox.plug_in(device, volume.replace("-", ""))

    output = json.loads(sandbox(*PROTOKUBE, "volumes", "--json", "--config", node.config))

    assert [(row["device"], row["phase"], row["member"]) for row in output["items"]] == [(device, "located", "etcd-a")]
    assert {row["volume"]: (row["member"], row["cloud says"], row["kernel shows"]) for row in output["cloud"]} == {
        volume: ("etcd-a", "attached here", device),
        elsewhere: ("etcd-b", "free", None),
    }


def test_missing_ec2_permission_is_reported_by_doctor(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Ec2Node(sandbox, region, monkeypatch)
    region.errors["DescribeVolumes"] = ["UnauthorizedOperation"] * 9
    assert node.settle()["code"] == "cloud-access"
    assert "ec2:DescribeVolumes" in sandbox(*PROTOKUBE, "doctor", "--config", node.config, check=False)


def test_daemon_writes_peers_file_with_other_members(
    sandbox: Sandbox, region: Ec2Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = region.instance("eu-west-1b", address="10.9.0.2")
    region.client.attach_volume(VolumeId=region.volume("b", zone="eu-west-1b"), InstanceId=other, Device="/dev/xvdu")
    node = Ec2Node(sandbox, region, monkeypatch)
    daemon = subprocess.Popen(
        [*sandbox.command_prefix, *PROTOKUBE, "run", "--config", node.config], stderr=subprocess.DEVNULL
    )
    try:
        sandbox("sh", "-c", f"until test -e {peers_file_path('main')}; do sleep 0.1; done")
    finally:
        daemon.terminate()
        assert daemon.wait(timeout=60) == 0
    assert json.loads(sandbox("cat", peers_file_path("main")))["peers"] == [
        {"member": "etcd-b", "addresses": ["10.9.0.2"]}
    ]
