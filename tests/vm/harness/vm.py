"""A Debian virtual machine in qemu, with its own kernel, udev, cgroup controllers and page cache.

The CPU is emulated (TCG), so the host needs no hardware virtualization. The methods match those of the container
`Machine` where both have them. Commands run over SSH on the test bed's isolated network.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import socket
import subprocess
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.machines.harness.network import GATEWAY, PREFIX, Network
from tests.machines.harness.shell import HarnessError, eventually, host
from tests.vm.harness.disk import Disk
from tests.vm.harness.image import Image
from tests.vm.harness.process import kill, spawn

_KERNEL_ARGUMENTS = (
    "root=/dev/vda ro console=ttyS0 quiet net.ifnames=0 systemd.show_status=error",
    # On a busy host, the guest would distrust its clocks, and time out while it waits for udev and other services.
    "tsc=reliable no_timer_check nowatchdog modules_load=virtio_net systemd.default_timeout_start_sec=600",
    # Skip work that is slow under emulation and that no test needs.
    "mitigations=off init_on_alloc=0 cryptomgr.notests systemd.getty_auto=no",
    *(f"systemd.mask={name}.service" for name in ("getty@tty1", "getty-static", "systemd-binfmt", "ldconfig")),
)

#: Runs in a private mount namespace. The arguments are the image, a mount point and the directory to copy.
_COPY_FILES = """\
mount -o loop "$1" "$2"
tar -C "$3" -c . | tar -C "$2" -x --no-overwrite-dir --keep-directory-symlink
umount "$2"
"""


class Vm:
    """One virtual machine. Use `boot` for the first start and `start` for later ones.

    The public attributes that describe the hardware can be changed while the VM is off.
    """

    def __init__(
        self, network: Network, directory: Path, sockets: Path, image: Image, *, name: str, number: int
    ) -> None:
        self.name = name
        self.number = number
        self.address = f"{PREFIX}.{number}"
        # On a busy host, a second virtual CPU mostly spins while it waits for the first.
        self.memory = "2G"
        self.cpus = 1
        self.kernel_arguments: Sequence[str] = ()
        #: Additional arguments, such as `-smbios` or a SCSI controller.
        self.qemu_arguments: Sequence[str] = ()
        #: The state directory of a TPM 2.0 that swtpm emulates, or None for a VM without a TPM.
        self.tpm_state: Path | None = None
        self._network = network
        self._directory = directory
        self._image = image
        self._sockets = sockets / name
        self._uuid = str(uuid.uuid4())
        self._qemu: subprocess.Popen[bytes] | None = None
        self._swtpm: subprocess.Popen[bytes] | None = None
        self._attached: list[tuple[Disk, dict[str, object]]] = []
        self._sockets.mkdir()
        (directory / "mount").mkdir(parents=True)
        host("cp", "--sparse=always", image.disk, directory / "root.raw", timeout=600)
        self._root = Disk(directory / "root.raw", self._sockets, serial="root")
        network.run("ip", "tuntap", "add", f"vm{number}", "mode", "tap")
        network.run("ip", "link", "set", f"vm{number}", "master", "br0", "up")

    # Lifecycle.

    def boot(self, *, user_data: str | None, hosts: dict[str, str] | None = None) -> None:
        """Start the VM for the first time. `hosts` maps names to addresses.

        cloud-init reads `user_data` from its NoCloud seed. Pass None if the test provides another data source.
        """
        named = "".join(f"{address} {name}\n" for name, address in (hosts or {}).items())
        self.put("/etc/hostname", f"{self.name}\n")
        self.put("/etc/hosts", f"127.0.0.1 localhost\n{self.address} {self.name}\n{named}")
        if user_data is not None:
            metadata = {"instance-id": f"i-{self._uuid[:8]}", "local-hostname": self.name}
            self.put("/var/lib/cloud/seed/nocloud/meta-data", json.dumps(metadata))
            self.put("/var/lib/cloud/seed/nocloud/user-data", user_data)
        self.start()

    def start(self) -> None:
        """Start the VM from the current contents of its disks."""
        staged = self._directory / "staged"
        if staged.exists():
            private = ("unshare", "--mount", "--propagation", "private")
            host(*private, "sh", "-ec", _COPY_FILES, "sh", self._root.image, self._directory / "mount", staged)
            shutil.rmtree(staged)
        for stale in ("qmp", "tpm", "ssh"):
            (self._sockets / stale).unlink(missing_ok=True)
        log = self._directory / "console.log"
        if self.tpm_state is not None:
            self.tpm_state.mkdir(parents=True, exist_ok=True)
            self._swtpm = spawn(
                "swtpm", "socket", "--tpm2", "--tpmstate", f"dir={self.tpm_state}",
                "--ctrl", f"type=unixio,path={self._sockets}/tpm", log=log,
            )  # fmt: skip
            eventually((self._sockets / "tpm").exists, within=60, what="swtpm")
        self._qemu = spawn("nsenter", f"--net=/run/netns/{self._network.namespace}", *self._command_line(), log=log)
        eventually(lambda: self._require_running() and (self._sockets / "qmp").exists(), within=60, what="qemu")

    def power_cut(self) -> None:
        """Kill qemu. The guest's page cache and the disks' unflushed writes are lost."""
        kill(self._qemu)
        kill(self._swtpm)
        self._disconnect()

    def send_power_button(self, within: float = 300) -> None:
        """Press the ACPI power button, as a cloud does to stop an instance, and wait until the VM is off."""
        self.qmp("system_powerdown")
        eventually(lambda: not self.is_running(), within=within, what=f"shutdown of {self.name}")
        self.power_cut()

    def reboot(self, within: float = 300) -> None:
        """Shut the VM down cleanly and start it again."""
        self.send_power_button(within)
        self.start()

    def is_running(self) -> bool:
        """Return whether qemu is running."""
        return self._qemu is not None and self._qemu.poll() is None

    def close(self) -> None:
        """Destroy the VM and its root disk, but keep its other disks."""
        if not self._directory.exists():
            return
        self.power_cut()
        self._root.close()
        self._network.run("ip", "link", "del", f"vm{self.number}", check=False)
        shutil.rmtree(self._directory)
        shutil.rmtree(self._sockets)

    # Hardware.

    def attach(self, disk: Disk, driver: str = "nvme", **properties: object) -> None:
        """Attach a disk, by hot-plug if the VM is running. The disk stays attached in later boots.

        `driver` is a qemu device, and `properties` are its additional options.
        """
        device = {"driver": driver, "id": f"device-{disk.name}", "drive": disk.name, "serial": disk.serial}
        device.update(properties)
        if self.is_running():
            self.qmp("blockdev-add", disk.block_device())
            self.qmp("device_add", device)
        self._attached.append((disk, device))

    def qmp(self, command: str, arguments: dict[str, object] | None = None) -> Any:
        """Run a command of the QEMU Machine Protocol and return its result."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(60)
            connection.connect(str(self._sockets / "qmp"))
            with connection.makefile("rw") as stream:
                for request in ({"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments or {}}):
                    print(json.dumps(request), file=stream, flush=True)
                    reply = next(each for each in map(json.loads, stream) if "return" in each or "error" in each)
                    if "error" in reply:
                        raise HarnessError(f"qemu rejected {command}: {reply['error']['desc']}")
        return reply["return"]

    # Access to files and commands.

    def put(self, path: str, text: str | bytes, *, mode: int = 0o644) -> None:
        """Write a file to the root disk just before the next start. The file has no SELinux label."""
        target = self._directory / "staged" / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(text.encode() if isinstance(text, str) else text)
        target.chmod(mode)

    def run(
        self, command: str, *, check: bool = True, timeout: float = 300, stdin: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run a shell command as root. If the VM is still booting, first wait for its SSH server."""
        if not (self._sockets / "ssh").exists():
            eventually(self._connect, within=600, what=f"the SSH server of {self.name}", every=1)
        result = host(*self._ssh(), f"bash -c {shlex.quote(command)}", check=False, timeout=timeout, stdin=stdin)
        if check and result.returncode:
            output = (result.stdout + result.stderr)[-3000:]
            raise HarnessError(f"{self.name}: {command[:300]}: exit {result.returncode}: {output}")
        return result

    def wait_for_boot(self, within: float = 600) -> dict[str, object]:
        """Wait for cloud-init's last stage and return its result."""
        wait = "until test -s /run/cloud-init/result.json; do sleep 1; done; cat /run/cloud-init/result.json"
        return json.loads(self.run(wait, timeout=within).stdout)["v1"]

    def wait_active(self, unit: str, within: float = 600) -> None:
        """Wait until a unit is active. On timeout, raise `HarnessError` with the unit's journal."""
        wait = f"until systemctl is-active --quiet {unit}; do sleep 2; done"
        self.run(f"timeout {within} sh -c '{wait}' || ! journalctl -u {unit} -n 40", timeout=within + 60)

    def console(self) -> str:
        """Return the console output of all boots without color codes."""
        log = self._directory / "console.log"
        return re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", log.read_text(errors="replace")) if log.exists() else ""

    # Internal helpers.

    def _command_line(self) -> list[object]:
        kernel = [*_KERNEL_ARGUMENTS, f"VM_ADDRESS={self.address} VM_GATEWAY={GATEWAY}", *self.kernel_arguments]
        argv: list[object] = [
            "qemu-system-x86_64", "-machine", "pc", "-accel", "tcg,thread=multi", "-cpu", "Nehalem",
            "-smp", self.cpus, "-m", self.memory, "-uuid", self._uuid, "-nodefaults", "-display", "none",
            "-serial", "stdio", "-qmp", f"unix:{self._sockets}/qmp,server=on,wait=off",
            "-kernel", self._image.kernel, "-initrd", self._image.initrd, "-append", " ".join(kernel),
            "-netdev", f"tap,id=net,ifname=vm{self.number},script=no,downscript=no",
            "-device", f"virtio-net-pci,netdev=net,romfile=,mac=02:00:00:00:00:{self.number:02x}",
            "-device", "virtio-rng-pci",
            "-blockdev", json.dumps(self._root.block_device()), "-device", f"virtio-blk-pci,drive={self._root.name}",
            *self.qemu_arguments,
        ]  # fmt: skip
        for disk, device in self._attached:
            options = ",".join(f"{name}={value}" for name, value in device.items())
            argv += ["-blockdev", json.dumps(disk.block_device()), "-device", options]
        if self.tpm_state is not None:
            argv += ["-chardev", f"socket,id=swtpm,path={self._sockets}/tpm"]
            argv += ["-tpmdev", "emulator,id=tpm,chardev=swtpm", "-device", "tpm-tis,tpmdev=tpm"]
        return argv

    def _ssh(self, *options: str) -> list[object]:
        return [
            "nsenter", f"--net=/run/netns/{self._network.namespace}", "ssh", "-q", "-F", "none",
            "-i", self._image.ssh_key, "-oIdentitiesOnly=yes", "-oBatchMode=yes", "-oStrictHostKeyChecking=no",
            "-oUserKnownHostsFile=/dev/null", "-oConnectTimeout=20", "-oServerAliveInterval=20",
            "-oKexAlgorithms=curve25519-sha256", f"-oControlPath={self._sockets}/ssh", *options, f"root@{self.address}",
        ]  # fmt: skip

    def _connect(self) -> bool:
        """Try to open the connection that all commands share, because a login takes seconds under emulation."""
        self._require_running()
        return host(*self._ssh("-oControlMaster=yes", "-oControlPersist=600"), "true", check=False).returncode == 0

    def _disconnect(self) -> None:
        if (self._sockets / "ssh").exists():
            host(*self._ssh("-O", "exit"), check=False)
            (self._sockets / "ssh").unlink(missing_ok=True)

    def _require_running(self) -> bool:
        if not self.is_running():
            raise HarnessError(f"{self.name} is off; its console ends:\n{self.console()[-3000:]}")
        return True
