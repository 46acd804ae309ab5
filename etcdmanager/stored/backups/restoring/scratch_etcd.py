"""Run a temporary, private, single-member etcd that listens only on unix sockets.

    a backup ──restored─┐
                        ├──▶ scratch directory ──▶ etcd ──▶ a client, for verification, a drill or a backup
    a data dir ──copied─┘

If this process is killed, the etcd is killed too. Its files are deleted when the next scratch directory is created
in the same parent.
"""

from __future__ import annotations

import asyncio
import errno
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import DeadlineError, RefusedError, TransientError, VerificationError
from agents.host import strict_paths
from agents.host.child import start_child
from agents.host.local import LocalHost
from etcdmanager.etcd.binaries import EtcdBinaryFinder
from etcdmanager.etcd.log_line import find_exit_reason
from etcdmanager.peering.messages import OperationProgress
from etcdmanager.stored.backups.formats.restorable import parse_data_version
from etcdmanager.stored.backups.progress import ProgressCallback
from etcdmanager.stored.backups.restoring.local_etcd import find_etcd_for_data
from etcdmanager.stored.backups.restoring.restore import RestoreParameters, SnapshotEdit, prepare_restore
from etcdmanager.stored.backups.restoring.restore_tool import build_binaries_report
from etcdmanager.stored.backups.scratch_directory import scratch_directory
from etcdmanager.stored.backups.stalls import timeout_on_stall, watch_process_activity
from etcdmanager.stored.backups.storage.store import BackupStore

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient

SCRATCH_NAME = "scratch"
_CLIENT_SOCKET = "client:1"
#: etcd requires a port in unix URLs, and creates a socket with this name in its working directory.
SCRATCH_PEER_URL = "unix://peer:1"
#: The client URL for a process that runs in the parent of etcd's data directory.
SCRATCH_CLIENT_URL = f"unix://{_CLIENT_SOCKET}"
#: Arguments for `run_scratch_etcd` if the data directory has no write-ahead log yet.
NEW_CLUSTER_ARGUMENTS = (
    f"--initial-cluster={SCRATCH_NAME}={SCRATCH_PEER_URL}",
    f"--initial-advertise-peer-urls={SCRATCH_PEER_URL}",
)
_RESTORE_STALL_TIMEOUT = timedelta(minutes=5)
#: Errors that no backup can cause. Go has the same texts for them as the C library.
_MACHINE_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.ENOMEM, errno.EMFILE, errno.EACCES, errno.EROFS, errno.EADDRINUSE)
#: Interval for polling whether etcd is ready.
_POLL_INTERVAL = timedelta(milliseconds=100)
_STOP_SECONDS = 10
#: The pipe to stdin closes when this process dies, whatever the cause.
_WATCHDOG_PROGRAM = "import os, sys; sys.stdin.read(); os.kill(int(sys.argv[1]), 9)"


@asynccontextmanager
async def run_etcd_from_backup(
    backups: BackupStore,
    backup: str,
    *,
    written_by: str,
    scratch: Path,
    directories: Sequence[str],
    edit: SnapshotEdit | None = None,
) -> AsyncIterator[EtcdClient]:
    """Restore a backup under `scratch` without bumping its revision, start etcd on it and yield a client.

    `written_by` is the etcd version that wrote the backup, and `directories` lists additional directories to search for
    etcd binaries. Raises the errors of `prepare_restore` and `run_scratch_etcd`.

    Raises:
        NotFoundError: If no suitable etcd is installed (`etcd-binary-missing`).
    """
    finder = EtcdBinaryFinder(LocalHost(), directories)
    manifest = await asyncio.to_thread(backups.read_manifest, backup)
    selected = find_etcd_for_data(finder, parse_data_version(written_by, manifest.storage_version if manifest else ""))
    binaries = [build_binaries_report(installed) for installed in (selected, *finder.find_all())]
    async with scratch_directory(scratch) as work_dir:
        order = RestoreParameters(
            backup=backup,
            incoming=work_dir / "data",
            name=SCRATCH_NAME,
            initial_cluster={SCRATCH_NAME: (SCRATCH_PEER_URL,)},
            token=SCRATCH_NAME,
            etcd_version=str(selected.version),
            # Keep the original revisions, because the recorded HashKV and the live cluster's keys refer to them.
            bump_revision=0,
            edit=edit,
        )
        await prepare_restore(order, backups=backups, binaries=binaries, deadline=_RESTORE_STALL_TIMEOUT)
        async with run_scratch_etcd(order.incoming, etcd=Path(selected.etcd)) as client:
            yield client


