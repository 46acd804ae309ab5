"""An operator's workstation with kops, kubectl and the agents' commands, and with the kubeconfig that kops exports."""

from __future__ import annotations

import base64
import os
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import yaml

from agents.exit_codes import ExitCode
from tests.aws.cluster import Cluster
from tests.aws.installation import BUCKET, CLUSTER
from tests.aws.kops_installation import KopsInstallation
from tests.kubernetes.programs import kubernetes_programs
from tests.support.etcd_binaries import ROOT, etcd_binaries


@dataclass
class Workstation:
    cluster: Cluster
    #: None if the commands do not need kops. They then use the test's own kubeconfig.
    kops: KopsInstallation | None = None
    #: The backup that one test leaves for a later one.
    old_backup: str = ""
    #: The command line and output of every command that has run, for transcripts.
    history: list[tuple[str, str]] = field(default_factory=list)

    @property
    def kubeconfig(self) -> Path:
        return self.kops.program.parent / ".kube/config" if self.kops else self.cluster.kubeconfig

    def start(self, *words: object) -> subprocess.Popen[str]:
        print(f"\n$ {' '.join(map(str, words))}", flush=True)
        path = (
            ROOT / ".venv/bin",
            *([self.kops.program.parent] if self.kops else []),
            kubernetes_programs(),
            etcd_binaries(),
            os.environ["PATH"],
        )
        environment = {
            "KOPS_STATE_STORE": f"s3://{BUCKET}",
            "KOPS_CLUSTER_NAME": CLUSTER,
            **(self.kops.environment if self.kops else {"KUBECONFIG": str(self.kubeconfig)}),
            "PATH": ":".join(map(str, path)),
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",  # stdout and stderr then interleave as on a terminal.
        }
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
        started = time.time()
        lines = []
        pending = dict(on or {})
        with self.start(*words) as process, ExitStack() as stack:
            stack.callback(process.kill)  # After a timeout of the test, Popen would wait for the command.
            for line in process.stdout:
                print(f"{time.time() - started:4.0f} {line}", end="", flush=True)
                lines.append(line)
                for text in [text for text in pending if text in line]:
                    pending.pop(text)()
                if kill_at and kill_at in line:
                    process.kill()
            process.wait()
        print(f"longest time without a write: {self.cluster.writer.longest_gap(started):.1f} s")
        assert (process.returncode, pending) == (-signal.SIGKILL if kill_at else expected, {})
        self.history.append((shlex.join(map(str, words)), output := "".join(lines)))
        return output

    def export_kubeconfig(self) -> None:
        """Export the current CAs and a new admin certificate, and give them to the test's own clients too."""
        self.kops.kops("export", "kubeconfig", "--admin")
        document = yaml.safe_load(self.kubeconfig.read_text())
        directory = self.cluster.kubeconfig.parent
        fields = document["clusters"][0]["cluster"] | document["users"][0]["user"]
        names = {"ca.crt": "certificate-authority", "client.crt": "client-certificate", "client.key": "client-key"}
        for name, key in names.items():
            (directory / name).write_bytes(base64.b64decode(fields[f"{key}-data"]))
        self.cluster.api.load_credentials(directory)
