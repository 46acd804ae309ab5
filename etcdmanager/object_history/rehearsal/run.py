"""Run a rehearsal: start etcd and the components in a sandbox, read every object, and compare with the live cluster."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import (
    AccessError,
    AgentError,
    DeadlineError,
    NotFoundError,
    RefusedError,
    SpecError,
    TransientError,
    none_on_error,
)
from agents.host import strict_paths
from agents.host.local import LocalHost
from agents.host.machine import (
    read_memory_bytes,
)
from agents.host.user_files import read_user_file
from agents.kube.access import KubeAccess
from agents.kube.api import KubeApi
from agents.values.counts import count_of, format_names
from agents.values.sizes import format_size
from agents.values.versions import Version
from etcdmanager.object_history.apiserver.launcher import (
    ScratchApiServer,
    build_files,
    read_failure_reason,
    run_etcd,
    run_server,
)
from etcdmanager.object_history.apiserver.static_pod import ENCRYPTION_FLAG, ComponentContainer
from etcdmanager.object_history.apiserver.view import READY_PATH, write_scratch_database
from etcdmanager.object_history.apiserver.view_contents import select_keys
from etcdmanager.object_history.rehearsal.flags import (
    ETCD_URL,
    OWN_FILES,
    SERVER_NAME,
    TOKEN_FLAG,
    build_rehearsal_flags,
    get_secure_port,
    list_unchecked_features,
)
from etcdmanager.object_history.rehearsal.live_comparison import ApiVersion, compare_apis, describe_api, find_pod_losses
from etcdmanager.object_history.rehearsal.objects import (
    ObjectReader,
    ReadResult,
    StoredObjects,
    group_by_resource,
    is_built_in,
)
from etcdmanager.object_history.rehearsal.report import RehearsalReport
from etcdmanager.object_history.rehearsal.sandbox import build_root, enter_sandbox
from etcdmanager.stored.backups.restoring.scratch_etcd import SCRATCH_CLIENT_URL
from etcdmanager.stored.backups.scratch_directory import blocking_scratch_directory

if TYPE_CHECKING:
    from etcdmanager.object_history.timeline.model import KeyState

#: A webhook that fails closed would keep kube-apiserver from updating its default roles, and the server would exit.
_ADMISSION_WEBHOOKS = (b"/registry/mutatingwebhookconfigurations/", b"/registry/validatingwebhookconfigurations/")
#: The memory for etcd, kube-apiserver and its binary on an empty cluster, and for each other component.
_BASE_MEMORY_BYTES = 512 << 20
_COMPONENT_MEMORY_BYTES = 160 << 20
#: kube-apiserver's informers hold decoded pods, nodes and Secrets, which are several times larger than in etcd.
_MEMORY_PER_STORED_BYTE = 4
#: If objects that kube-apiserver needs are unreadable, it exits after 30 s with an error that does not name them.
_EARLY_READ_AFTER = timedelta(seconds=15)
_REQUEST_TIMEOUT = timedelta(seconds=90)
_COMPONENT_TIMEOUT = timedelta(minutes=1)
_POLL_INTERVAL = timedelta(milliseconds=50)
#: Every component logs this after it has validated its flags and loaded its files.
_STARTED_LINE = b"Serving securely on"
#: Every component reads this ConfigMap at startup. The request fails if only a webhook can authorize it.
_FIRST_REQUEST = "extension-apiserver-authentication"
#: Abstract unix sockets belong to a network namespace.
_ABSTRACT_SOCKET = b"unix:///@"


@dataclass(frozen=True, slots=True, kw_only=True)
class Component:
    """A container of a static pod, and the binary to run for it."""

    container: ComponentContainer
    binary: Path


@dataclass(frozen=True, slots=True, kw_only=True)
class RehearsalSetup:
    """The control plane to rehearse. All paths are absolute."""

    api_server: Component
    #: kube-controller-manager and kube-scheduler, which are only checked to start.
    others: tuple[Component, ...] = ()
    etcd: Path
    #: A directory whose files take the place of the node's files with the same paths, or None to use the node's files.
    replacements: Path | None = None


def rehearse(
    setup: RehearsalSetup, state: KeyState, *, scratch: Path, open_live_api: Callable[[], KubeApi]
) -> RehearsalReport:
    """Rehearse a control plane on a copy of `state`.

    The live cluster is asked for objects that are unreadable, and for all built-in objects if its version is later.

    Raises:
        RefusedError: If the machine has too little free memory or disk space.
        AccessError: If this process is not root on Linux.
    """
    if not strict_paths.is_dir(Path("/proc/self/ns")):
        raise AccessError(
            "cannot isolate the rehearsal from the cluster: this system has no Linux namespaces",
            hint="run this command as root on a control-plane node",
        )
    served = select_keys(state)
    keys = [key for key in served if not key.startswith(_ADMISSION_WEBHOOKS)]
    _require_free_memory(sum(map(state.stored_bytes, keys)), len(setup.others))
    report = RehearsalReport(not_checked=list_unchecked_features(setup.api_server.container))
    report.not_checked += ["aggregated APIs"] if len(served) < len(state) else []
    report.not_checked += ["admission webhooks"] if len(keys) < len(served) else []
    live_version = none_on_error(AgentError, lambda: _read_version(open_live_api))
    with (
        blocking_scratch_directory(scratch) as work_dir,
        write_scratch_database(state, keys, work_dir),
        enter_sandbox(scratch) as sandbox,
    ):
        rehearsal = _Rehearsal(setup, state, group_by_resource(keys), work_dir, sandbox, report, live_version)
        result = asyncio.run(rehearsal.run())
    _compare_with_live_cluster(result, rehearsal.older_api, open_live_api, report)
    return report


@dataclass(frozen=True, slots=True)
class _Rehearsal:
    """The part of a rehearsal that runs in the sandbox. It adds its findings to `report`."""

    setup: RehearsalSetup
    state: KeyState
    resources: Sequence[StoredObjects]
    work_dir: Path
    sandbox: Path
    report: RehearsalReport
    #: None if the live cluster does not respond.
    live_version: Version | None
    #: Filled if the rehearsed server has an earlier minor version than the live cluster.
    older_api: dict[str, ApiVersion] = field(default_factory=dict)

    async def run(self) -> ReadResult:
        container = self.setup.api_server.container
        command = [*self._build_root(self.setup.api_server), *build_rehearsal_flags(container)]
        access = self._write_credentials()
        log_path = self.work_dir / f"{container.program}.log"
        async with (
            run_etcd(self.setup.etcd, self.work_dir, [f"--listen-client-urls={SCRATCH_CLIENT_URL},{ETCD_URL}"]) as etcd,
            run_server(command, log_path, container.environment) as process,
        ):
            server = ScratchApiServer(access=access, etcd=etcd, process=process, log_path=log_path)
            try:
                return await self._check(server)
            except AgentError as error:
                # A request fails a moment before the exit of the server is noticed.
                with suppress(TimeoutError):
                    await asyncio.wait_for(process.wait(), 1)
                if process.returncode is not None and process.returncode > 0:
                    self.report.problems.append(f"kube-apiserver does not start: {read_failure_reason(log_path)}")
                    return ReadResult()
                server.require_running()
                if not isinstance(error, DeadlineError):
                    raise
                self.report.problems.append(f"kube-apiserver does not become ready: {error.__cause__}")
                return ReadResult()

    async def _check(self, server: ScratchApiServer) -> ReadResult:
        await server.wait_for("/livez/ping")
        if _ABSTRACT_SOCKET in (self._read_flag_file(ENCRYPTION_FLAG) or b""):
            self.report.passed.append("kube-apiserver accepts its flags and files")
            self.report.not_checked.append("all objects, because a KMS plugin listens on an abstract socket")
            return ReadResult()
        await self._wait_until_ready(server)
        with KubeApi(server.access, timeout=_REQUEST_TIMEOUT) as api:
            version = api.get("/version")["gitVersion"]
            if self.live_version and Version.parse(version).minor < self.live_version.minor:
                self.older_api.update(describe_api(api))
        self.report.passed.append(f"kube-apiserver {version} accepts its flags and files, and becomes ready")
        result, _ = await asyncio.gather(
            asyncio.to_thread(self._read, server, self.resources),
            asyncio.gather(*map(self._check_component, self.setup.others)),
        )
        self.report.passed.append(
            f"read {count_of(result.objects, 'object')} of {count_of(result.resources, 'resource')}"
        )
        self.report.not_checked.extend(f"{name}, which need a conversion webhook" for name in result.need_conversion)
        if self.older_api:
            with KubeApi(server.access, timeout=_REQUEST_TIMEOUT) as api:
                self.report.losses |= find_pod_losses(api, result.page_sizes)
        self.report.is_compared = self.live_version is not None
        return result

    async def _wait_until_ready(self, server: ScratchApiServer) -> None:
        """Wait until the server is ready. If it never is, report the unreadable objects that may be the cause."""
        with suppress(DeadlineError):
            await server.wait_for(READY_PATH, timeout=_EARLY_READ_AFTER)
            return
        early = ReadResult()
        # A server that is only slow may still refuse requests, and its discovery documents may be incomplete.
        with suppress(TransientError, NotFoundError):
            early = await asyncio.to_thread(self._read, server, list(filter(is_built_in, self.resources)))
        try:
            await server.wait_for(READY_PATH)
        except DeadlineError, SpecError:
            for objects in early.unreadable:
                if objects.error:
                    self.report.add_unreadable(objects)
            raise

    def _read(self, server: ScratchApiServer, resources: Sequence[StoredObjects]) -> ReadResult:
        with KubeApi(server.access, timeout=_REQUEST_TIMEOUT) as api:
            return ObjectReader(api).read_all(resources, self.state)

    async def _check_component(self, component: Component) -> None:
        """Start a component against the rehearsal's API server, and stop it as soon as it serves requests."""
        container = component.container
        command = [*self._build_root(component), *container.flags, "--bind-address=127.0.0.1"]
        log_path = self.work_dir / f"{container.program}.log"
        deadline = time.monotonic() + _COMPONENT_TIMEOUT.total_seconds()
        async with run_server(command, log_path, container.environment) as process:
            while process.returncode is None and time.monotonic() < deadline:
                if _STARTED_LINE in log_path.read_bytes():
                    self.report.passed.append(f"{container.program} accepts its flags and files")
                    return
                await asyncio.sleep(_POLL_INTERVAL.total_seconds())
            reason = read_failure_reason(log_path) if (process.returncode or 0) > 0 else ""
        if not reason:
            self.report.not_checked.append(f"{container.program}, which neither started nor reported an error")
        elif _FIRST_REQUEST in reason:
            self.report.not_checked.append(f"{container.program}, whose requests the isolated API server rejects")
        else:
            self.report.problems.append(f"{container.program} does not start: {reason}")

    def _build_root(self, component: Component) -> list[str]:
        root = self.sandbox / component.container.program
        return build_root(root, component.container, binary=component.binary, replacements=self.setup.replacements)

    def _write_credentials(self) -> KubeAccess:
        """Add a serving certificate and an administrator's token to those that the cluster has."""
        container = self.setup.api_server.container
        files, access = build_files(port=get_secure_port(container), now=datetime.now(UTC), server_name=SERVER_NAME)
        tokens = self._read_flag_file(TOKEN_FLAG)
        if tokens is None and (path := container.get_flag(TOKEN_FLAG)):
            self.report.problems.append(
                f"kube-apiserver does not start: {TOKEN_FLAG}: {path} does not exist in its pod"
            )
        # Members of system:masters are not subject to any authorizer, so no authorization webhook is called.
        files[Path("tokens.csv")] = access.token.reveal() + b",rehearsal,rehearsal,system:masters\n" + (tokens or b"")
        directory = self.sandbox / container.program / OWN_FILES.relative_to("/")
        directory.mkdir()
        for name, content in files.items():
            (directory / name).write_bytes(content)
        return access

    def _read_flag_file(self, flag: str) -> bytes | None:
        """Return the file that a flag of kube-apiserver names, or None if there is no such flag or file."""
        container = self.setup.api_server.container
        path = self.sandbox / container.program / container.get_flag(flag).lstrip("/")
        return read_user_file(path) if strict_paths.is_file(path) else None


