"""Run the real Patroni and PostgreSQL for the pods of a StatefulSet.

PATRONI names Patroni's program, and POSTGRES the server's. Both come from Debian's packages, installed or unpacked.
"""

from __future__ import annotations

import json
import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.etcdmanager.workloads.client import Client
from tests.etcdmanager.workloads.kubelet import request_token
from tests.fakes.issued_certificates import get_test_ca
from tests.support.kube_api_server import require_program
from tests.support.ports import free_ports


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    port: int
    rest_port: int
    directory: Path

    def query(self, sql: str) -> str | None:
        """Return the output of a statement, or None if it fails."""
        psql = Path(os.environ["POSTGRES"]).with_name("psql")
        argv = [psql, f"postgresql://postgres@127.0.0.1:{self.port}/postgres", "-XAtc", sql]
        done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=60, env=_build_environment())
        return None if done.returncode else done.stdout.strip()


def require_programs() -> None:
    require_program("PATRONI", "Patroni")
    require_program("POSTGRES", "the PostgreSQL server")


@contextmanager
def running_member(api: Client, pod: dict, log_path: Path, *, use_endpoints: bool) -> Iterator[Member]:
    """Run Patroni under a pod's name, and with its token."""
    port, rest_port = free_ports(2)
    # PostgreSQL refuses to run as root, and other users cannot enter pytest's directories.
    user = pwd.getpwnam("nobody") if os.geteuid() == 0 else None
    identity = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []} if user else {}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="patroni-")))
        if user:
            os.chown(directory, user.pw_uid, user.pw_gid)
        member = Member(port=port, rest_port=rest_port, directory=directory)
        files = {
            "ca.crt": get_test_ca().certificate_pem.decode(),
            "kubeconfig": json.dumps(_build_kubeconfig(api, pod, directory)),
            "patroni.yaml": json.dumps(_build_config(member, pod, use_endpoints=use_endpoints)),
        }
        for name, content in files.items():
            (directory / name).write_text(content)
            (directory / name).chmod(0o644)
        process = subprocess.Popen(
            [os.environ["PATRONI"], "patroni.yaml"],
            cwd=directory,
            env={**_build_environment(), "KUBECONFIG": str(directory / "kubeconfig"), "HOME": str(directory)},
            stdout=stack.enter_context(log_path.open("wb")),
            stderr=subprocess.STDOUT,
            **identity,
        )
        try:
            yield member
        finally:
            _stop(process, directory)


def _stop(patroni: subprocess.Popen, directory: Path) -> None:
    """Let Patroni stop PostgreSQL, which runs in a session of its own. Kill both if that takes too long."""
    patroni.terminate()
    try:
        patroni.wait(30)
    except subprocess.TimeoutExpired:
        patroni.kill()
        patroni.wait()
    with suppress(FileNotFoundError, ProcessLookupError):
        os.kill(int((directory / "data/postmaster.pid").read_text().split()[0]), signal.SIGQUIT)


def _build_environment() -> dict[str, str]:
    """Return the variables with which unpacked packages find their libraries."""
    libraries = Path(os.environ["PATRONI"]).parents[1] / "lib"
    return {
        "PATH": "/usr/bin:/bin",
        "PYTHONPATH": str(libraries / "python3/dist-packages"),
        "LD_LIBRARY_PATH": ":".join(map(str, libraries.glob("*-linux-gnu"))),
    }


def _build_kubeconfig(api: Client, pod: dict, directory: Path) -> dict:
    cluster = {"server": f"https://127.0.0.1:{api.connections.port}", "certificate-authority": f"{directory}/ca.crt"}
    return {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": request_token(api, pod)}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }


def _build_config(member: Member, pod: dict, *, use_endpoints: bool) -> dict:
    rest_address = f"127.0.0.1:{member.rest_port}"
    address = f"127.0.0.1:{member.port}"
    return {
        "scope": "pg",
        "name": pod["metadata"]["name"],
        "restapi": {"listen": rest_address, "connect_address": rest_address},
        "kubernetes": {
            "context": "test",
            "namespace": pod["metadata"]["namespace"],
            "labels": {"app": "pg"},
            "use_endpoints": use_endpoints,
            # Patroni only writes this address into the Endpoints, which refuse a loopback address.
            "pod_ip": pod["status"]["podIP"],
        },
        "bootstrap": {"initdb": ["data-checksums", "no-sync"], "dcs": {"postgresql": {"use_pg_rewind": True}}},
        "postgresql": {
            "listen": address,
            "connect_address": address,
            "bin_dir": str(Path(os.environ["POSTGRES"]).parent),
            "data_dir": f"{member.directory}/data",
            "pgpass": f"{member.directory}/pgpass",
            "parameters": {"unix_socket_directories": str(member.directory), "fsync": "off"},
            "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
            "authentication": {
                "superuser": {"username": "postgres", "password": "made-up"},
                "replication": {"username": "standby", "password": "made-up"},
            },
        },
    }
