"""Inspect the local member while it does not serve, so that the diagnosis of an outage rests on observations.

The inspection checks whether the member's files are usable, and connects to each other member's peer URL as the local
etcd would.
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
import socket
import ssl
from collections import deque
from collections.abc import Callable, Collection
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import urlsplit

from agents.errors import AgentError, none_on_error
from agents.net.tls import create_client_context
from agents.service.daemon import sleep_until_tick
from agents.values.addresses import try_parse_ip
from etcdmanager.config.spec import EtcdNode
from etcdmanager.daemon.member.describe import MemberDescriber
from etcdmanager.daemon.member.loop import MemberController, MemberObservation
from etcdmanager.daemon.member.runtime.procfs import read_environment
from etcdmanager.daemon.member.storage.data_files import READ_ERRORS, read_data_report
from etcdmanager.daemon.member.tls.files import EtcdTlsFiles
from etcdmanager.etcd.log_line import extract_log_message
from etcdmanager.peering.health import is_healthy
from etcdmanager.peering.messages import MemberDescription, PeerInfo
from etcdmanager.peering.reports import OUTDATED_DATABASE, DataReport, Inspection, PeerLink, TrashedData
from etcdmanager.stored.backups.formats.bolt import open_bolt, read_metadata
from etcdmanager.stored.backups.formats.data_directory import DataDirectory
from etcdmanager.stored.backups.formats.wal import read_log_end, read_log_terms
from etcdmanager.stored.backups.importing.salvage import find_replay_start
from etcdmanager.stored.control.heartbeats import HEARTBEAT_INTERVAL

log = logging.getLogger(__name__)

_INTERVAL = timedelta(seconds=2)
#: An ordinary restart or raft election is over by then, and should not have to compete with the inspection.
_INSPECT_AFTER = timedelta(seconds=3)
#: Another manager needs up to five seconds to notice the outage, and as long again to inspect its links.
_SETTLED_AFTER = timedelta(seconds=13)
#: etcd logs this every five seconds for each peer that it cannot connect to.
_PEER_WARNING = "prober detected unhealthy status"
_LOG_CHECK_INTERVAL = timedelta(seconds=10)
_ERROR_LEVELS = ('"level":"warn"', '"level":"error"', '"level":"fatal"', '"level":"panic"')
_MAX_ERROR_LENGTH = 300


_TIMEOUT_SECONDS = 2
#: Only etcd verifies the checksum of every record. Its errors start with the name of their Go package.
_LOG_ERROR = re.compile(r"\b(wal|walpb): |failed to (read|repair) WAL")
#: Only etcd decodes every field of every record. It logs a failure as fatal (restoreChunk in server/mvcc/kvstore.go).
_RECORD_ERROR = re.compile(r"failed to unmarshal")


class MemberInspector:
    """A loop that keeps `member.inspection` current. While all is well, it only checks the end of etcd's log."""

    def __init__(
        self,
        member: MemberController,
        describer: MemberDescriber,
        *,
        list_peers: Callable[[], Collection[PeerInfo]],
        heartbeat: Callable[[], None],
    ) -> None:
        self._member = member
        self._describer = describer
        self._list_peers = list_peers
        self._log_checked_at = member.setup.clock.monotonic()
        self._peer_warning = ""
        self._has_failing_peer = False
        self._heartbeat = heartbeat
        self._heartbeat_at = -math.inf
        self._heartbeat_task: asyncio.Task[None] | None = None
        #: The state of the files at their last check, and its result. A check can read gigabytes.
        self._checked: tuple[object, Inspection] = (None, Inspection())

    async def run(self) -> None:
        """Inspect until canceled."""
        clock = self._member.setup.clock
        served_at = clock.monotonic()
        while True:
            await sleep_until_tick(_INTERVAL)
            await self._check_log_if_due()
            latest = self._describer.latest
            down_for = timedelta(seconds=clock.monotonic() - served_at)
            if latest is None or not self._needs_inspection(latest.description):
                served_at = clock.monotonic()
                self._member.inspection = None
            elif (is_serving := is_healthy(latest.description.etcd)) or down_for >= _INSPECT_AFTER:
                if is_serving:
                    served_at = clock.monotonic()
                try:
                    await self._inspect(is_serving=is_serving, is_settled=down_for >= _SETTLED_AFTER)
                except (AgentError, OSError) as error:
                    log.debug("cannot inspect the member: %s", error)
            else:
                self._member.inspection = None

    async def _check_log_if_due(self) -> None:
        """Notice a peer that this member cannot connect to. That peer's own probes go the other way."""
        now = self._member.setup.clock.monotonic()
        if now - self._log_checked_at >= _LOG_CHECK_INTERVAL.total_seconds():
            self._log_checked_at = now
            lines = await asyncio.to_thread(self._member.process.read_log_tail)
            warning = next((line for line in reversed(lines) if _PEER_WARNING in line), "")
            self._has_failing_peer = warning not in {"", self._peer_warning}
            self._peer_warning = warning

    def _needs_inspection(self, description: MemberDescription) -> bool:
        # A cluster of one serves without any connection, but a recovery onto all machines needs them.
        is_alone = (
            description.data is not None and len(description.data.members) == 1 and bool(self._list_other_nodes())
        )
        return description.restore is None and (is_alone or self._has_failing_peer or not is_healthy(description.etcd))

    def _list_other_nodes(self) -> list[EtcdNode]:
        """Return the URLs that the reachable managers have if they are configured like this one."""
        setup = self._member.setup
        return [
            setup.config.build_node(peer_id=peer.id, address=peer.endpoints[0].rpartition(":")[0].strip("[]"))
            for peer in self._list_peers()
            if peer.endpoints and peer.id != setup.peer_id
        ]

    async def _inspect(self, *, is_serving: bool, is_settled: bool) -> None:
        observation = await self._member.observe()
        links = await self._probe_links(observation)
        if not is_serving and any(link.error for link in links):
            self._send_heartbeat_if_due()
        inspection = Inspection() if is_serving else await asyncio.to_thread(self._read_files, observation)
        # The data may have been replaced meanwhile.
        if await self._member.read_state() == observation.view.stored:
            self._member.inspection = replace(inspection, links=links, is_settled=is_settled)

    async def _probe_links(self, observation: MemberObservation) -> tuple[PeerLink, ...]:
        data = observation.view.data
        state = observation.view.stored.state
        # The database has the current members, whereas the state has those from the time at which this member joined.
        others = [(m.name, m.peer_urls) for m in data.members if m.id != data.member_id] if data else []
        if not (data and data.members) and state is not None and state.cluster is not None:
            others = [(node.name, node.peer_urls) for node in state.cluster.nodes]
        recorded = {url for _, urls in others for url in urls}
        others += [(node.name, node.peer_urls) for node in self._list_other_nodes()]
        record = self._member.process.record
        environment = await asyncio.to_thread(read_environment, record.pid) if record is not None else {}
        trusted, certificate, key = (environment.get(f"ETCD_PEER_{n}_FILE") for n in ("TRUSTED_CA", "CERT", "KEY"))
        tls = (
            EtcdTlsFiles(trusted=trusted, certificate=certificate, key=key) if trusted and certificate and key else None
        )
        targets = sorted({(name, url) for name, urls in others if name != observation.view.name for url in urls})
        links = await asyncio.gather(*(asyncio.to_thread(_probe_link, name, url, tls) for name, url in targets))
        return tuple(replace(link, is_assumed=link.url not in recorded) for link in links)

    def _send_heartbeat_if_due(self) -> None:
        """Write in the background, because the store may be unreachable too."""
        now = self._member.setup.clock.monotonic()
        is_idle = self._heartbeat_task is None or self._heartbeat_task.done()
        if is_idle and now - self._heartbeat_at >= HEARTBEAT_INTERVAL.total_seconds():
            self._heartbeat_at = now
            self._heartbeat_task = asyncio.create_task(asyncio.to_thread(none_on_error, AgentError, self._heartbeat))

    def _read_files(self, observation: MemberObservation) -> Inspection:
        setup = self._member.setup
        process = self._member.process
        lines = process.read_log_tail() if process.record is not None else ()
        lines = tuple(line for line in lines if '"msg":"request stats"' not in line)
        last_error = next((line for line in reversed(lines) if any(level in line for level in _ERROR_LEVELS)), "")
        trash = Path(setup.host.local_path(setup.layout.trash))
        reports = {name: read_data_report(DataDirectory.from_path(trash / name)) for name in observation.disk.trash}
        return replace(
            self._check_files_if_changed(observation),
            last_error=extract_log_message(last_error)[:_MAX_ERROR_LENGTH],
            trash=tuple(
                TrashedData(name=name, cluster_id=f"{report.cluster_id:x}", revision=report.revision)
                for name, report in sorted(reports.items())
                if report.revision > 1
            ),
        )

    def _check_files_if_changed(self, observation: MemberObservation) -> Inspection:
        directory = observation.directory
        data = observation.view.data
        state = observation.view.stored.state
        if directory is None or data is None or (state and (state.joining or state.new_cluster) and data.revision <= 1):
            return Inspection()
        last_exit = self._member.process.last_exit
        exit_reason = last_exit.full_reason if last_exit and self._member.process.consecutive_failures else ""
        is_stopped = bool(exit_reason) or observation.view.process is None
        written_at = [path.stat().st_mtime_ns for path in directory.list_wal_files()]
        subject = (directory, data, bool(exit_reason), is_stopped, written_at)
        if subject != self._checked[0]:
            self._checked = (subject, check_files(directory, data, exit_reason=exit_reason, is_stopped=is_stopped))
        return self._checked[1]


