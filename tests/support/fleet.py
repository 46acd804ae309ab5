"""Build a state store with many clusters from one that the real kops wrote, and enforce the published IAM policy."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache
from pathlib import Path

from werkzeug.wrappers import Request, Response

from agents.errors import NotFoundError
from agents.stores.protocol import Store
from agents.values.timestamps import format_timestamp
from etcdmanager.daemon.election.lock import encode_lock_record
from etcdmanager.daemon.election.lock_record import LockRecord
from etcdmanager.daemon.status.read import parse_report
from tests.aws.region.policies import is_allowed
from tests.support.managers import manager_group
from tests.support.s3 import Application, S3Server, s3_server
from tests.support.state_stores import load_real_store

PAGE = Path(__file__).parents[2] / "docs/how-to/fleet.md"
_REAL_NAME = "kindnet.k8s.local"
_READER = "AKIAFLEETREADERFLEET"
_LIST_PARAMETERS = frozenset({"list-type", "prefix", "delimiter", "encoding-type", "continuation-token", "start-after"})


@cache
def _load_real_cluster() -> Mapping[str, bytes]:
    return load_real_store("aws-ha-kindnet.tar.xz", _REAL_NAME)


def render_kops_cluster(state: str, name: str) -> dict[str, bytes]:
    """Return kops' spec, keys, secrets and control files for a cluster, by their key in its directory."""
    return {
        key: content.replace(b"s3://kops-aws", state.encode()).replace(_REAL_NAME.encode(), name.encode())
        for key, content in _load_real_cluster().items()
        if key.startswith(("c", "backups/", "pki/private/kubernetes-ca/", "secrets/admin"))
    }


def write_all(store: Store, objects: Mapping[str, bytes]) -> None:
    for key, content in objects.items():
        store.write(key, content)


async def record_healthy_store(directory: Path, *, extra: tuple[str, ...] = ()) -> dict[str, bytes]:
    """Run three managers until their report is healthy and shows a backup and deltas, and return their store."""
    with manager_group(directory, 3, extra=extra) as group:
        objects: dict[str, bytes] = {}

        def copy_if_healthy() -> bool:
            with suppress(NotFoundError):
                status = group.store.read("control/_status.json")
                objects.clear()
                objects.update({entry.key: group.store.read(entry.key) for entry in group.store.list()})
                objects["control/_status.json"] = status
                report = parse_report(status, where="status", etcd="main", created=True, leader="")
                is_recorded = report.deltas.current_at and report.cluster.verified_backup_at
                return bool(is_recorded and report.cluster.healthy_voters == 3 and not report.problems)
            return False

        group.start_all()
        await group.until(copy_if_healthy, within=180)  # An idle leader reports only every 70 seconds.
        return objects


def render_leader_files(status: bytes, at: datetime, *, lifetime: timedelta = timedelta(minutes=2)) -> dict[str, bytes]:
    """Return a leader's report and its lock, both last written at `at`, by their key in the backup store."""
    document = json.loads(status) | {"updated": format_timestamp(at)}
    # The real leader renews this time too. Otherwise the recording falls behind while the tests run.
    document["details"]["deltas"]["currentAt"] = format_timestamp(at)
    holder = document["details"]["member"]["id"]
    lock = LockRecord(holder=holder, epoch=1, renewed_at=at, expires_at=at + lifetime, acquired_at=at)
    return {"control/_status.json": json.dumps(document).encode(), "control/_lock.json": encode_lock_record(lock)}


def read_published_policy(bucket: str) -> dict[str, object]:
    """Return the IAM policy in the documentation, for a state store at the top of `bucket`."""
    (text,) = re.findall(r"(?ms)^```json\n(\{\n  \"Version\".*?)^```$", PAGE.read_text())
    return json.loads(text.replace("my-kops-state", bucket))


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyBucket:
    #: The server, whose `environment` has full access.
    server: S3Server
    #: The reader's policies, which a test may change.
    policies: list[Mapping[str, object]]
    #: The reader's requests, as "ACTION PATH?QUERY", and those of them that were denied.
    requests: list[str]
    denied: list[str]

    @property
    def reader_environment(self) -> Mapping[str, str]:
        return {**self.server.environment, "S3_ACCESS_KEY_ID": _READER}


@contextmanager
def bucket_with_published_policy() -> Iterator[PolicyBucket]:
    """Run an S3 mock with a second access key, whose every request must be allowed by its policies."""
    policies: list[Mapping[str, object]] = []
    requests: list[str] = []
    denied: list[str] = []

    def enforce(application: Application) -> Application:
        def handle(environ: dict[str, object], start_response: Callable[..., object]) -> Iterable[bytes]:
            request = Request(environ)
            if _READER not in request.headers.get("Authorization", ""):
                return application(environ, start_response)
            action = _name_action(request)
            requests.append(f"{action} {request.full_path}")
            if is_allowed(policies, action, f"arn:aws:s3:::{request.path.strip('/')}", {}):
                return application(environ, start_response)
            request.get_data()
            denied.append(f"{action} {request.full_path}")
            respond: Application = Response("<Error><Code>AccessDenied</Code><Message>Denied</Message></Error>", 403)
            return respond(environ, start_response)

        return handle

    with s3_server(middleware=enforce) as server:
        policies.append(read_published_policy(server.bucket))
        yield PolicyBucket(server=server, policies=policies, requests=requests, denied=denied)


def _name_action(request: Request) -> str:
    """Return the IAM action of a listing or a read. Any other request gets a name that no policy allows."""
    is_object = "/" in request.path.strip("/")
    if request.method in {"GET", "HEAD"} and is_object and not request.args:
        return "s3:GetObject"
    if request.method == "GET" and not is_object and "list-type" in request.args:
        return "s3:ListBucket" if set(request.args) <= _LIST_PARAMETERS else "other:GET"
    return f"other:{request.method}"