@asynccontextmanager
async def run_scratch_etcd(
    data_dir: Path,
    *,
    etcd: Path,
    name: str = SCRATCH_NAME,
    deadline: timedelta = timedelta(seconds=60),
    arguments: Sequence[str] = (),
    report: ProgressCallback | None = None,
) -> AsyncIterator[EtcdClient]:
    """Run a temporary etcd for the duration of a `with` block, and yield a client for it.

    The client is yielded when etcd is ready and any alarms stored in the data have been cleared. `data_dir` must have
    been restored as a single-member cluster, with the member name `name` and the peer URL `SCRATCH_PEER_URL`, unless
    `arguments` force a single-member cluster.

    Raises:
        VerificationError: If etcd exits before it is ready, which means that it cannot open the data.
        RefusedError: If etcd was killed. This does not imply that the data is bad.
        DeadlineError: If etcd is neither ready nor loading data for the time `deadline`. The data may be good too.
    """
    from etcdmanager.etcd.client import EtcdClient
    from etcdmanager.etcd.inherited_alarms import disarm_inherited_alarms

    work_dir = data_dir.parent
    log_path = work_dir / "etcd.log"
    # On some CPU architectures, etcd refuses to start unless this variable is set.
    environment = {"ETCD_UNSUPPORTED_ARCH": os.uname().machine}
    with log_path.open("wb") as output:
        process = await start_child(
            [*_build_etcd_command(etcd, data_dir, name), *arguments],
            output=output,
            environment=environment,
            directory=work_dir,
        )
    raise_oom_score(process.pid)
    try:
        with _short_path(work_dir) as short:
            async with kill_if_orphaned(process.pid), EtcdClient([f"unix://{short}/{_CLIENT_SOCKET}"]) as client:
                try:
                    async with timeout_on_stall(deadline) as record, _watch_startup(process.pid, record, report):
                        await _wait_until_ready(client, process, log_path)
                except TimeoutError as error:
                    raise DeadlineError(
                        f"timed out waiting for etcd to serve the backup, with no progress for {deadline}: "
                        f"{_read_exit_reason(log_path)}",
                        code="verify-deadline",
                    ) from error
                await disarm_inherited_alarms(client)
                yield client
    finally:
        await _stop_process(process)


def raise_oom_score(pid: int) -> None:
    """Make the OOM killer choose this process instead of the real etcd member on the same machine."""
    with suppress(OSError):
        Path(f"/proc/{pid}/oom_score_adj").write_text("1000")


@asynccontextmanager
async def kill_if_orphaned(pid: int) -> AsyncIterator[None]:
    """Have a child killed if this process dies in the block, on a system whose kernel cannot do so, such as macOS.

    On Linux, `start_child` has already arranged that.
    """
    if strict_paths.exists(Path("/proc/self")):
        yield
        return
    watchdog = await asyncio.create_subprocess_exec(
        sys.executable, "-I", "-c", _WATCHDOG_PROGRAM, str(pid), stdin=asyncio.subprocess.PIPE, start_new_session=True
    )
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            watchdog.kill()
        await watchdog.wait()


def _watch_startup(
    pid: int, record_progress: Callable[[], None], report: ProgressCallback | None
) -> AbstractAsyncContextManager[None]:
    started = time.monotonic()

    def on_activity() -> None:
        record_progress()
        if report is not None:
            report(OperationProgress(stage="start etcd", message=f"loading for {time.monotonic() - started:.0f}s"))

    return watch_process_activity(pid, on_activity)


def _build_etcd_command(etcd: Path, data_dir: Path, name: str) -> list[str]:
    return [
        str(etcd),
        f"--data-dir={data_dir}",
        f"--name={name}",
        f"--listen-client-urls={SCRATCH_CLIENT_URL}",
        f"--advertise-client-urls={SCRATCH_CLIENT_URL}",
        f"--listen-peer-urls={SCRATCH_PEER_URL}",
        "--logger=zap",
        "--log-level=warn",
        # Disable the quota, because a full database must open too.
        "--quota-backend-bytes=-1",
    ]


@contextmanager
def _short_path(directory: Path) -> Iterator[str]:
    """Yield a short path to `directory` for use in this process.

    A unix socket path is limited to 107 bytes on Linux and 103 on macOS, and the data directory's path may be longer.
    A path in /proc is preferred to a symlink, because it leaves nothing behind if the process is killed.
    """
    if not (hasattr(os, "O_PATH") and strict_paths.is_dir(Path("/proc/self/fd"))):
        # TMPDIR may itself be too long.
        with tempfile.TemporaryDirectory(prefix="etcd-manager-", dir="/tmp") as parent:
            link = Path(parent, "etcd")
            link.symlink_to(directory.absolute())
            yield str(link)
        return
    descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)


async def _wait_until_ready(client: EtcdClient, process: asyncio.subprocess.Process, log_path: Path) -> None:
    """Wait until etcd responds to a read that requires a raft leader."""
    while True:
        if process.returncode is not None and process.returncode < 0:
            raise RefusedError(
                f"etcd was killed while opening the backup: {_read_exit_reason(log_path)}",
                code="scratch-etcd-killed",
                hint="check dmesg for an out-of-memory kill, and if there was one, retry on a machine with more memory",
            )
        if process.returncode is not None:
            raise _explain_failed_start(_read_exit_reason(log_path))
        try:
            await client.count(deadline=timedelta(seconds=10))
        except TransientError, DeadlineError:
            await asyncio.sleep(_POLL_INTERVAL.total_seconds())
        else:
            return


def _explain_failed_start(reason: str) -> RefusedError | VerificationError:
    """Blame the backup only if etcd does not name a shortage of this machine."""
    if any(os.strerror(number).lower() in reason.lower() for number in _MACHINE_ERRORS):
        return RefusedError(
            f"etcd cannot start on this machine: {reason}",
            code="scratch-etcd-failed",
            hint="fix that cause, or retry on another machine",
        )
    return VerificationError(f"etcd failed to start from the backup: {reason}", code="backup-does-not-boot")


async def _stop_process(process: asyncio.subprocess.Process) -> None:
    if process.returncode is not None:
        return
    process.terminate()
    try:
        await asyncio.wait_for(process.wait(), _STOP_SECONDS)
    except TimeoutError:
        process.kill()
        await process.wait()


def _read_exit_reason(path: Path) -> str:
    lines = path.read_text(errors="replace").strip().splitlines() if strict_paths.exists(path) else []
    return find_exit_reason(lines)[-500:] or "(no output)"
