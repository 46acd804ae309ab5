"""Publish a manager's status to its status file, to systemd, and at /healthz, /readyz, /status and /metrics.

The leader also writes its status to the control store, so that `etcd-manager status` works from any machine. Upstream
ignores that object. The `observe` module collects a new `ObservedState` every second or two, and all published
data comes from the latest one.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import timedelta

from agents.clock import Clock
from agents.codec.documents import as_list, as_mapping, dump_json, load_json
from agents.diagnostics.diagnosis import Problem
from agents.errors import AgentError, ConflictError, NotFoundError
from agents.host.protocol import Host
from agents.service.daemon import sleep_until_tick
from agents.service.metrics import EndpointResponse, Metrics, MetricsServer
from agents.service.status import AgentStatus, write_status
from agents.values.backup_layout import CONTROL, STATUS_KEY
from etcdmanager.config.spec import ManagerConfig
from etcdmanager.daemon.election.pace import is_for_slow_store
from etcdmanager.daemon.leader.decide import is_cluster_idle
from etcdmanager.daemon.status.counters import ManagerCounters
from etcdmanager.daemon.status.gauges import LabelledGauges, register_free_space_gauge, register_gauges
from etcdmanager.daemon.status.observe import POLL_INTERVAL, ManagerObserver, StatusSources
from etcdmanager.daemon.status.observed_state import ObservedState, is_member_ready
from etcdmanager.daemon.status.problems import MAJORITY_NEEDED, parse_problem
from etcdmanager.daemon.status.read import parse_report
from etcdmanager.daemon.status.report import (
    build_leader_report,
    build_manager_status_document,
    build_status,
    build_status_summary,
    judge_own_state,
)
from etcdmanager.daemon.status.timeline import Timeline, TimelineRecorder
from etcdmanager.stored.control.store import ControlStore

log = logging.getLogger(__name__)

#: Maximum interval between writes of the status file. Readers treat an outdated file as a sign that the manager is
#: stuck.
STATUS_FILE_INTERVAL = timedelta(seconds=10)
#: Maximum interval between the leader's writes of its status to the control store. If the status has changed, it is
#: written after the minimum interval instead.
MAX_PUBLISH_INTERVAL = timedelta(seconds=60)
MIN_PUBLISH_INTERVAL = timedelta(seconds=3)
#: The maximum interval for a healthy, idle cluster, because each write is billed. It is just below the 75 s after which
#: the member commands of every release refuse a status. The leader report is then written only every second time.
_IDLE_PUBLISH_INTERVAL = timedelta(seconds=70)
#: The maximum interval while the store is slow. One publication takes four requests, so a report is up to 40 s old when
#: it arrives, and must still be replaced within those 75 s.
_SLOW_PUBLISH_INTERVAL = timedelta(seconds=30)
#: Polling interval of a follower that reports no problem. Its own member is refreshed only every few seconds anyway.
_FOLLOWER_POLL_INTERVAL = timedelta(seconds=2)
#: Time without a majority before a manager marks the stored report. It lets a restarted manager find its peers.
_LOST_MAJORITY_GRACE = timedelta(seconds=10)


class StatusPublisher:
    """The publisher of a manager's status. The `show` callback sets the line that `systemctl status` displays."""

    def __init__(
        self, config: ManagerConfig, host: Host, clock: Clock, sources: StatusSources, *, show: Callable[[str], None]
    ) -> None:
        self._config = config
        self._host = host
        self._clock = clock
        self._sources = sources
        self._show = show
        self._observer = ManagerObserver(config, host, clock, sources)
        #: The gauges with informational labels, or None if no metrics port is configured.
        self._gauges: LabelledGauges | None = None
        self._counters: ManagerCounters | None = None
        #: The problems of the current leadership, and their writer. Both are None unless this manager leads.
        self._timeline: Timeline | None = None
        self._recorder: TimelineRecorder | None = None

    async def poll_certificates_and_drill(self) -> None:
        """Poll the certificates and the last restore drill until canceled."""
        await self._observer.poll_certificates_and_drill()

    async def run(self) -> None:
        """Keep the observed state, the status file and the systemd status line up to date until canceled."""
        # Use the monotonic clock. Otherwise, setting the system clock back by an hour would stop the updates for that
        # hour, and the manager would appear stuck.
        written_at = published_at = marked_at = -math.inf
        shown = published_fingerprint = ""
        publishing: asyncio.Task[None] | None = None
        with_report = False
        while True:
            picture = await self._observer.observe()
            now = self._clock.monotonic()
            problems = self._track_problems(picture)
            self._update_metrics(picture, problems)
            headline = build_status_summary(picture)
            summary = f"{headline.state} {headline.message} {[w.reason for w in headline.waiting]}"
            # A rollout's health checks read etcd's alarms from the status file.
            summary += str(picture.member.etcd.errors if picture.member and picture.member.etcd else ())
            if summary != shown or now - written_at >= STATUS_FILE_INTERVAL.total_seconds():
                await asyncio.to_thread(self._write_status_file, picture)
                self._show(f"{headline.state}: {headline.message}")
                shown = summary
                written_at = now
            fingerprint = summary + _summarize_members(picture) + _summarize_data(picture)
            fingerprint += str(picture.cluster.running_backup if picture.cluster is not None else None)
            # Readers derive problems from the status too, so it must not show one that has ended.
            fingerprint += str((sorted({p.code for p in problems}), self._timeline and self._timeline.settled))
            interval = _choose_publish_interval(picture, headline, has_changed=fingerprint != published_fingerprint)
            if publishing is not None and publishing.done():
                publishing.result()
                publishing = None
            if (
                publishing is None
                and self._sources.lock.lease is not None
                and now - published_at >= interval.total_seconds()
            ):
                with_report = interval != _IDLE_PUBLISH_INTERVAL or not with_report
                # Do not await the write, so that the local status is still updated if the store hangs.
                publishing = asyncio.create_task(
                    asyncio.to_thread(self._publish, picture, self._timeline, self._recorder, with_report=with_report)
                )
                published_fingerprint = fingerprint
                published_at = now
            elif (
                publishing is None
                and _is_left_without_majority(picture)
                and now - marked_at >= STATUS_FILE_INTERVAL.total_seconds()
            ):
                publishing = asyncio.create_task(asyncio.to_thread(self._mark_stored_report, picture))
                marked_at = now
            is_calm_follower = not picture.leads and not headline.waiting and is_member_ready(picture)
            if is_calm_follower:
                await sleep_until_tick(_FOLLOWER_POLL_INTERVAL)
            else:
                await asyncio.sleep(POLL_INTERVAL.total_seconds())

    @contextlib.contextmanager
    def serve_http(self) -> Iterator[None]:
        """Serve the HTTP endpoints for the duration of the context, if a metrics port is configured.

        As in upstream, metrics are available to any client. /status contains names and reasons, and is served only to
        this machine.
        """
        port = self._config.etcd_manager_metrics_port
        if not port:
            yield
            return
        metrics = Metrics()
        register_gauges(metrics, lambda: self._observer.picture)
        register_free_space_gauge(
            metrics,
            lambda: self._observer.picture,
            data_dir=self._sources.identity.data_dir,
            scratch=tempfile.gettempdir(),
        )
        self._gauges = LabelledGauges(metrics)
        self._counters = ManagerCounters(metrics)
        self._sources.leader.add_listener(self._counters)
        self._sources.measurements.set_listener(self._counters.record_measurement)
        handlers: dict[str, Callable[[], EndpointResponse]] = {
            "/healthz": EndpointResponse,
            "/readyz": self._handle_readyz,
            "/status": self._handle_status,
            "/metrics": metrics.render_metrics,
        }
        with MetricsServer(handlers, port=port, address=self._config.etcd_manager_metrics_address, local=("/status",)):
            yield

    def _update_metrics(self, picture: ObservedState, problems: tuple[Problem, ...]) -> None:
        if self._counters is not None and self._gauges is not None:
            self._counters.looked(picture)
            self._gauges.update_labels(picture)
            self._gauges.update_problems(problems)

    def _track_problems(self, picture: ObservedState) -> tuple[Problem, ...]:
        """Add the problems of the leader's verdict to the timeline, and return them."""
        if not picture.leads:
            self._timeline = None
            self._recorder = None
            return ()
        if self._timeline is None:
            self._timeline = Timeline(started_at=picture.now, now=picture.now)
            self._recorder = TimelineRecorder(self._sources.store, by=self._sources.identity.peer_id)
        if (verdict := judge_own_state(picture)) is None:
            return ()
        self._timeline = self._timeline.observe(verdict.problems, picture.now)
        return verdict.problems

    def _publish(
        self, picture: ObservedState, timeline: Timeline | None, recorder: TimelineRecorder | None, *, with_report: bool
    ) -> None:
        """Write the status and the timeline to the store. Whatever fails is repeated with the next status."""
        if recorder is not None:
            with _logging_store_errors("read the open problems"):
                recorder.load(picture.now)
        with _logging_store_errors("write the status to the control store"):
            self._write_to_control_store(picture, with_report=with_report)
            if recorder is not None and timeline is not None:
                recorder.record(timeline)

    def _write_status_file(self, picture: ObservedState) -> None:
        try:
            write_status(self._host, build_status(picture), self._config.status_file or None)
        except AgentError as error:
            log.warning("failed to write the status file: %s", error)

    def _write_to_control_store(self, picture: ObservedState, *, with_report: bool) -> None:
        report = build_leader_report(picture) if with_report else None
        control = self._sources.store.child(CONTROL)
        content = _render_status(picture)
        try:
            # Replace the status object conditionally instead of using `write`. Replacing also works if the store's
            # disk is full, which is when operators need the status.
            control.replace_if_unchanged(STATUS_KEY, content, control.read_versioned(STATUS_KEY).version)
        except NotFoundError, ConflictError:
            control.write(STATUS_KEY, content)
        if report is not None:
            ControlStore(self._sources.store).write_leader_report(report)

    def _mark_stored_report(self, picture: ObservedState) -> None:
        """Add this manager's `majority-needed` entry to the stored report, if that shows this manager as responsive.

        Without a majority, no leader replaces the last report, which still shows a healthy cluster. If this manager is
        merely cut off from a running leader, the next report removes the entry again.
        """
        me = self._sources.identity.peer_id
        control = self._sources.store.child(CONTROL)
        own_status = build_manager_status_document(build_status_summary(picture))
        entries = [e for e in _list_waiting(own_status) if parse_problem(str(e["reason"])).code == MAJORITY_NEEDED]
        with _logging_store_errors("mark the stored status as outdated"):
            stored = control.read_versioned(STATUS_KEY)
            report = parse_report(stored.content)
            if report.has_problem(MAJORITY_NEEDED) or not any(m.name == me and m.answers for m in report.members):
                return
            document = as_mapping(load_json(stored.content, where=STATUS_KEY), where=STATUS_KEY)
            marked = {**document, "waiting": [*entries, *_list_waiting(document)]}
            control.replace_if_unchanged(STATUS_KEY, dump_json(marked).encode(), stored.version)

    def _handle_readyz(self) -> EndpointResponse:
        picture = self._observer.picture
        if picture is not None and is_member_ready(picture):
            return EndpointResponse()
        return EndpointResponse(status=503, content=b"this member does not serve\n")

    def _handle_status(self) -> EndpointResponse:
        picture = self._observer.picture
        if picture is None:
            return EndpointResponse(status=503, content=b"starting\n")
        return EndpointResponse(content=_render_status(picture), content_type="application/json")


