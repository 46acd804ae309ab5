"""Find and run the real kubectl."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from tests.support.kube_api_server import PROGRAM, require_program


def kubectl_program() -> str:
    return str(Path(require_program(PROGRAM, "Kubernetes' API server")).with_name("kubectl"))


def kubectl(kubeconfig: Path, *arguments: str, stdin: object = None, check: bool = True) -> subprocess.CompletedProcess:
    command = [kubectl_program(), f"--kubeconfig={kubeconfig}", f"--cache-dir={kubeconfig.parent}/cache", *arguments]
    result = subprocess.run(command, input=json.dumps(stdin), capture_output=True, text=True, check=False, timeout=120)
    assert not check or result.returncode == 0, result.stderr
    return result
