"""Serve a recorder's metrics, under the names that the managers use.

A metric that a recorder cannot know, such as the number of healthy members, is left out, so that no alert uses it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial

from agents.service.metrics import EndpointResponse, MetricsServer
from etcdmanager.daemon.recording._session.state import RecorderState, list_problems
from etcdmanager.etcd.responses import MemberStatus, parse_alarms

log = logging.getLogger(__name__)

_Reader = Callable[[RecorderState], float | datetime | None]


def _from_etcd(read: Callable[[MemberStatus], float]) -> _Reader:
    return lambda state: read(etcd) if (etcd := state.etcd) else 0


#: The help text and the reader of each gauge. A recorder that stands by reports 0.
_GAUGES: dict[str, tuple[str, _Reader]] = {
    "is_leader": ("whether this recorder is the active one", lambda state: state.is_active),
    "has_quorum": ("whether the recorded member has a raft leader", _from_etcd(lambda etcd: etcd.has_leader)),
    "alarms": ("number of active etcd alarms", _from_etcd(lambda etcd: len(parse_alarms(etcd.errors)))),
    "db_size_bytes": ("size of the recorded member's database", _from_etcd(lambda etcd: etcd.db_size_bytes)),
    "db_in_use_bytes": ("bytes in use in that database", _from_etcd(lambda etcd: etcd.db_in_use_bytes)),
    "db_quota_bytes": ("database quota, or 0 before etcd 3.6", _from_etcd(lambda etcd: etcd.db_quota_bytes)),
    "db_quota_ratio": (
        "database size as a fraction of the quota, or 0 before etcd 3.6",
        _from_etcd(lambda etcd: etcd.db_size_bytes / etcd.db_quota_bytes if etcd.db_quota_bytes else 0),
    ),
    "last_delta_revision": ("highest revision covered by the deltas", lambda state: state.deltas.written_revision),
    "recovery_point_timestamp_seconds": ("time up to which changes can be restored", lambda s: s.recovery_point),
    "history_lost_timestamp_seconds": ("time at which backups or deltas were last found missing", lambda s: s.lost_at),
    "last_backup_timestamp_seconds": ("time of the newest backup", lambda s: s.backup.taken_at if s.backup else None),
    "last_backup_revision": (
        "revision of the newest backup",
        lambda state: state.backup.revision if state.backup else None,
    ),
    "last_verified_backup_timestamp_seconds": (
        "time of the newest verified backup",
        lambda state: state.backup.taken_at if state.backup else None,
    ),
    "last_drill_timestamp_seconds": (
        "time of the last restore drill",
        lambda state: state.drill.at if state.drill else None,
    ),
    "last_drill_ok": ("whether the last restore drill succeeded", lambda s: not s.drill.problem if s.drill else None),
    "copied_backup_timestamp_seconds": (
        "time of the newest backup in the secondary store",
        lambda state: state.copies.last.newest_at if state.copies.last else None,
    ),
    "copies_missing": (
        "number of backups missing from the secondary store",
        lambda state: state.copies.last.missing_backups if state.copies.last else None,
    ),
    "waits": (
        "number of problems; the status subcommand lists them",
        lambda s: len(list_problems(s, datetime.now(UTC))),
    ),
}
_CERTIFICATES = "etcd_manager_certificate_expiry_timestamp_seconds"


@contextmanager
def serve_metrics(state: RecorderState, *, address: str, port: int) -> Iterator[None]:
    """Serve /metrics, /healthz and /readyz, unless `port` is 0. A port that is in use does not stop the recorder."""
    handlers: dict[str, Callable[[], EndpointResponse]] = {
        "/healthz": EndpointResponse,
        "/readyz": partial(_handle_readyz, state),
        "/metrics": lambda: EndpointResponse(
            content=render_metrics(state).encode(), content_type="text/plain; version=0.0.4; charset=utf-8"
        ),
    }
    with ExitStack() as stack:
        try:
            if port:
                stack.enter_context(MetricsServer(handlers, port=port, address=address))
        except (OSError, TypeError) as error:  # bind() raises TypeError for a host name that it cannot encode.
            log.warning("running without metrics: cannot listen on %s port %s: %s", address or "*", port, error)
        yield


def render_metrics(state: RecorderState) -> str:
    """Return the gauges in Prometheus' text format. Importing prometheus_client for this would take 14 MB."""
    lines = []
    for name, (text, read) in _GAUGES.items():
        value = read(state)
        number = value.timestamp() if isinstance(value, datetime) else float(value or 0)
        lines += [*_describe(f"etcd_manager_{name}", text), f"etcd_manager_{name} {number}"]
    lines += _describe(_CERTIFICATES, "expiry time of each certificate that this recorder uses")
    for (path, role), until in state.certificates.items():
        label = path.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
        lines.append(f'{_CERTIFICATES}{{path="{label}",role="{role}"}} {until.timestamp()}')
    return "\n".join(lines) + "\n"


def _describe(name: str, text: str) -> tuple[str, str]:
    return f"# HELP {name} {text}", f"# TYPE {name} gauge"


def _handle_readyz(state: RecorderState) -> EndpointResponse:
    """Report a recorder as ready if it is recording, or could take over from the one that is."""
    is_ready = "recording" not in state.problems and (state.is_active or bool(state.holder))
    return EndpointResponse() if is_ready else EndpointResponse(status=503, content=b"not recording\n")
