"""A worker whose instance group installs these agents, and stand-ins for upstream's nodeup."""

from __future__ import annotations

import base64
import hashlib
import lzma
from collections.abc import Mapping, Sequence

import yaml

from nodeup.cluster.spec_part import PinnedRelease, build_user_data_item, render_installer, render_script
from nodeup.data import read_data_file
from tests.machines.harness.bed import Bed
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually
from tests.machines.harness.worker_site import CONTROLLER, GROUP, WEB_PORT, WorkerSite

BIN = "/opt/kops/bin"
#: The unit is that of kops' nodeup/pkg/bootstrap/install.go. Run as that unit, the stand-in only leaves a trace.
STAND_IN = rb"""#!/bin/sh
[ "$1" = --install-systemd-unit ] || exec touch /run/upstream-ran
mkdir -p /etc/sysconfig && touch /etc/sysconfig/kops-configuration
printf '%s\n' '[Service]' EnvironmentFile=/etc/sysconfig/kops-configuration EnvironmentFile=/etc/environment \
  "ExecStart=$PWD/nodeup $2 $3" Type=oneshot '[Install]' WantedBy=multi-user.target \
  > /lib/systemd/system/kops-configuration.service
systemctl daemon-reload && systemctl restart --no-block kops-configuration && systemctl enable kops-configuration
"""
#: The installer of kops 1.34 and earlier (cmd/nodeup/main.go, RenderLocal in upup/pkg/fi/nodeup/nodetasks/service.go).
#: It waits for the unit, restarts it every 10 s until it succeeds, and enables it only then. After five minutes, it
#: reads /proc/self/exe again for the unit's command. The stand-in does that for every attempt.
BLOCKING_STAND_IN = rb"""#!/bin/sh
case $1 in --conf=*) exec touch /run/upstream-ran ;; --install-systemd-unit) ;; *) exit 1 ;; esac
mkdir -p /etc/sysconfig && touch /etc/sysconfig/kops-configuration
exec 3< "$0"
until
  printf '%s\n' '[Service]' EnvironmentFile=/etc/sysconfig/kops-configuration EnvironmentFile=/etc/environment \
    "ExecStart=$(readlink /proc/$$/fd/3) $2 $3" Type=oneshot '[Install]' WantedBy=multi-user.target \
    > /lib/systemd/system/kops-configuration.service
  systemctl daemon-reload && systemctl restart kops-configuration
do sleep 10; done
systemctl enable kops-configuration
"""
USER_PART = {
    "name": "mine.txt",
    "type": "text/cloud-config",
    "content": "#cloud-config\nwrite_files: [{path: /etc/written, content: mine}]\nruncmd: [touch /etc/ran]\n",
}


def build_fake_release(code: str) -> bytes:
    """Return an executable that runs shell code, and that the short script can install."""
    installer = render_installer(read_data_file("node-agents.sh"))
    return f"#!/bin/sh\n{code}\nexit\n#=== installer ===\n{installer}#=== archive ===\n".encode()


def render_mime(parts: Sequence[Mapping[str, str]]) -> str:
    """Return the MIME archive that kops' AWSMultipartMIME writes for these items."""
    body = "".join(
        f'--MIMEBOUNDARY\r\nContent-Disposition: attachment; filename="{part["name"]}"\r\n'
        f"Content-Transfer-Encoding: 7bit\r\nContent-Type: {part['type']}\r\nMime-Version: 1.0\r\n\r\n"
        f"{part['content']}\r\n"
        for part in parts
    )
    header = 'Content-Type: multipart/mixed; boundary="MIMEBOUNDARY"\r\nMIME-Version: 1.0\r\n\r\n'
    return f"{header}{body}--MIMEBOUNDARY--\r\n"


def build_script_item(name: str, content: str) -> dict[str, str]:
    return {"name": name, "type": "text/x-shellscript", "content": content}


