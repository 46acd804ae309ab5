"""A Debian test machine in systemd-nspawn, with real systemd as PID 1 and cloud-init.

    supervisor (unshare --mount)   a private mount namespace in which /sys/fs/cgroup is the v2 hierarchy
      └── systemd-nspawn           --register=no --keep-unit, so no machined; restarted on exit 133 (reboot)
            └── first-process      sets up writable sysctl copies and volume device nodes, then executes systemd

The host's PID 1 need not be systemd. The disk is an overlay on the shared root file system. It survives `power_cut` and
`reboot`, and `close` deletes it.

Unlike a real machine, it shares the host's kernel, clock and page cache, so a power cut loses no unsynced pages. There
is no udevd, so the harness creates the device links. cgroup limits are ignored.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import uuid
from functools import partial
from pathlib import Path

from tests.machines.harness.network import PREFIX, Network
from tests.machines.harness.shell import HarnessError, eventually, host
from tests.machines.harness.volume import Volume

#: Optional shell commands that the first process runs at every boot, to simulate hardware.
HARDWARE_SCRIPT = "/usr/local/lib/machines/hardware"

FIRST_PROCESS = """\
#!/bin/sh
# Sysctls that are not per network namespace are replaced with writable copies, so the host's do not change.
for part in kernel vm fs; do
  mkdir -p /run/sysctls/$part
  cp -r /proc/sys/$part/. /run/sysctls/$part/ 2>/dev/null
done
mount --rbind /proc/sys/kernel/random /run/sysctls/kernel/random
mkdir -p /run/sysctls/fs/binfmt_misc
for part in kernel vm fs; do mount --rbind /run/sysctls/$part /proc/sys/$part; done
mount --bind /dev/null /proc/sysrq-trigger
while read -r device major minor link; do
  mknod -m 660 "/dev/$device" b "$major" "$minor"
  mkdir -p "/dev/${link%/*}" && ln -sfn "/dev/$device" "/dev/$link"
done < /usr/local/lib/machines/devices
if [ -e /usr/local/lib/machines/hardware ]; then . /usr/local/lib/machines/hardware; fi
exec /lib/systemd/systemd
"""

SUPERVISOR = """\
set -e
umount -l /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
echo $$ > "/sys/fs/cgroup/$GROUP/cgroup.procs"
mount -t overlay overlay -o "lowerdir=$TREE,upperdir=$DISK/upper,workdir=$DISK/work" "$DISK/root"
# The host lacks the features that nspawn uses to filter system calls and to protect /proc/sys.
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network SYSTEMD_SECCOMP=0
while :; do
  code=0
  systemd-nspawn --quiet --register=no --keep-unit --directory="$DISK/root" --machine="$NAME" --uuid="$MACHINE_UUID" \\
    --network-namespace-path="/run/netns/$NETWORK" --console=read-only --capability=CAP_NET_ADMIN \\
    --kill-signal=SIGRTMIN+3 --resolv-conf=off --timezone=off --link-journal=no \\
    $BINDS /usr/local/lib/machines/first-process || code=$?
  [ $code = 133 ] || exit $code
done
"""

#: Bind-mounted host directories, because programs create overlays here and overlays cannot be nested.
PLAIN_DIRECTORIES = ("/var/lib/containerd", "/var/lib/kubelet")


def cgroup_root() -> Path:
    """Return the host's cgroup v2 mount point, which is /sys/fs/cgroup/unified on a hybrid host."""
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount_point, kind, *_ = line.split()
        if kind == "cgroup2" and mount_point.startswith("/sys/fs/cgroup"):
            return Path(mount_point)
    raise HarnessError("the host has no cgroup2 mount")