def _read_version(open_api: Callable[[], KubeApi]) -> Version:
    with open_api() as api:
        return Version.parse(api.get("/version")["gitVersion"])


def _compare_with_live_cluster(
    result: ReadResult, older: Mapping[str, ApiVersion], open_live_api: Callable[[], KubeApi], report: RehearsalReport
) -> None:
    """Report unreadable objects as problems, unless the live cluster cannot return them either.

    `older` is the API of the rehearsed server if the live cluster has a later minor version, and is otherwise empty.
    """
    if not (result.unreadable or older):
        return
    known = []
    try:
        with open_live_api() as api:
            reader = ObjectReader(api)
            known = [objects for objects in result.unreadable if not reader.is_any_readable(objects.examples)]
            if older:
                compare_apis(older, api, result.page_sizes, report)
    except AgentError as error:
        report.is_compared = False
        report.not_checked.append(f"whether the live cluster can read more than this server ({error})")
    report.warnings += [f"already the case in the live cluster: {objects}" for objects in known]
    for objects in result.unreadable:
        if objects in known or (older and objects.are_generated):
            report.losses[f"stored {objects.resource}"] = format_names(objects.names)
        else:
            report.add_unreadable(objects)


def _require_free_memory(data_bytes: int, other_components: int) -> None:
    needed = _BASE_MEMORY_BYTES + other_components * _COMPONENT_MEMORY_BYTES + data_bytes * _MEMORY_PER_STORED_BYTE
    available = read_memory_bytes(LocalHost(), "MemAvailable")
    if available is not None and available < needed:
        raise RefusedError(
            f"not enough memory for a rehearsal: {format_size(available)} are available, "
            f"but about {format_size(needed)} are needed",
            code="rehearsal-memory",
            hint="free some memory, or rehearse on a larger control-plane node",
        )