@contextlib.contextmanager
def _logging_store_errors(activity: str) -> Iterator[None]:
    try:
        yield
    except AgentError as error:
        log.debug("failed to %s: %s", activity, error)


def _render_status(picture: ObservedState) -> bytes:
    return dump_json(build_manager_status_document(build_status(picture))).encode()


def _list_waiting(document: Mapping[str, object]) -> list[Mapping[str, object]]:
    return [as_mapping(entry, where=STATUS_KEY) for entry in as_list(document.get("waiting", []), where=STATUS_KEY)]


def _is_left_without_majority(picture: ObservedState) -> bool:
    """Return True if this manager has no leader, and has too few peers to elect one."""
    since = picture.leaderless_since
    return bool(picture.missing_voters) and since is not None and picture.now - since >= _LOST_MAJORITY_GRACE


def _choose_publish_interval(picture: ObservedState, headline: AgentStatus, *, has_changed: bool) -> timedelta:
    """Return the time after the last write at which the status is written to the control store again."""
    if has_changed:
        return MIN_PUBLISH_INTERVAL
    if picture.lock is not None and is_for_slow_store(picture.lock):
        return _SLOW_PUBLISH_INTERVAL
    view = picture.news.view
    decision = picture.news.decision
    is_idle = view is not None and decision is not None and is_cluster_idle(view, decision)
    return _IDLE_PUBLISH_INTERVAL if is_idle and not headline.waiting else MAX_PUBLISH_INTERVAL


def _summarize_members(picture: ObservedState) -> str:
    """Summarize which members are serving, their raft leader, and their running, configured and installed versions.

    The status is published promptly whenever this summary changes, because commands such as `upgrade` wait for those
    changes.
    """
    view = picture.news.view
    peers = view.peers if view is not None else ()
    return " ".join(
        f"{p.id}={p.is_serving}/{p.etcd and (p.etcd.leader_id, p.etcd.version)}/{p.etcd_version}/{p.versions}"
        f"/{p.quarantined}/{p.exits}/{p.other_history and p.etcd and p.etcd.revision}"
        f"/{p.inspection and replace(p.inspection, last_error='')}"
        for p in peers
    )


def _summarize_data(picture: ObservedState) -> str:
    """Summarize which etcd cluster is live and whether it has data and quorum, which `restore-backup` checks.

    A small restore can start and finish between two observations, and then changes nothing else in the status.
    """
    report = build_leader_report(picture)
    return f" {report.cluster_id}/{report.revision > 1}/{report.has_quorum}" if report is not None else ""
