"""Start, monitor, stop and adopt the local etcd process. The control loop decides when.

etcd deliberately outlives its manager, so that a crash, kill or upgrade of the manager does not cost the cluster a
member. For this, etcd runs in its own session, logs to a file instead of a pipe and has no parent-death signal, and the
manager's unit sets `KillMode=process`.

The next manager finds etcd through `etcd.run.json` if the boot ID, PID, start time and data directory all match, and
through /proc otherwise. `_ProcessHandle` detects an exit, even of a process that is not a child.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import signal
import stat
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from typing import BinaryIO

from agents.clock import Clock
from agents.codec.decode import decode
from agents.codec.documents import dump_json, load_json
from agents.codec.encode import encode
from agents.codec.fields import OffsetTime
from agents.errors import AgentError, NotFoundError, RefusedError, SpecError, TransientError
from agents.host import strict_paths
from agents.host.exit_reason import find_go_panic
from agents.host.local import LocalHost
from agents.host.machine import read_boot_id
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import Host
from etcdmanager.daemon.member.runtime import procfs
from etcdmanager.daemon.member.runtime.data_dir_users import is_foreign_etcd
from etcdmanager.daemon.member.step import MIN_STABLE_UPTIME, StopGrace
from etcdmanager.etcd.disk_space import SpaceNeed, require_space
from etcdmanager.etcd.log_line import find_exit_reason
from etcdmanager.etcd.shared_log import is_manager_line

log = logging.getLogger(__name__)

#: Time between SIGTERM and SIGKILL for each kind of stop.
#:
#: HAND_OVER allows for transferring the raft leadership, which takes up to one election timeout.
#:
#: CUT_OFF only lets etcd finish its current requests, because a restore's outage starts with this stop and all
#: acknowledged writes are already in the log. Otherwise etcd would wait 7 s for a follower that is also stopping, or 1
#: s for clients to disconnect.
#:
#: COMMIT adds time for etcd's batch of database writes, which it commits every 100 ms, and for a slow disk.
#:
#: UNUSED allows for closing the database, which takes about 50 ms. Otherwise Go's HTTP/2 server would wait up to a
#: second for the managers' connections to close.
STOP_GRACE_PERIODS = {
    StopGrace.HAND_OVER: timedelta(seconds=10),
    StopGrace.CUT_OFF: timedelta(milliseconds=100),
    StopGrace.COMMIT: timedelta(milliseconds=500),
    StopGrace.UNUSED: timedelta(milliseconds=300),
}
#: Time to wait after SIGKILL. Only a process in uninterruptible disk sleep survives this long.
_KILL_TIMEOUT = timedelta(seconds=5)
#: Size at which etcd's log is rotated to `<log>.1`, for machines without logrotate. If kops set up logrotate, logrotate
#: rotates the log first, at 100 MB.
LOG_LIMIT_BYTES = 256 << 20
#: The mode of upstream's log, which kubelet creates as a FileOrCreate volume. Log collectors often do not run as root.
_LOG_MODE = 0o644
#: The mode that the unit's UMask=0077 gives to a new file.
_PRIVATE_MODE = 0o600
#: etcd's last lines may be followed by many of the manager's own.
_TAIL_BYTES = 256 << 10
#: A panic is searched for in this many of etcd's last lines.
_PANIC_LINES = 300
_TAIL_LINES = 20


#: Short, because clients wait for etcd's exit during a restore. Each poll reads one small file.
_POLL_INTERVAL = timedelta(milliseconds=50)


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdRunRecord:
    """The record of a started etcd, stored in `etcd.run.json` for the next manager.

    `settings` is the digest of the settings that etcd was started with.
    """

    pid: int
    start_ticks: int
    boot_id: str
    started: OffsetTime
    token: str = field(metadata={"key": "clusterToken"})
    version: str = field(metadata={"key": "etcdVersion"})
    settings: str
    quarantined: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdExit:
    """The reason for an exit of etcd, with its last log lines. The `lasted` field is the process's uptime."""

    reason: str
    lasted: timedelta
    last_lines: tuple[str, ...]

    @property
    def full_reason(self) -> str:
        """The exit reason, followed by the cause that etcd logged."""
        return "; ".join(filter(None, (self.reason, find_exit_reason(self.last_lines))))


@dataclass(slots=True)
class _MonitoredProcess:
    record: EtcdRunRecord
    handle: _ProcessHandle = field(init=False)
    #: None for an adopted process, which is reaped by init.
    child: subprocess.Popen[bytes] | None
    log_offset: int
    exited: asyncio.Event
    stopping: bool = False