class Worker:
    """A worker whose user data downloads upstream's nodeup, and the web server with a release of these agents."""

    def __init__(self, bed: Bed, upstream: bytes) -> None:
        directory = bed.directory / "upstream"
        directory.mkdir()
        self._upstream_digest = hashlib.sha256(upstream).hexdigest()
        (directory / "nodeup.xz").write_bytes(lzma.compress(upstream, preset=0))
        (directory / "nodeup.sha256").write_text(self._upstream_digest)
        self.bed = bed
        self.site = WorkerSite(bed, directory)
        self.machine = bed.machine("worker-a", 21)
        self.site.controller.enroll(self.machine)
        self.release = bed.directory / "web/release/linux/amd64/nodeup"

    def publish(
        self, content: bytes, url: str = f"http://{GATEWAY}:{WEB_PORT}/release", *, render=render_script
    ) -> str:
        """Publish a release, and return the script that installs it."""
        self.release.parent.mkdir(parents=True)
        self.release.write_bytes(content)
        return render(PinnedRelease(url=url, digests={"amd64": hashlib.sha256(content).hexdigest()}))

    def configure(self, **fields: object) -> None:
        """Change the group's configuration, and its hash in the user data."""
        config = self.site.node_config()
        config.write_text(yaml.safe_dump(yaml.safe_load(config.read_text()) | fields))
        digest = base64.b64encode(hashlib.sha256(config.read_bytes()).digest()).decode()
        boot = self.bed.directory / f"boot/{GROUP}/kube_env.yaml"
        boot.write_text(yaml.safe_dump(yaml.safe_load(boot.read_text()) | {"NodeupConfigHash": digest}))

    def boot(self, script: str = "", *, before: str = "", after: str = "", errors: int = 0, volumes=None) -> None:
        """Boot with kops' user data. `before` runs at the start of kops' own script, and `after` is a later item."""
        shebang, rest = self.site.user_data().split("\n", 1)
        parts: list[Mapping[str, str]] = [
            build_script_item("nodeup.sh", f"{shebang}\n{before}\n{rest}"),
            *([build_script_item("z-after.sh", f"#!/bin/sh\n{after}")] if after else []),
            USER_PART,
            *([build_user_data_item(script)] if script else []),
        ]
        self.machine.boot(user_data=render_mime(parts), hosts={CONTROLLER: GATEWAY}, volumes=volumes)
        assert len(self.machine.wait_for_boot(300)["errors"]) == errors, self.machine.read(
            "/var/log/cloud-init-output.log"
        )

    def wait_for(self, condition: str, within: float = 300) -> None:
        try:
            eventually(lambda: self.holds(condition), within=within, what=condition, every=1)
        except Exception:
            for units in ("-u kops-configuration -u 'node-agents*'", "-u systemd-networkd -u systemd-resolved"):
                print(self.machine.run(f"journalctl -b {units} | cut -c -240 | tail -n 80").stdout)
            raise

    def holds(self, condition: str) -> bool:
        return self.machine.run(condition, check=False).returncode == 0

    def runs_upstream(self) -> bool:
        return self.machine.run(f"sha256sum {BIN}/nodeup").stdout.split()[0] == self._upstream_digest

    def assert_joins(self, *, with_agents: bool, within: float = 300) -> None:
        self.wait_for(
            "systemctl is-active kubelet && systemctl is-active containerd && "
            "systemctl show kops-configuration -p ActiveState | grep =inactive",
            within,
        )
        assert self.runs_upstream() != with_agents
        if with_agents:
            # If a library update restarts systemd during its start, a timer retries that step.
            self.wait_for("systemctl is-active protokube", within)
        else:
            assert not self.holds("systemctl is-active protokube")
        assert self.holds("systemctl is-enabled protokube") == with_agents

    def assert_handed_over(self, reason: str, within: float = 300) -> None:
        self.wait_for(f"test {BIN}/nodeup -ef {BIN}/nodeup.upstream -a -e {BIN}/.handed-over", within)
        self.assert_joins(with_agents=False)
        assert f"node-agents: {reason}" in self.machine.console()

    def reboot(self) -> None:
        self.machine.reboot()
        self.machine.wait_for_boot(300)
        self.wait_for("journalctl -b -u kops-configuration | grep Finished")
