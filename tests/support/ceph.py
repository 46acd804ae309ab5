"""Run a real Ceph in a container from Ceph's demo image: a monitor, one OSD and the object gateway."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

#: The environment variable that selects another image.
IMAGE = "TEST_CEPH_IMAGE"
_DEFAULT_IMAGE = "quay.io/ceph/demo:latest-quincy"
_PORT = 8080
_BUCKET = "state"
_KEY = "ceph-test-key"
_SECRET = "ceph-test-secret"
#: Ceph creates its pools at startup, on a disk that other tests also use.
_START_SECONDS = 240


@dataclass(frozen=True, slots=True, kw_only=True)
class CephServer:
    """The bucket URL and the environment variables that point the agents to Ceph's S3 API."""

    url: str
    environment: Mapping[str, str]


@contextmanager
def ceph_server() -> Iterator[CephServer]:
    """Run Ceph until the block exits. Skip the test if Docker is unavailable."""
    from docker.errors import DockerException
    from testcontainers.core.container import DockerContainer
    from testcontainers.core.wait_strategies import LogMessageWaitStrategy

    try:
        container = DockerContainer(os.environ.get(IMAGE, _DEFAULT_IMAGE))
    except DockerException as error:
        pytest.skip(f"no container engine is available to run Ceph (the default image, or {IMAGE}): {error}")
    variables = {
        "DEMO_DAEMONS": "osd,rgw",
        "MON_IP": "127.0.0.1",
        "CEPH_PUBLIC_NETWORK": "127.0.0.0/8",
        # The gateway would take any other host name for the name of a bucket.
        "RGW_NAME": "localhost",
        "RGW_FRONTEND_PORT": str(_PORT),
        "CEPH_DEMO_UID": "test",
        "CEPH_DEMO_ACCESS_KEY": _KEY,
        "CEPH_DEMO_SECRET_KEY": _SECRET,
        "CEPH_DEMO_BUCKET": _BUCKET,
    }
    container.with_envs(**variables).with_command("demo").with_exposed_ports(_PORT)
    container.waiting_for(LogMessageWaitStrategy("SUCCESS").with_startup_timeout(_START_SECONDS))
    with container:
        endpoint = f"http://{container.get_container_host_ip()}:{container.get_exposed_port(_PORT)}"
        environment = {"S3_ENDPOINT": endpoint, "S3_ACCESS_KEY_ID": _KEY, "S3_SECRET_ACCESS_KEY": _SECRET}
        yield CephServer(url=f"s3://{_BUCKET}", environment=environment)