class EtcdProcess:
    """Manages at most one running etcd process.

    Call the methods from the event loop. `on_exit` is called in the event loop when etcd exits.
    """

    def __init__(self, *, host: Host, clock: Clock, run_file: str, log_file: str, on_exit: Callable[[], None]) -> None:
        self._host = host
        self._clock = clock
        self._run_file = run_file
        self._log_file = log_file
        self._log_path = Path(host.local_path(log_file))
        self._on_exit = on_exit
        self._running: _MonitoredProcess | None = None
        self.last_exit: EtcdExit | None = None
        #: The monotonic time of etcd's last exit.
        self._exited_at: float | None = None
        self._failures = 0

    @property
    def record(self) -> EtcdRunRecord | None:
        """The record of the running etcd, or None if it is not running."""
        return self._running.record if self._running else None

    @property
    def is_adopted(self) -> bool:
        """True if the running etcd was started by an earlier manager process."""
        return self._running is not None and self._running.child is None

    @property
    def last_exit_at(self) -> datetime | None:
        """The wall-clock time of etcd's last exit, or None if it has not exited.

        It is derived from the monotonic clock, so that a clock adjustment cannot delay the next start.
        """
        if self._exited_at is None:
            return None
        return self._clock.now() - timedelta(seconds=self._clock.monotonic() - self._exited_at)

    @property
    def consecutive_failures(self) -> int:
        """The number of consecutive starts after which etcd exited early. It determines the restart backoff."""
        return 0 if self._is_stable() else self._failures

    def forget_failures(self) -> None:
        """End the restart backoff, because the next start uses another binary or other data."""
        self._failures = 0

    @property
    def last_exit_log_lines(self) -> tuple[str, ...]:
        """The log lines that etcd wrote before its last exit.

        They are kept until the restarted etcd has run long enough to count as stable, because it may fail in the same
        way.
        """
        return () if self.last_exit is None or self._is_stable() else self.last_exit.last_lines

    def _is_stable(self) -> bool:
        return self._running is not None and self._clock.now() - self._running.record.started >= MIN_STABLE_UPTIME

    def adopt(self, data_root: str) -> EtcdRunRecord | None:
        """Adopt an etcd that an earlier manager process left running on this data, or return None if there is none.

        An etcd that upstream etcd-manager supervises, or that runs in a container, is not adopted, because its owner
        would restart or stop it. An etcd that does not match `etcd.run.json` is adopted with an empty settings digest,
        which makes the control loop restart it.
        """
        record = self._read_record()
        running = [candidate for candidate in procfs.find_etcds(data_root) if not is_foreign_etcd(candidate)]
        if not running:
            return None
        if record is None or not any(_is_same_process(record, candidate) for candidate in running):
            record = _build_record_from_procfs(running[0], self._clock.now())
            self._write_record(record)
        for other in running:
            if other.pid != record.pid:
                log.warning("found another etcd on %s, pid %d; leaving it running", other.data_dir, other.pid)
        self._start_monitoring(record, child=None)
        version = record.version or "of unknown version"
        log.info("adopted etcd %s of cluster %s, pid %d", version, record.token, record.pid)
        return record

    def start(
        self,
        executable: str,
        environment: Mapping[str, str],
        *,
        token: str,
        version: str,
        settings: str,
        quarantined: bool,
    ) -> EtcdRunRecord:
        """Start etcd with its output appended to the log file.

        Raises:
            NotFoundError: If the executable does not exist.
            TransientError: If the process cannot be started for another reason.
        """
        try:
            with self._open_log() as output:
                # Record the offset before the start, so that the output of an etcd that exits immediately is not
                # missed.
                log_offset = self._log_size()
                child = subprocess.Popen(
                    [executable],
                    env=dict(environment),
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                    cwd="/",
                )
        except FileNotFoundError as error:
            raise NotFoundError(f"cannot start {executable}: file not found", code="etcd-binary-missing") from error
        except OSError as error:
            raise TransientError(f"cannot start {executable}: {error.strerror}", code="etcd-start") from error
        record = EtcdRunRecord(
            pid=child.pid,
            start_ticks=procfs.read_start_ticks(child.pid) or 0,
            boot_id=read_boot_id(LocalHost()),
            started=self._clock.now(),
            token=token,
            version=version,
            settings=settings,
            quarantined=quarantined,
        )
        self._start_monitoring(record, child=child, log_offset=log_offset)
        self._write_record(record)
        mode = ", in quarantine" if quarantined else ""
        log.info("started etcd %s of cluster %s, pid %d%s", version, token, child.pid, mode)
        return record

    def _open_log(self) -> BinaryIO:
        """Open etcd's log file, or /dev/null if it is not writable, so that etcd runs even on a read-only root disk."""
        try:
            return self._log_path.open("ab")
        except OSError as error:
            log.warning("starting etcd without a log: cannot open %s: %s", self._log_file, error.strerror)
            return Path(os.devnull).open("ab")

    def _log_size(self) -> int:
        return self._log_path.stat().st_size if strict_paths.exists(self._log_path) else 0

    async def stop(self, patience: StopGrace = StopGrace.HAND_OVER) -> None:
        """Stop etcd with SIGTERM, followed by SIGKILL after the grace period. Do nothing if it is not running.

        Raises:
            TransientError: If the process cannot be killed.
        """
        running = self._running
        if running is None:
            return
        running.stopping = True
        for number, within in ((signal.SIGTERM, STOP_GRACE_PERIODS[patience]), (signal.SIGKILL, _KILL_TIMEOUT)):
            if not running.exited.is_set():
                log.info("sending %s to etcd, pid %d", number.name, running.record.pid)
                running.handle.send_signal(number)
            with suppress(TimeoutError):
                async with asyncio.timeout(within.total_seconds()):
                    await running.exited.wait()
                    return
        raise TransientError(
            f"etcd (pid {running.record.pid}) did not exit after SIGKILL: the disk may be hung", code="etcd-unkillable"
        )

    def detach(self) -> None:
        """Stop monitoring etcd and leave it running for the next manager to adopt."""
        running = self._running
        self._running = None
        if running is None:
            return
        running.handle.close()
        if running.child is not None and running.child.returncode is None:
            # Suppress Popen's warning that the process is still running, which is intended.
            running.child.returncode = 0

    def rotate_log(self) -> None:
        """Rotate an oversized log by copying and truncating it, because etcd keeps it open. This blocks.

        If there is no space for the copy, the log is truncated anyway, because etcd's data may be on the same disk.
        """
        path = self._log_path
        rotated = path.with_name(f"{path.name}.1")
        with translate_os_errors("shorten", self._log_file):
            if not strict_paths.exists(path) or path.stat().st_size <= LOG_LIMIT_BYTES:
                return
            try:
                rotated.unlink(missing_ok=True)
                need = SpaceNeed(purpose="keep the previous log", written_bytes=path.stat().st_size)
                require_space(path.parent, need)
                shutil.copyfile(path, rotated)
                shutil.copymode(path, rotated)
            except (OSError, RefusedError) as error:
                log.warning("failed to copy %s during log rotation, discarding its contents: %s", path, error)
                rotated.unlink(missing_ok=True)
            os.truncate(path, 0)

    def read_log_tail(self) -> tuple[str, ...]:
        """Return the last lines that etcd wrote since it was started, oldest first."""
        return self._read_tail(self._running.log_offset if self._running else 0)

    def _start_monitoring(
        self, record: EtcdRunRecord, *, child: subprocess.Popen[bytes] | None, log_offset: int = 0
    ) -> None:
        running = _MonitoredProcess(record=record, child=child, log_offset=log_offset, exited=asyncio.Event())
        running.handle = _ProcessHandle(record.pid, record.start_ticks, on_exit=lambda: self._handle_exit(running))
        self._running = running
        self._make_logs_readable()

    def _make_logs_readable(self) -> None:
        """Undo the umask's effect on the log and its rotated copies. Any other mode is the operator's, and is kept."""
        path = self._log_path
        with suppress(OSError):
            for file in (path, *path.parent.glob(f"{path.name}[.-][0-9]*")):
                if file.lstat().st_mode == stat.S_IFREG | _PRIVATE_MODE:
                    file.chmod(_LOG_MODE)

    def _handle_exit(self, running: _MonitoredProcess) -> None:
        status = running.child.wait() if running.child is not None else None
        lasted = self._clock.now() - running.record.started
        self._exited_at = self._clock.monotonic()
        self.last_exit = EtcdExit(
            reason=_describe_exit_status(status), lasted=lasted, last_lines=self._read_tail(running.log_offset)
        )
        if running.stopping:
            self._failures = 0
        else:
            self._failures = 1 if lasted >= MIN_STABLE_UPTIME else self._failures + 1
        log.log(
            logging.INFO if running.stopping else logging.WARNING,
            "etcd (pid %d) exited after %s: %s",
            running.record.pid,
            lasted,
            self.last_exit.reason if running.stopping else self.last_exit.full_reason,
        )
        self._running = None
        running.exited.set()
        self._on_exit()

    def _read_tail(self, offset: int) -> tuple[str, ...]:
        try:
            with self._log_path.open("rb") as file:
                size = file.seek(0, os.SEEK_END)
                first = offset if offset <= size else 0
                begin = file.seek(max(first, size - _TAIL_BYTES))
                read = file.read().decode(errors="replace").splitlines()
        except OSError:
            return ()
        # The writer of an incomplete first line is unknown.
        lines = [line for line in read[int(begin > first) :] if not is_manager_line(line)][-_PANIC_LINES:]
        # Start at the panic message if there is one, because a long stack trace follows it.
        panic_at = next((at for at in range(len(lines) - 1, -1, -1) if find_go_panic(lines[at])), len(lines))
        return tuple(lines[max(0, min(panic_at, len(lines) - _TAIL_LINES)) :][:_TAIL_LINES])

    def _write_record(self, record: EtcdRunRecord) -> None:
        """Record the running etcd in `etcd.run.json`, so that the next manager process can adopt it.

        A failure is only logged, because that manager can also find etcd through /proc.
        """
        try:
            self._host.write(self._run_file, (dump_json(encode(record)) + "\n").encode(), mode=0o600)
        except AgentError as error:
            log.warning("failed to write the record of the running etcd: %s", error)

    def _read_record(self) -> EtcdRunRecord | None:
        try:
            document = load_json(self._host.read(self._run_file), where=self._run_file)
            return decode(EtcdRunRecord, document, where=self._run_file).value
        except NotFoundError:
            return None
        except SpecError as error:
            log.warning("cannot read the record of the running etcd: %s; searching /proc for etcd instead", error)
            return None