class Machine:
    """One test machine. Use `boot` for the first start and `start` for later ones."""

    def __init__(self, network: Network, directory: Path, tree: Path, *, name: str, number: int) -> None:
        self.name = name
        self.number = number
        self.address = f"{PREFIX}.{number}"
        self._network = network
        self._directory = directory
        self._tree = tree
        #: The machine's network namespace. A test can run a service in it to imitate a host-network pod.
        self.namespace = f"{network.namespace}-{number}"
        self._group = f"node-agents/{network.namespace}-{number}"
        self._cgroup = cgroup_root() / self._group
        self._uuid = str(uuid.uuid4())
        self._supervisor: subprocess.Popen[bytes] | None = None
        self._volumes: dict[str, Volume] = {}
        for part in ("upper", "work", "root"):
            (directory / part).mkdir(parents=True)

    # Machine lifecycle.

    def boot(
        self, *, user_data: str, volumes: dict[str, Volume] | None = None, hosts: dict[str, str] | None = None
    ) -> None:
        """Start the machine for the first time.

        `volumes` maps device names ("vdb") to disks; `hosts` maps names to addresses. cloud-init reads `user_data` from
        its NoCloud seed.
        """
        self._volumes = volumes or {}
        named = "".join(f"{address} {name}\n" for name, address in (hosts or {}).items())
        self.put("/etc/hostname", f"{self.name}\n")
        self.put("/etc/hosts", f"127.0.0.1 localhost\n{self.address} {self.name}\n{named}")
        self.put(
            "/var/lib/cloud/seed/nocloud/meta-data",
            json.dumps({"instance-id": f"i-{self._uuid[:8]}", "local-hostname": self.name}),
        )
        self.put("/var/lib/cloud/seed/nocloud/user-data", user_data)
        self.start()

    def start(self) -> None:
        """Start the machine from the current contents of its disk."""
        self._remove_cgroups()
        self.put("/usr/local/lib/machines/first-process", FIRST_PROCESS, mode=0o755)
        self.put(
            "/usr/local/lib/machines/devices", "".join(v.device_line(device) for device, v in self._volumes.items())
        )
        self._connect()
        self._cgroup.mkdir(parents=True)
        binds = []
        for path in PLAIN_DIRECTORIES:
            plain = self.plain_directory(path)
            plain.mkdir(parents=True, exist_ok=True)
            binds.append(f"--bind={plain}:{path}")
        environment = {
            "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "TREE": str(self._tree),
            "DISK": str(self._directory),
            "NAME": self.name,
            "GROUP": self._group,
            "MACHINE_UUID": self._uuid,
            "NETWORK": self.namespace,
            "BINDS": " ".join(binds),
        }
        with (self._directory / "console.log").open("ab") as console:
            self._supervisor = subprocess.Popen(
                ["unshare", "--mount", "--propagation", "private", "bash", "-c", SUPERVISOR],
                env=environment, stdin=subprocess.DEVNULL, stdout=console, stderr=console, start_new_session=True,
                cwd="/",
            )  # fmt: skip

    def power_cut(self) -> None:
        """Simulate a power cut by killing every process of the machine at once, without warning."""
        (self._cgroup / "cgroup.kill").write_text("1")
        eventually(lambda: not self._is_running(), within=30, what=f"power cut of {self.name}", every=0.02)

    def reboot(self, within: float = 90) -> None:
        """Reboot the machine cleanly, and wait until the next boot has started."""
        before = self.run("cat /proc/sys/kernel/random/boot_id; systemctl show -p UserspaceTimestampMonotonic").stdout
        first = self._find_init_pid()
        self.run("systemctl reboot --no-block", check=False)
        eventually(
            lambda: (pid := self._find_init_pid()) and pid != first,
            within=within,
            what=f"reboot of {self.name} ({before.split()[0]})",
        )

    def close(self) -> None:
        """Destroy the machine and its disk, but keep its volumes.

        A second call does nothing, because another machine may have taken over the address.
        """
        if not self._directory.exists():
            return
        if self._is_running():
            self.power_cut()
        self._remove_cgroups()
        host("ip", "netns", "del", self.namespace, check=False)
        shutil.rmtree(self._directory, ignore_errors=True)

    # Access to files and commands.

    def put(self, path: str, text: str | bytes, *, mode: int = 0o644) -> None:
        """Write a file to the machine's disk while the machine is off."""
        target = self._on_disk(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(text.encode() if isinstance(text, str) else text)
        target.chmod(mode)

    def read(self, path: str) -> str:
        """Return a file's text from the machine's disk, whether the machine is on or off.

        Return "" if the file does not exist, or exists only in the shared root file system.
        """
        target = self._on_disk(path)
        return target.read_text(errors="replace") if target.is_file() else ""

    def plain_directory(self, path: str) -> Path:
        """Return the host's directory that the machine sees at one of `PLAIN_DIRECTORIES`."""
        return self._directory / "plain" / path.strip("/").replace("/", "-")

    def run(self, command: str, *, check: bool = True, timeout: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a shell command as root inside the running machine."""
        pid = eventually(self._find_init_pid, within=30, what=f"first process of {self.name}")
        group = self._cgroup / "payload/commands"
        group.mkdir(exist_ok=True)
        inside = [
            "nsenter", "--target", str(pid), "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root",
            "--wd", "env", "-i", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root",
            "LANG=C.UTF-8", "TERM=dumb", "/bin/bash", "-c", command,
        ]  # fmt: skip
        return host(
            "sh", "-c", f"echo $$ > {group}/cgroup.procs && exec {shlex.join(inside)}", check=check, timeout=timeout
        )

    def wait_for_boot(self, within: float = 120) -> dict[str, object]:
        """Wait for cloud-init's last stage and return its result.

        Raises:
            HarnessError: If the machine dies first. The message includes the console output.
        """

        def result() -> dict[str, object] | None:
            if not self._is_running():
                raise HarnessError(f"{self.name} died; its console ends:\n{self.console()[-3000:]}")
            pid = self._find_init_pid()
            try:
                text = Path(f"/proc/{pid}/root/run/cloud-init/result.json").read_text()
            except OSError:
                return None
            return json.loads(text)["v1"] if text else None

        return eventually(result, within=within, what=f"cloud-init of {self.name}")

    def wait_active(self, unit: str, within: float = 120) -> None:
        """Wait until a unit is active. On timeout, raise `HarnessError` with the unit's journal."""
        try:
            eventually(
                lambda: self.run(f"systemctl is-active {unit}", check=False).stdout.strip() == "active",
                within=within,
                what=unit,
                every=0.25,
            )
        except HarnessError as error:
            raise HarnessError(
                f"{error}\n{self.run(f'systemctl status {unit}; journalctl -u {unit} -n 60', check=False).stdout}"
            ) from error

    def console(self) -> str:
        """Return the machine's console output without color codes, or "" if it was never started."""
        log = self._directory / "console.log"
        return re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", log.read_text(errors="replace")) if log.exists() else ""

    # Internal helpers.

    def _connect(self) -> None:
        self._network.plug(self.namespace, self.number)

    def _on_disk(self, path: str) -> Path:
        relative = path.lstrip("/")
        # The root file system is usr-merged, so a lib/ directory in the upper layer would hide the symlink.
        if relative.split("/")[0] in {"bin", "sbin", "lib"}:
            relative = f"usr/{relative}"
        return self._directory / "upper" / relative

    def _is_running(self) -> bool:
        return self._supervisor is not None and self._supervisor.poll() is None

    def _find_init_pid(self) -> int | None:
        """Return the host PID of the machine's systemd."""
        for group in ("payload/init.scope", "payload"):
            try:
                pids = (self._cgroup / group / "cgroup.procs").read_text().split()
            except OSError:
                continue
            for pid in pids:
                if self._is_init_process(pid):
                    return int(pid)
        return None

    @staticmethod
    def _is_init_process(pid: str) -> bool:
        try:
            status = Path(f"/proc/{pid}/status").read_text()
        except OSError:
            return False
        inner = re.search(r"^NSpid:\t(.*)$", status, re.MULTILINE)
        return inner is not None and inner[1].split()[1:] == ["1"] and "\nName:\tsystemd\n" in f"\n{status}"

    def _remove_cgroups(self) -> None:
        if not self._cgroup.exists():
            return
        for directory, _, _ in os.walk(self._cgroup, topdown=False):
            eventually(
                partial(self._try_rmdir, directory), within=60, what=f"removal of cgroup {directory}", every=0.02
            )

    @staticmethod
    def _try_rmdir(directory: str) -> bool:
        try:
            os.rmdir(directory)
        except FileNotFoundError:
            return True
        except OSError:
            return False
        return True

    def send_power_button(self, within: float = 60) -> None:
        """Shut the machine down cleanly, as the power button does."""
        pid = self._find_init_pid()
        if pid:
            os.kill(pid, signal.SIGRTMIN + 4)
        eventually(lambda: not self._is_running(), within=within, what=f"shutdown of {self.name}")
