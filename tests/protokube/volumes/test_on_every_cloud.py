"""End-to-end test from each cloud's fake API to a published volume, with the configuration that nodeup writes.

A loop device stands in for the disk. test_on_a_cloud.py covers the failure cases, on AWS.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
import yaml

from agents.clouds.select import create_volumes_client
from tests.protokube.sandbox import Sandbox
from tests.protokube.volumes.file_systems import format_with_files
from tests.protokube.volumes.mount_names import UPSTREAM_MOUNT_NAMES
from tests.support.clouds import CLOUDS, Cloud
from tests.support.disks import fill_with_noise

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(
        os.geteuid() != 0
        or not Path("/dev/loop-control").exists()
        or shutil.which("mkfs.ext4", path="/usr/sbin:/sbin") is None,
        reason="needs root, loop devices and e2fsprogs",
    ),
]


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    # udev creates its links in this directory, which does not exist in a container.
    links = Path("/dev/disk")
    is_new = not links.exists()
    links.mkdir(exist_ok=True)
    with Sandbox(tmp_path) as made:
        made("mount", "-t", "tmpfs", "tmpfs", links)
        yield made
    if is_new:
        links.rmdir()


def write_cloud_config(sandbox: Sandbox, cloud: Cloud, instance: str) -> Path:
    """Write protokube's configuration, with the cloud API's endpoint and credentials in `env`."""
    query = cloud.query()
    find = {
        "cloud": cloud.cloud,
        "tags": list(query.tags),
        "nameTag": query.name_tag,
        "memberPrefix": query.member_prefix,
    }
    path = sandbox.write_config(find, memberName="")
    document = yaml.safe_load(path.read_text())
    path.write_text(yaml.safe_dump(document | {"env": dict(cloud.environment(instance))}))
    return path


def link_device(sandbox: Sandbox, device: str, link: str) -> None:
    """Create a symlink to the device, as udev does for a cloud disk."""
    sandbox("mkdir", "-p", Path(link).parent)
    sandbox("ln", "-s", device, link)


@pytest.mark.parametrize("name", [name for name in CLOUDS if name != "aws"])
def test_new_encrypted_volume_is_attached_formatted_and_made_available_to_etcd_on_every_cloud(
    sandbox: Sandbox, name: str
) -> None:
    with CLOUDS[name]() as cloud:
        volume = cloud.volume("a")
        instance = cloud.instance(cloud.zones[0])
        config = write_cloud_config(sandbox, cloud, instance)

        waiting = sandbox.reconcile_until_settled(config)
        assert waiting is not None
        assert (waiting["phase"], waiting["code"]) == ("attached", "no-device")
        assert cloud.owners() == {volume: instance}

        listing = create_volumes_client(name, cloud.environment(instance)).find(
            cloud.query(), timeout=timedelta(minutes=2)
        )
        device = sandbox.create_device()
        # A new volume that the cloud encrypts, such as a Cinder volume with LUKS, reads as random bytes.
        fill_with_noise(device)
        link_device(sandbox, device, listing.volumes[0].paths[0])

        result = sandbox.reconcile_until_settled(config)
        assert result is not None
        assert (result["phase"], result["error"]) == ("published", "")
        assert (sandbox.read_publication()["member"], sandbox.read_publication()["device"]) == (
            cloud.member_of(volume),
            device,
        )


def check_takeover(sandbox: Sandbox, config: Path) -> subprocess.CompletedProcess[str]:
    argv = [*sandbox.command_prefix, sys.executable, "-m", "protokube.cli", "check-takeover", f"--config={config}"]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).resolve().parents[3])}
    return subprocess.run(argv, env=environment, capture_output=True, text=True, check=False, timeout=120)


@pytest.mark.parametrize("name", [name for name in CLOUDS if name != "aws"])
def test_volume_mounted_by_upstream_is_checked_and_adopted_on_every_cloud(
    sandbox: Sandbox, tmp_path: Path, name: str
) -> None:
    with CLOUDS[name]() as cloud:
        volume = cloud.volume("a")
        instance = cloud.instance(cloud.zones[0])
        config = write_cloud_config(sandbox, cloud, instance)
        client = create_volumes_client(name, cloud.environment(instance))
        timeout = timedelta(minutes=2)
        client.attach(client.find(cloud.query(), timeout=timeout).volumes[0], timeout=timeout)
        device = sandbox.create_device()
        mount_point = f"/mnt/{UPSTREAM_MOUNT_NAMES[name]}"
        format_with_files(device, ("state", b"x"), directory=tmp_path)
        sandbox("mkdir", mount_point)
        sandbox("mount", device, mount_point)

        without_link = check_takeover(sandbox, config)
        link_device(sandbox, device, client.find(cloud.query(), timeout=timeout).volumes[0].paths[0])
        with_link = check_takeover(sandbox, config)
        assert sandbox("ls", "-A", mount_point).split() == ["lost+found", "state"]
        sandbox.reconcile_until_settled(config)

        publication = sandbox.read_publication()
        assert (publication["mountPoint"], publication["member"]) == (mount_point, cloud.member_of(volume))
        assert sandbox("findmnt", "-rno", "TARGET", device).split() == [mount_point]
        assert without_link.returncode == 2, without_link.stderr
        assert "to appear as a block device" in without_link.stdout
        assert with_link.returncode == 0, with_link.stdout + with_link.stderr
