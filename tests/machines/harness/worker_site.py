"""A worker's supporting services on a test bed: a web server for downloads, and a fake kops-controller.

The state store is a host directory that only kops-controller reads. Workers cannot access it.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from tests.machines.harness.bed import Bed
from tests.machines.harness.controller import Controller
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import host

ROOT = Path(__file__).resolve().parents[3]
CLUSTER = "worker.example.com"
GROUP = "nodes-main"
CONTROLLER = f"kops-controller.internal.{CLUSTER}"
WEB_PORT = 8000

#: Shell code that runs before nodeup is installed, and records the power-on time where a test can read it.
NOTE_POWER_ON = "cat /proc/uptime > /run/power-on\n"


class WorkerSite:
    """The services that a cluster's workers need. They stop when the test bed is closed."""

    def __init__(self, bed: Bed, executable: Path) -> None:
        self._bed = bed
        self._executable = executable
        self.store = bed.directory / "store" / CLUSTER
        web = self._web = bed.directory / "web"
        (web / "assets").mkdir(parents=True)
        self.serve(executable)
        self._python(
            ROOT / "examples/make_state_store.py", "--cluster", CLUSTER, "--store", f"file://{self.store}",
            "--address", GATEWAY, "--boot-config-dir", bed.directory / "boot",
            "--assets-dir", web / "assets", "--assets-base", f"http://{GATEWAY}:{WEB_PORT}/assets", "--make-stand-ins",
        )  # fmt: skip
        bed.network.serve(
            sys.executable, "-m", "http.server", WEB_PORT, "--bind", GATEWAY, "--directory", web, log="web.log"
        )
        self.controller = Controller(bed, cluster=CLUSTER, store=f"file://{self.store}", group=GROUP)
        self.controller.start(GATEWAY)

    def serve(self, executable: Path) -> None:
        """Serve this nodeup build from now on."""
        self._executable = executable
        for name in ("nodeup.xz", "nodeup.sha256"):
            (self._web / name).unlink(missing_ok=True)
            (self._web / name).symlink_to(executable / name)

    def user_data(self) -> str:
        """Return the user data of a worker."""
        text = self._python(
            ROOT / "packaging/user_data.py", "--boot-config", self._bed.directory / f"boot/{GROUP}/kube_env.yaml",
            "--nodeup-url", f"http://{GATEWAY}:{WEB_PORT}/nodeup",
            "--nodeup-sha256", (self._executable / "nodeup.sha256").read_text().strip(),
        )  # fmt: skip
        first_line, rest = text.split("\n", 1)
        return f"{first_line}\n{NOTE_POWER_ON}\n{rest}"

    def node_config(self) -> Path:
        """Return the path of the instance group's configuration in the state store."""
        return self.store / f"igconfig/node/{GROUP}/nodeupconfig.yaml"

    def _python(self, *arguments: object) -> str:
        return host("env", f"PYTHONPATH={ROOT}", f"PATH={os.environ['PATH']}", sys.executable, *arguments).stdout
