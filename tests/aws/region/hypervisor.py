"""Runs a booted machine for each EC2 instance, and a loop device for each attached EBS volume.

Disks look as they do on Nitro instances: an NVMe device whose serial number is the volume ID without its dash.
Unwritten blocks of encrypted volumes read as random bytes. Source: "Amazon EBS volumes and NVMe" and "Initialize Amazon
EBS volumes" in the EBS User Guide.
"""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from tests.aws.region.account import Account
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import HARDWARE_SCRIPT, Machine
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import HarnessError
from tests.machines.harness.volume import Volume

#: Delay between AttachVolume and the disk appearing, and between power-off and the volumes becoming available.
ATTACH_SECONDS = 2
DETACH_SECONDS = 10
#: Time allowed for a clean shutdown before the instance is powered off.
SHUTDOWN_SECONDS = 60

_CA_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
#: cloud-init uses its EC2 data source only if the hypervisor's UUID starts with "ec2".
_HYPERVISOR = """\
mount -o remount,rw /sys
mkdir -p /sys/hypervisor
echo ec2e1916-9099-7caf-fd21-012345abcdef > /sys/hypervisor/uuid
mount -o remount,ro /sys
"""
#: systemd mounts this only outside containers. Each mount is a new, empty file system.
_BPF = """\
mount -o remount,rw /sys
mkdir -p /sys/fs/bpf
mount -o remount,ro /sys
mount -t bpf bpf /sys/fs/bpf
"""
#: The network namespace outlives a reboot. It would keep the network plugin's devices, and forward node ports with
#: kube-proxy's old rules.
_RESET_NETWORK = """\
for link in $(ip -brief link | cut -d ' ' -f 1 | cut -d @ -f 1 | grep -vx -e lo -e eth0); do ip link del $link; done
if [ -x /usr/sbin/iptables ]; then
  for table in nat filter mangle; do /usr/sbin/iptables -t $table -F && /usr/sbin/iptables -t $table -X; done
fi
"""
#: A container has no udev and a read-only /sys, so a directory with the NVMe attributes is mounted over the loop
#: device's own. Upstream's etcd-manager finds the disk by the link that udev would create.
_NVME_DISK = """\
sysfs=/run/hardware/{name}
mkdir -p $sysfs/device $sysfs/holders
for attribute in dev size ro; do cat /sys/dev/block/{major}:{minor}/$attribute > $sysfs/$attribute; done
echo {serial} > $sysfs/device/serial
mknod -m 660 /dev/{name} b {major} {minor}
mount --bind $sysfs /sys/dev/block/{major}:{minor}/
mkdir -p /dev/disk/by-id
ln -sfn ../../{name} /dev/disk/by-id/nvme-Amazon_Elastic_Block_Store_{serial}
"""
_UNPLUG = """\
umount /sys/dev/block/$(stat -c %Hr:%Lr /dev/{name})/
find /dev/disk/by-id -lname ../../{name} -delete
rm -r /dev/{name} /run/hardware/{name}
"""


