"""The workstation commands run without Linux's own calls and /proc, and leave no private key behind."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from agents.host.memory_file import create_memory_file
from agents.kube import node_annotations
from tests.fakes.kube_api import KubeCluster
from tests.fakes.workstation import ADMIN, build_kubeconfig, build_server_context, write_file
from tests.support.http import http_server

pytestmark = pytest.mark.extended

ROOT = Path(__file__).parents[3]


def run_without_linux(home: Path, module: str, *words: str) -> subprocess.CompletedProcess[str]:
    (home / "tmp").mkdir(exist_ok=True)
    result = subprocess.run(
        [sys.executable, ROOT / "tests/support/without_linux.py", module, *words],
        env={"HOME": str(home), "TMPDIR": str(home / "tmp"), "PYTHONPATH": str(home), "PATH": os.defpath},
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert list((home / "tmp").iterdir()) == []
    return result


def test_every_module_can_be_imported(tmp_path: Path) -> None:
    paths = (path for package in ("agents", "nodeup") for path in (ROOT / package).rglob("*.py"))
    names = (".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths if "compat" not in path.parts)
    write_file(tmp_path / "everything.py", "\n".join(f"import {name}" for name in names if "__" not in name))

    result = run_without_linux(tmp_path, "everything")

    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("command", "code", "expected"),
    [("remove-node worker-1", 0, "worker-1"), ("rollout status", 5, "has had no rollout")],
)
def test_command_logs_in_with_a_client_certificate(tmp_path: Path, command: str, code: int, expected: str) -> None:
    cluster = KubeCluster()
    tls = build_server_context()
    cluster.kinds.append(("v1", "pods", "Pod", True))
    applied = node_annotations.AppliedConfiguration(
        cluster="demo", instance_group="nodes", revision="r", config_hash="", agents_version="0.3.0"
    )
    annotations = {node_annotations.CONFIGURATION_ANNOTATION: node_annotations.format_annotation(applied)}
    for name, labels in (("control-1", {"node-role.kubernetes.io/control-plane": ""}), ("worker-1", {})):
        cluster.put(f"/api/v1/nodes/{name}", {"metadata": {"name": name, "labels": labels, "annotations": annotations}})
    tls.verify_mode = ssl.CERT_REQUIRED
    with http_server(cluster.answer, tls=tls) as server:
        write_file(tmp_path / ".kube/config", build_kubeconfig({"server": server.url}, ADMIN.as_user()))
        result = run_without_linux(tmp_path, "nodeup.cli", *command.split())

    output = result.stdout + result.stderr
    assert (result.returncode, expected in output) == (code, True), output


def test_files_are_copied_and_commands_time_out(tmp_path: Path) -> None:
    program = """if True:
        import datetime, pathlib, agents.errors, agents.host.atomic, agents.host.command as command
        home = pathlib.Path.home()
        agents.host.atomic.durable_copy(home / "program.py", home / "copy", mode=0o600)
        try:
            command.run_command(["sleep", "60"], timeout=datetime.timedelta(seconds=0.1))
        except agents.errors.AgentError as error:
            print(error)
    """
    write_file(tmp_path / "program.py", program)
    in_progress = tmp_path / f".copy.{os.getpid()}-1.node-agents-new"
    in_progress.touch()

    result = run_without_linux(tmp_path, "program")

    assert "sleep" in result.stdout, result.stderr
    assert ((tmp_path / "copy").read_text(), in_progress.exists()) == (program, True)


def test_memory_file_has_no_name_without_memfd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with create_memory_file(b"key") as name:
        assert (Path(name).read_bytes(), Path(name).read_bytes(), Path(name).stat().st_nlink) == (b"key", b"key", 0)
