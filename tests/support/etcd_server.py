"""Run a real single-member etcd on free loopback ports for the duration of a test."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.proto import rpc_pb2
from etcdmanager.etcd.responses import Alarm
from tests.support.etcd_binaries import etcd_binaries
from tests.support.go_settings import get_go_settings
from tests.support.ports import free_port


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningEtcd:
    """A running etcd's client URL and files, and its process for tests that stop or kill it."""

    url: str
    data_dir: Path
    binaries: Path
    process: subprocess.Popen[bytes]


@contextmanager
def running_etcd(
    directory: Path,
    *,
    version: str = "default",
    arguments: tuple[str, ...] = (),
    environment: Mapping[str, str] | None = None,
) -> Iterator[RunningEtcd]:
    """Run etcd with its data in `directory`/data, and wait until it serves clients.

    Skip the test if the binaries are missing.
    """
    binaries = etcd_binaries(version)
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    data = directory / "data"
    log = (directory / "etcd.log").open("wb")
    process = subprocess.Popen(
        [
            str(binaries / "etcd"),
            f"--data-dir={data}",
            "--name=one",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=one={peer}",
            *arguments,
        ],
        stdout=log,
        stderr=subprocess.STDOUT,
        env={"PATH": "/usr/bin:/bin", **get_go_settings(), **(environment or {})},
    )
    try:
        _wait_until_serving(int(client.rpartition(":")[2]), process)
        yield RunningEtcd(url=client, data_dir=data, binaries=binaries, process=process)
    finally:
        process.kill()
        process.wait()
        log.close()


def _wait_until_serving(port: int, process: subprocess.Popen[bytes]) -> None:
    """Wait for a response on the client port. etcd opens the port before it has created its data directory."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        assert process.poll() is None, "etcd exited unexpectedly; see etcd.log"
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
            # Unlike /health, this route also succeeds if the data has an alarm.
            connection.request("GET", "/version")
            if connection.getresponse().status == HTTPStatus.OK:
                return
        time.sleep(0.05)
    msg = f"etcd does not respond on port {port} after 60 s"
    raise AssertionError(msg)


async def raise_alarm(client: EtcdClient, alarm: Alarm, *, member_id: int) -> None:
    """Raise an etcd alarm, as a member does if it runs out of space or detects corruption."""
    activate = client.channel.unary_unary(
        "/etcdserverpb.Maintenance/Alarm",
        request_serializer=rpc_pb2.AlarmRequest.SerializeToString,
        response_deserializer=rpc_pb2.AlarmResponse.FromString,
    )
    name = rpc_pb2.AlarmType.Name(alarm.value)
    await activate(rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member_id, alarm=name))