def _probe_link(name: str, url: str, tls: EtcdTlsFiles | None) -> PeerLink:
    """Request /version, which etcd serves even without quorum. Without `tls`, an https URL is only connected to."""
    link = PeerLink(name=name, url=url)
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        if try_parse_ip(host) is None:
            link = replace(link, addresses=tuple(sorted({str(info[4][0]) for info in socket.getaddrinfo(host, None)})))
        with closing(HTTPConnection(host, parts.port, timeout=_TIMEOUT_SECONDS)) as connection:
            connection.connect()
            if parts.scheme == "https" and tls is None:
                return link
            return _request_version(link, connection, tls if parts.scheme == "https" else None)
    except socket.gaierror:
        return replace(link, error="the name does not resolve")
    except ConnectionRefusedError:
        return replace(link, error="connection refused", is_closed=True)
    except TimeoutError:
        return replace(link, error="the connection timed out")
    except (OSError, ValueError, HTTPException) as error:
        return replace(link, error=str(error))


def check_files(directory: DataDirectory, data: DataReport, *, exit_reason: str, is_stopped: bool) -> Inspection:
    """Return the damage and the length of the log. Every page of the database is read if etcd has exited."""
    last_index, log_damage = _check_log_end(directory)
    if not log_damage and _LOG_ERROR.search(exit_reason):
        log_damage = "etcd rejects the write-ahead log"
    elif not log_damage and data.applied_index and "failed to recover v3 backend" in exit_reason:
        if (replay := _check_replay(directory, _check_database(directory) or OUTDATED_DATABASE)).is_replayable:
            return replay
        log_damage = "the write-ahead log does not continue from the database"
    elif not log_damage and last_index < data.applied_index:
        log_damage = f"the write-ahead log ends at entry {last_index}, but the database is at {data.applied_index}"
    # There may be no exit: etcd can hang on an unreadable sector, and is not started without a state file.
    database_damage = _check_database(directory) if exit_reason or log_damage or not data.applied_index else ""
    if not database_damage and not log_damage and _RECORD_ERROR.search(exit_reason):
        database_damage = "etcd cannot decode a record of the database"
    # etcd replaces a missing database with an empty one, which the rest of the log cannot fill.
    is_empty = is_stopped and not database_damage and not data.applied_index
    if is_empty and (directory.list_raft_snapshots() or directory.lacks_initial_keys()):
        database_damage = "the database has no raft position"
    if database_damage and not log_damage:
        return _check_replay(directory, database_damage)
    last_index = data.applied_index if log_damage else last_index
    return Inspection(
        database_damage=database_damage,
        log_damage=log_damage,
        unapplied_entries=last_index - data.applied_index,
        last_index=last_index,
    )


