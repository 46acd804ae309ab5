"""An operator's workstation on the test bed's network, with an admin kubeconfig and the state store's credentials."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from agents.codec.documents import dump_yaml, load_yaml
from agents.errors import AgentError
from agents.host.local import LocalHost
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import Document, KubeApi
from tests.kubernetes.control_plane import ADDRESS, KubernetesSite
from tests.kubernetes.write_state_store import write_kubeconfig
from tests.machines.harness.bed import Bed
from tests.machines.harness.shell import eventually
from tests.machines.harness.site import BUCKET, ROOT, S3_ENVIRONMENT

STATE_STORE = f"s3://{BUCKET}"
#: A function that changes a parsed nodeupconfig.yaml in place.
Edit = Callable[[dict[str, Any]], None]


class Workstation:
    """Runs `nodeup` and the equivalent of `kops update cluster`. It has no access to the machines."""

    def __init__(self, bed: Bed, site: KubernetesSite) -> None:
        self._bed = bed
        self._site = site
        self._kubeconfig = bed.directory / "workstation.kubeconfig"
        write_kubeconfig(self._kubeconfig, ADDRESS, site.administrator)

    def start_nodeup(self, *arguments: str) -> subprocess.Popen[str]:
        """Start nodeup, with stdout and stderr on one pipe."""
        environment = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT),
            "KUBECONFIG": str(self._kubeconfig),
            "KOPS_STATE_STORE": STATE_STORE,
            **S3_ENVIRONMENT,
        }
        with self._bed.network.entered():
            return subprocess.Popen(
                [sys.executable, "-m", "nodeup.cli", *arguments],
                env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            )  # fmt: skip

    def run_nodeup(self, *arguments: str) -> tuple[int, str]:
        """Run nodeup while printing its output with times, and return its exit code and output."""
        print(f"\n$ nodeup {' '.join(arguments)}", flush=True)
        started = time.monotonic()
        lines = []
        with self.start_nodeup(*arguments) as process:
            try:
                assert process.stdout is not None
                for line in process.stdout:
                    print(f"[{time.monotonic() - started:6.1f} s] {line}", end="", flush=True)
                    lines.append(line)
                return process.wait(), "".join(lines)
            finally:
                process.kill()

    @contextmanager
    def api(self) -> Iterator[KubeApi]:
        """Yield a client with administrator rights."""
        with self._bed.network.entered(), KubeApi(read_kubeconfig_access(LocalHost(), str(self._kubeconfig))) as api:
            yield api

    def get(self, path: str) -> Document:
        """Return an object or a list. This waits while the API server is unavailable."""

        def attempt() -> Document | None:
            try:
                with self.api() as api:
                    return api.get(path)
            except AgentError:
                return None

        return eventually(attempt, within=240, what=path, every=0.5)

    @contextmanager
    def trying(self, edit: Edit) -> Iterator[None]:
        """Change the stored configurations, and restore them afterwards."""
        previous = self._read_configurations()
        self.update_cluster(edit)
        try:
            yield
        finally:
            for key, content in previous.items():
                self._site.write_object(key, content)

    def update_cluster(self, edit: Edit) -> None:
        """Change the stored configuration of every instance group, as `kops update cluster --yes` does."""
        for key, content in self._read_configurations().items():
            document = load_yaml(content, where=key)
            edit(document)
            self._site.write_object(key, dump_yaml(document))

    def _read_configurations(self) -> dict[str, str]:
        return {key: self._site.read_object(key) for key in self._site.list_objects("igconfig")}