class Hypervisor:
    """Starts one thread per instance, which follows the instance's state in the API.

    The region calls `reconcile` in a loop.
    """

    def __init__(self, account: Account, bed: Bed, ca_pem: bytes) -> None:
        self._account = account
        self._bed = bed
        self._ca_pem = ca_pem
        self._threads: dict[str, threading.Thread] = {}
        self._disks: dict[str, Volume] = {}
        #: The name under /dev that each volume had on its last machine.
        self._device_names: dict[str, str] = {}
        self._closing = threading.Event()
        self._powerless: set[str] = set()
        #: The machines that are on, by instance ID.
        self.machines: dict[str, Machine] = {}

    def reconcile(self) -> None:
        for instance in self._account.instances():
            if instance.id not in self._threads:
                thread = self._threads[instance.id] = threading.Thread(
                    target=self._run, args=(instance,), name=instance.id, daemon=True
                )
                thread.start()
        with self._account.lock:
            for instance in self._account.ec2.all_instances():
                if instance.state == "terminated" and instance.id not in self._threads:  # It never booted.
                    self._account.release_volumes(instance)
            deleted = [volume_id for volume_id in list(self._disks) if volume_id not in self._account.ec2.volumes]
        for volume_id in deleted:
            self._disks.pop(volume_id).close()

    def cut_power(self, instance_id: str) -> None:
        """Simulate a hardware failure: the machine stops at once, and EC2 still reports the instance as running."""
        self._powerless.add(instance_id)
        self.machines[instance_id].power_cut()

    def restore_power(self, instance_id: str) -> None:
        """Boot a machine again after `cut_power`."""
        self.machines[instance_id].start()
        self._powerless.discard(instance_id)

    def close(self) -> None:
        self._closing.set()
        for thread in self._threads.values():
            thread.join()

    def _run(self, instance: Any) -> None:
        machine = self._bed.machine(instance.id, int(instance.private_ip.rpartition(".")[2]))
        launched_with = self._list_attachments(instance, "attaching")
        scripts = [
            self._disk_script(attachment.volume, number) for number, attachment in enumerate(launched_with, start=1)
        ]
        self._install_image(machine, _HYPERVISOR + _BPF + _RESET_NETWORK + "".join(scripts))
        machine.start()
        for attachment in launched_with:
            attachment.status = "attached"
        self.machines[instance.id] = machine
        disks = len(launched_with)
        while instance.state == "running" and not self._closing.wait(0.2):
            for attachment in self._list_attachments(instance, "attaching"):
                disks += 1
                self._hot_plug(machine, attachment, disks)
            for attachment in self._list_attachments(instance, "detaching"):
                self._unplug(machine, attachment)
            if instance.id in self._account.reboots:
                machine.reboot(within=2 * SHUTDOWN_SECONDS)
                self._account.reboots.discard(instance.id)
        if self._closing.is_set():
            machine.power_cut()  # Stop the machine before the APIs that it uses shut down.
        else:
            self._terminate(instance, machine)

    def _terminate(self, instance: Any, machine: Machine) -> None:
        del self.machines[instance.id]
        try:
            machine.send_power_button(SHUTDOWN_SECONDS)
        except HarnessError:
            machine.power_cut()
        machine.close()
        self._closing.wait(DETACH_SECONDS)
        self._account.release_volumes(instance)

    def _install_image(self, machine: Machine, hardware: str) -> None:
        """Write what an AMI and the VPC's DHCP server provide.

        Nothing here is specific to the cluster or the instance.
        """
        machine.put(HARDWARE_SCRIPT, hardware)
        machine.put("/etc/hosts", "127.0.0.1 localhost\n")
        machine.put("/etc/resolv.conf", f"nameserver {GATEWAY}\n")
        machine.put(_CA_BUNDLE, (self._bed.tree / _CA_BUNDLE.lstrip("/")).read_bytes() + self._ca_pem)
        machine.put("/etc/cloud/cloud.cfg.d/99-zz-ec2.cfg", "datasource_list: [Ec2, None]\n")
        # The address is configured from outside. cloud-init would wait a minute for DHCP if dhclient were executable.
        machine.put("/usr/sbin/dhclient", "")

    def _list_attachments(self, instance: Any, status: str) -> list[Any]:
        with self._account.lock:
            attachments = [volume.attachment for volume in self._account.ec2.volumes.values() if volume.attachment]
        return [
            attachment for attachment in attachments if attachment.instance is instance and attachment.status == status
        ]

    def _hot_plug(self, machine: Machine, attachment: Any, number: int) -> None:
        """Report the volume as attached first and show the disk afterwards: clients must cope with that order."""
        script = self._disk_script(attachment.volume, number)
        attachment.status = "attached"
        time.sleep(ATTACH_SECONDS)
        if machine.name not in self._powerless:
            _change_hardware(machine, script)

    def _unplug(self, machine: Machine, attachment: Any) -> None:
        """Remove a disk, unless it is mounted. The volume remains in the state "detaching" until then."""
        name = self._device_names[attachment.volume.id]
        if machine.name not in self._powerless and not machine.run(f"findmnt /dev/{name}", check=False).stdout:
            _change_hardware(machine, _UNPLUG.format(name=name))
            self._account.finish_detaching(attachment)

    def _disk_script(self, volume: Any, number: int) -> str:
        """Return the shell commands that make a volume appear as /dev/nvme<number>n1.

        Its disk is created on first use.
        """
        if volume.id not in self._disks:
            disk = self._bed.volume(volume.id, f"{volume.size}G")
            if volume.encrypted:
                _fill_with_random_bytes(disk.image)
            self._disks[volume.id] = disk
        device = os.stat(self._disks[volume.id].loop).st_rdev
        name = self._device_names[volume.id] = f"nvme{number}n1"
        return _NVME_DISK.format(
            name=name, major=os.major(device), minor=os.minor(device), serial=volume.id.replace("-", "")
        )


def _change_hardware(machine: Machine, script: str) -> None:
    """Run a script now and at every later boot."""
    machine.run(f"set -e\ncat >> {HARDWARE_SCRIPT} <<'EOF'\n{script}EOF\n{script}")


def _fill_with_random_bytes(image: Path) -> None:
    # An AES key stream is several times faster than the kernel's generator.
    stream = Cipher(algorithms.AES(os.urandom(16)), modes.CTR(os.urandom(16))).encryptor()
    block = bytes(1 << 22)
    with image.open("r+b") as file:
        for _ in range(image.stat().st_size // len(block)):
            file.write(stream.update(block))
