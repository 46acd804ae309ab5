"""An operator's workstation with kops, kubectl and the agents' commands, and with the kubeconfig that kops exports."""

from __future__ import annotations

import base64
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import yaml

from agents.exit_codes import ExitCode
from tests.aws.cluster import Cluster
from tests.aws.kops_installation import KopsInstallation
from tests.kubernetes.programs import kubernetes_programs
from tests.support.etcd_binaries import ROOT, etcd_binaries


@dataclass
class Workstation:
    cluster: Cluster
    kops: KopsInstallation
    #: The backup that one test leaves for a later one.
    old_backup: str = ""

    @property
    def kubeconfig(self) -> Path:
        return self.kops.program.parent / ".kube/config"

    def start(self, *words: object) -> subprocess.Popen[str]:
        print(f"\n$ {' '.join(map(str, words))}", flush=True)
        path = (
            ROOT / ".venv/bin",
            self.kops.program.parent,
            kubernetes_programs(),
            etcd_binaries(),
            os.environ["PATH"],
        )
        environment = {**self.kops.environment, "PYTHONPATH": str(ROOT), "PATH": ":".join(map(str, path))}
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return self.cluster.region.start(*words, environment=environment, **streams)

    def run(
        self,
        *words: object,
        expected: int = ExitCode.OK,
        kill_at: str = "",
        on: Mapping[str, Callable[[], None]] | None = None,
    ) -> str:
        """Run a command to its end, or until it prints `kill_at`, and return its output.

        Each function in `on` is called when the command first prints its text.
        """
        started, lines, pending = time.time(), [], dict(on or {})
        with self.start(*words) as process:
            for line in process.stdout:
                print(f"{time.time() - started:4.0f} {line}", end="", flush=True)
                lines.append(line)
                for text in [text for text in pending if text in line]:
                    pending.pop(text)()
                if kill_at and kill_at in line:
                    process.kill()
        print(f"longest time without a write: {self.cluster.writer.longest_gap(started):.1f} s")
        assert (process.returncode, pending) == (-signal.SIGKILL if kill_at else expected, {})
        return "".join(lines)

    def export_kubeconfig(self) -> None:
        """Export the current CAs and a new admin certificate, and give them to the test's own clients too."""
        self.kops.kops("export", "kubeconfig", "--admin")
        document, directory = yaml.safe_load(self.kubeconfig.read_text()), self.cluster.kubeconfig.parent
        fields = document["clusters"][0]["cluster"] | document["users"][0]["user"]
        names = {"ca.crt": "certificate-authority", "client.crt": "client-certificate", "client.key": "client-key"}
        for name, field in names.items():
            (directory / name).write_bytes(base64.b64decode(fields[f"{field}-data"]))
        self.cluster.api.load_credentials(directory)