def _is_same_process(record: EtcdRunRecord, process: procfs.EtcdProcessInfo) -> bool:
    return (
        record.boot_id == read_boot_id(LocalHost())
        and (record.pid, record.start_ticks) == (process.pid, process.start_ticks)
        and Path(process.data_dir).name == record.token
    )


def _build_record_from_procfs(process: procfs.EtcdProcessInfo, now: datetime) -> EtcdRunRecord:
    return EtcdRunRecord(
        pid=process.pid,
        start_ticks=process.start_ticks,
        boot_id=read_boot_id(LocalHost()),
        started=now,
        token=Path(process.data_dir).name,
        version="",
        settings="",
        quarantined=False,
    )


def _describe_exit_status(status: int | None) -> str:
    if status is None:
        return "exit status unknown, because an earlier manager started the process"
    if status < 0:
        return f"killed by {signal.Signals(-status).name}"
    return f"exit status {status}"


class _ProcessHandle:
    """A reference to one process. Use it only from the event loop, which calls `on_exit` once unless it is closed.

    A pidfd signals the process and detects its exit without races. Linux before 5.3 has no pidfds, and the system call
    filter of systemd 239 (RHEL 8) blocks them. In that case, the process is identified by its PID and start time, and
    /proc is polled.
    """

    def __init__(self, pid: int, start_ticks: int, *, on_exit: Callable[[], None]) -> None:
        self._pid = pid
        self._start_ticks = start_ticks
        self._on_exit = on_exit
        self._loop = asyncio.get_running_loop()
        self._next_poll: asyncio.Handle | None = None
        self._pidfd = _open_pidfd(pid)
        if self._pidfd is None:
            self._next_poll = self._loop.call_soon(self._poll)
        else:
            self._loop.add_reader(self._pidfd, self._report_exit)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, unless it has exited."""
        if self._pidfd is not None:
            # A system call filter may allow pidfd_open but not this call.
            with suppress(OSError):
                signal.pidfd_send_signal(self._pidfd, number)
                return
        if procfs.read_start_ticks(self._pid) == self._start_ticks:
            with suppress(ProcessLookupError):
                os.kill(self._pid, number)

    def close(self) -> None:
        """Stop watching the process, and leave it running."""
        if self._next_poll is not None:
            self._next_poll.cancel()
        if self._pidfd is not None:
            self._loop.remove_reader(self._pidfd)
            os.close(self._pidfd)
            self._pidfd = None

    def _poll(self) -> None:
        if procfs.has_exited(self._pid, self._start_ticks):
            self._report_exit()
        else:
            self._next_poll = self._loop.call_later(_POLL_INTERVAL.total_seconds(), self._poll)

    def _report_exit(self) -> None:
        self.close()
        self._on_exit()


def _open_pidfd(pid: int) -> int | None:
    """Return a pidfd, or None if the process is gone or pidfds are unavailable."""
    try:
        return os.pidfd_open(pid)
    except (OSError, AttributeError) as error:  # Python lacks the function if it was built with old kernel headers.
        log.debug("polling /proc for the exit of pid %d: cannot open a pidfd: %s", pid, error)
        return None