def _check_log_end(directory: DataDirectory) -> tuple[int, str]:
    """Return the index of the log's last entry, and the damage that reading it has shown."""
    try:
        return read_log_end(directory.wal).index, "" if directory.list_wal_files() else "the write-ahead log is missing"
    except READ_ERRORS as error:
        return 0, f"the write-ahead log is unreadable ({error})"


def _check_replay(directory: DataDirectory, database_damage: str) -> Inspection:
    """Check the log, because etcd exits on a damaged database before it would report a damaged log."""
    try:
        indexes, _ = read_log_terms(directory.wal)
    except READ_ERRORS as error:
        return Inspection(database_damage=database_damage, log_damage=f"the write-ahead log is unreadable ({error})")
    start = find_replay_start(directory, indexes)
    return Inspection(
        database_damage=database_damage,
        last_index=indexes[-1] if indexes else 0,
        is_replayable=start is not None,
        replay_start=start or 0,
    )


def _check_database(directory: DataDirectory) -> str:
    before = directory.read_meta_pages()
    try:
        with directory.database.open("rb") as file, open_bolt(file) as bolt:
            read_metadata(file)
            deque(bolt.iter_key_summaries(), maxlen=0)
    except FileNotFoundError:
        return "the database is missing"
    except READ_ERRORS as error:
        # An etcd that has written meanwhile could open the database, and may have reused the pages.
        return f"the database is unreadable ({error})" if directory.read_meta_pages() == before else ""
    return ""


def _request_version(link: PeerLink, connection: HTTPConnection, tls: EtcdTlsFiles | None) -> PeerLink:
    try:
        if tls is not None:
            context = create_client_context(Path(tls.trusted))
            context.load_cert_chain(tls.certificate, tls.key, password=b"")
            connection.sock = context.wrap_socket(connection.sock, server_hostname=connection.host)
        connection.request("GET", "/version")
        connection.getresponse().close()
    except ssl.SSLCertVerificationError as error:
        return replace(link, error=f"its certificate is invalid here: {error.verify_message}")
    except TimeoutError:
        return replace(link, error="connected, but got no response", is_closed=True)
    except ssl.SSLEOFError, ConnectionError:
        return replace(link, error="it closed the connection", is_closed=True)
    except ssl.SSLError as error:
        return replace(link, error=f"the TLS handshake with this member's certificate failed: {error.reason}")
    return link
