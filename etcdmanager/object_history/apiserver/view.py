"""Serve a past state of the cluster through a read-only scratch kube-apiserver."""

from __future__ import annotations

import logging
import os
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import IO, TYPE_CHECKING

from agents.errors import SpecError
from agents.host import strict_paths
from agents.host.command import run_command
from etcdmanager.etcd.disk_space import SpaceNeed, require_space
from etcdmanager.object_history.apiserver.launcher import DATABASE, ScratchApiServer, launch_api_server
from etcdmanager.object_history.apiserver.locate import ENCRYPTION_HINT, ApiServerSetup
from etcdmanager.object_history.apiserver.view_contents import (
    find_service_cidrs,
    list_webhook_converted_resources,
    select_keys,
)
from etcdmanager.object_history.objects.names import parse_object_key
from etcdmanager.stored.backups.contents.kubernetes_value import is_encrypted
from etcdmanager.stored.backups.formats.bolt_writer import write_database
from etcdmanager.stored.backups.formats.keyspace import StoredValue

if TYPE_CHECKING:
    from etcdmanager.object_history.timeline.model import KeyState

log = logging.getLogger(__name__)

#: Space for etcd's two preallocated WAL files, and a reserve for the other programs that use the file system.
_RESERVE_BYTES = 512 << 20
#: Requests are served from etcd, so they do not depend on the informers, which load all pods and Secrets.
READY_PATH = "/readyz?exclude=informer-sync"
#: With this feature, kube-apiserver creates a Lease for itself and deletes the expired Leases of the cluster's servers.
_IDENTITY_GATE = "APIServerIdentity"


@contextmanager
def prepare_view(state: KeyState, setup: ApiServerSetup, work_dir: Path) -> Iterator[ApiServerSetup]:
    """Write the database for `serve_view`, and yield the setup to serve it with. `state` is not read afterwards.

    The database file has no name once etcd runs, so the kernel frees it whenever this process and its etcd exit.

    Raises:
        RefusedError: If `work_dir` has too little free space.
    """
    with write_scratch_database(state, select_keys(state), work_dir) as encrypted:
        setup = _add_keys(setup, encrypted) if encrypted else setup
        if converted := list_webhook_converted_resources(state):
            log.warning("a view calls no conversion webhooks, so request these versions: %s", ", ".join(converted))
        yield replace(setup, flags=_build_view_flags(setup, find_service_cidrs(state)))


@contextmanager
def write_scratch_database(state: KeyState, keys: Sequence[bytes], work_dir: Path) -> Iterator[set[str]]:
    """Write the database that a scratch etcd starts from, and yield the resources that are encrypted at rest.

    `keys` must be ordered by revision.

    Raises:
        RefusedError: If `work_dir` has too little free space.
    """
    _require_free_space(work_dir, sum(state.stored_bytes(key) for key in keys))
    encrypted: set[str] = set()

    def read(key: bytes) -> StoredValue:
        stored = state.get(key)
        if is_encrypted(stored.value) and (name := parse_object_key(key)):
            encrypted.add(name.qualified_resource)
        return stored

    with _create_database_file(work_dir / DATABASE) as file:
        write_database(file, map(read, keys), revision=state.revision)
        file.flush()
        yield encrypted


@contextmanager
def _create_database_file(path: Path) -> Iterator[IO[bytes]]:
    """Yield a new file that etcd can open at `path`. If the system has /proc, `path` only links to an unnamed file."""
    path.parent.mkdir(parents=True)
    descriptors = Path(f"/proc/{os.getpid()}/fd")
    if not strict_paths.is_dir(descriptors):
        with path.open("x+b") as named:
            yield named
        return
    with tempfile.TemporaryFile(dir=path.parent) as file:
        path.symlink_to(descriptors / str(file.fileno()))
        yield file


@asynccontextmanager
async def serve_view(setup: ApiServerSetup, work_dir: Path) -> AsyncIterator[ScratchApiServer]:
    """Serve the database that `prepare_view` wrote, and yield the server when it is ready.

    Raises the errors of `launch_api_server` and `ScratchApiServer.wait_for`.
    """
    async with launch_api_server(setup, work_dir) as server:
        await server.wait_until_started()
        await server.wait_for(READY_PATH)
        yield server


def _add_keys(setup: ApiServerSetup, encrypted: set[str]) -> ApiServerSetup:
    """Return a setup that can decrypt, or else warn. The view can still serve all other resources."""
    advice = ENCRYPTION_HINT
    try:
        setup = setup.with_encryption_config()
    except SpecError as error:
        advice = f"{error}; {error.hint}"
    if not setup.can_decrypt:
        log.warning(
            "%s are encrypted at rest, and reading them needs the cluster's encryption configuration: %s",
            ", ".join(sorted(encrypted)),
            advice,
        )
    return setup


def _build_view_flags(setup: ApiServerSetup, service_cidrs: list[str]) -> tuple[str, ...]:
    flags = [f"--service-cluster-ip-range={','.join(service_cidrs)}"] if service_cidrs else []
    flags += setup.flags
    # --help lists only the feature gates that this version allows to be changed.
    usage = run_command([str(setup.kube_apiserver), "--help"], timeout=timedelta(minutes=1)).stdout
    if f"{_IDENTITY_GATE}=true|false" in usage:
        flags.append(f"--feature-gates={_IDENTITY_GATE}=false")
    return tuple(flags)


def _require_free_space(work_dir: Path, data_bytes: int) -> None:
    need = SpaceNeed(
        purpose="copy the data",
        written_bytes=data_bytes + data_bytes // 8,  # Page headers and padding add a few percent.
        reserve_bytes=_RESERVE_BYTES,
        hint="pass --scratch DIR with a directory on a larger file system",
    )
    require_space(work_dir.parent, need)
