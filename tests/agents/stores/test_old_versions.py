"""Tests for deleting old object versions and abandoned uploads in S3."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from agents.errors import AccessError, TransientError
from agents.stores.history import VersionQuery, open_history
from agents.stores.old_versions import create_version_sweep, expire_deleted, prune_on_overwrite
from agents.stores.url import iter_previous_versions, open_store
from etcdmanager.daemon.leader.version_sweeper import is_manager_document, is_superseded_by_overwrite
from etcdmanager.stored.deltas.chain import DeltaChainId
from etcdmanager.stored.deltas.segment import DeltaSegment
from etcdmanager.stored.deltas.store import DeltaStore
from tests.agents.stores.listings import format_listing
from tests.agents.stores.s3_buckets import enable_versioning, error_document, list_version_keys, open_s3_store
from tests.support.http import FakeResponse, Request, http_server
from tests.support.s3 import s3_server

pytestmark = pytest.mark.extended


def wait_for_pruner() -> None:
    for thread in threading.enumerate():
        if thread.name == "version-pruner":
            thread.join(60)


def test_overwriting_deletes_previous_version_of_manager_documents_only() -> None:
    with s3_server() as server:
        enable_versioning(server)
        store = open_store(f"{server.url}/a b", environment=server.environment)
        prune_on_overwrite(store.child("control"), is_manager_document)
        version = store.create("control/_lock.json", b"first")
        for content in (b"1", b"2"):
            version = store.replace_if_unchanged("control/_lock.json", content, version)
            for key in ("control/_leader.json", "control/etcd-cluster-spec", "backup/_etcd_backup.meta"):
                store.write(key, content)
        wait_for_pruner()

        assert store.read("control/_lock.json") == b"2"
        assert Counter(key.rpartition("/")[2] for key in list_version_keys(server)) == {
            "_lock.json": 1,
            "_leader.json": 1,
            "etcd-cluster-spec": 2,
            "_etcd_backup.meta": 2,
        }


@pytest.mark.parametrize("problem", ["denies deletions", "ignores version IDs"])
def test_pruning_neither_delays_writes_nor_persists_if_service_refuses(
    problem: str, caplog: pytest.LogCaptureFixture
) -> None:
    versions = iter(range(100))
    written = threading.Event()

    def answer(request: Request) -> FakeResponse:
        if request.method == "PUT":
            return FakeResponse(headers={"ETag": '"1"', "x-amz-version-id": f"v{next(versions)}"})
        written.wait(60)
        if request.method == "HEAD":
            return FakeResponse(headers={"x-amz-version-id": "v0" if problem == "denies deletions" else "v3"})
        return FakeResponse(status=403)

    with http_server(answer) as server:
        store = open_s3_store(server)
        prune_on_overwrite(store, is_manager_document)
        for _ in range(4):
            store.write("_lock.json", b"1")
        written.set()
        wait_for_pruner()

    assert sum(request.method == "DELETE" for request in server.requests) == (problem == "denies deletions")
    assert caplog.text.count("cannot delete the previous version") == 1


def test_history_that_was_deleted_survives_the_next_event_of_that_day() -> None:
    with s3_server() as server:
        enable_versioning(server)
        control = open_store(server.url, environment=server.environment)
        key = "_history/2026-01-01.jsonl"
        prune_on_overwrite(control, is_superseded_by_overwrite)
        control.replace_if_unchanged(key, b"1 2", control.create(key, b"1"))
        control.delete(key)
        control.create(key, b"3")
        wait_for_pruner()

        assert list(iter_previous_versions(f"{server.url}/{key}", environment=server.environment)) == [b"1 2"]


def test_history_that_was_deleted_survives_an_append_to_the_file_that_another_process_recreated() -> None:
    with s3_server() as server:
        enable_versioning(server)
        manager, command = (open_store(server.url, environment=server.environment) for _ in range(2))
        key = "_history/2026-01-01.jsonl"
        prune_on_overwrite(manager, is_superseded_by_overwrite)
        manager.create(key, b"1")
        command.delete(key)
        manager.replace_if_unchanged(key, b"2 3", command.create(key, b"2"))
        wait_for_pruner()

        assert b"1" in iter_previous_versions(f"{server.url}/{key}", environment=server.environment)


def test_sweep_deletes_only_superseded_versions_of_rewritten_documents_and_deleted_probes() -> None:
    with s3_server() as server:
        enable_versioning(server)
        control = open_store(f"{server.url}/a b/control", environment=server.environment)
        for number in range(25):
            control.write("_lock.json", b"%d" % number)
        for key in ("etcd-cluster-spec", "t/_command.json", "t/_claim.json", "_status.json", "_probe-<&>") * 2:
            control.write(key, b"1")
        for key in ("t/_claim.json", "_status.json", "_probe-<&>"):
            control.delete(key)
        sweep = create_version_sweep(control, is_manager_document)

        assert sweep is not None
        assert not sweep.sweep_page()
        assert control.read("_lock.json") == b"24"
        counts = Counter(key.rpartition("/")[2].partition("-")[0] for key in list_version_keys(server))
        assert counts == {"_lock.json": 1, "etcd": 2, "_command.json": 2, "_claim.json": 3, "_status.json": 3}


def test_sweep_pages_past_other_objects_and_keeps_marker_that_may_hide_versions() -> None:
    pages = iter(
        [
            format_listing(("Version", "0", "kept", False), following="0"),
            format_listing(
                ("DeleteMarker", "_probe-a", "m", True), ("Version", "_probe-a", "v2", False), following="_probe-a"
            ),
            format_listing(("DeleteMarker", "_probe-a", "m", True), ("Version", "_probe-a", "v1", False)),
        ]
    )
    with http_server(lambda request: next(pages) if request.method == "GET" else FakeResponse()) as server:
        sweep = create_version_sweep(open_s3_store(server), is_manager_document)
        assert sweep is not None
        assert [sweep.sweep_page() for _ in range(3)] == [True, True, False]

    assert [r.path.partition("versionId=")[2] for r in server.requests if r.method == "DELETE"] == ["v2", "v1", "m"]
    assert ["key-marker=0&" in r.path for r in server.requests if r.method == "GET"] == [False, True, True]


def test_sweep_keeps_versions_of_hidden_document_that_continue_on_the_next_page() -> None:
    pages = iter(
        [
            format_listing(("DeleteMarker", "_lock.json", "m", True), following="_lock.json"),
            format_listing(("Version", "_lock.json", "v1", False)),
        ]
    )
    with http_server(lambda _: next(pages)) as server:
        sweep = create_version_sweep(open_s3_store(server), is_manager_document)
        assert sweep is not None
        assert [sweep.sweep_page() for _ in range(2)] == [True, False]

    assert [request.method for request in server.requests] == ["GET", "GET"]


def test_sweep_keeps_delete_marker_if_bulk_deletion_reports_a_locked_version() -> None:
    listing = format_listing(
        ("DeleteMarker", "_probe-a", "m", True), *(("Version", "_probe-a", f"v{n}", False) for n in range(30))
    )
    locked = FakeResponse(body=b"<DeleteResult><Error><Key>_a</Key><Code>AccessDenied</Code></Error></DeleteResult>")
    with http_server(lambda request: listing if request.method == "GET" else locked) as server:
        sweep = create_version_sweep(open_s3_store(server), is_manager_document)
        assert sweep is not None
        with pytest.raises(AccessError):
            sweep.sweep_page()

    assert [request.method for request in server.requests] == ["GET", "POST"]


def test_merging_deltas_leaves_one_version_in_the_bucket() -> None:
    chain = DeltaChainId(cluster_id=1, started_at=datetime(2026, 1, 1, tzinfo=UTC))
    with s3_server() as server:
        enable_versioning(server)
        deltas = DeltaStore(open_store(server.url, environment=server.environment))
        for revision in range(1, 26):
            deltas.write(chain, DeltaSegment(cluster_id=1, first=revision, last=revision, changes=(), moments=()))

        merged = deltas.merge(chain, deltas.list()[chain])

        assert deltas.read(chain, merged).last == 25
        assert len(list_version_keys(server)) == 1


def test_expiring_many_objects_needs_one_listing() -> None:
    keys = [f"d/{number}" for number in range(30)]
    listing = format_listing(
        *((kind, key, kind + key, kind == "DeleteMarker") for key in keys for kind in ("DeleteMarker", "Version")),
        ("Version", "d/merged", "current", True),
    )
    with http_server(lambda request: listing if request.method == "GET" else FakeResponse(body=b"<R/>")) as server:
        expire_deleted(open_s3_store(server), keys)

    _, versions, markers = server.requests
    assert versions.body.count(b"<VersionId>Version") == markers.body.count(b"<VersionId>DeleteMarker") == 30
    assert b"merged" not in versions.body + markers.body


@pytest.mark.parametrize("failing", ["source", "part"])
def test_denied_abort_of_an_upload_is_logged_once(failing: str, caplog: pytest.LogCaptureFixture) -> None:
    def answer(request: Request) -> FakeResponse:
        if request.method == "DELETE":
            return FakeResponse(status=403, body=error_document("AccessDenied"))
        if request.method == "POST":
            return FakeResponse(body=b"<R><UploadId>u</UploadId></R>")
        return FakeResponse(status=400 if failing == "part" else 200, headers={"ETag": '"1"'})

    def chunks() -> Iterator[bytes]:
        yield bytes(9 << 20)
        if failing == "source":
            raise TransientError("etcd stopped", code="etcd-unavailable")

    with http_server(answer) as server:
        store = open_s3_store(server)
        for _ in range(2):
            with pytest.raises(TransientError, match="etcd stopped" if failing == "source" else "upload a part"):
                store.write("backup", chunks())

    assert caplog.text.count("s3:AbortMultipartUpload") == 1


@pytest.mark.parametrize("keys", [["pause"], ["pause", "other"]])
def test_object_that_was_written_again_after_its_deletion_is_not_expired(keys: list[str]) -> None:
    with s3_server() as server:
        enable_versioning(server)
        store = open_store(server.url, environment=server.environment)
        store.write("pause", b"first")
        store.delete("pause")
        store.write("pause", b"second")

        expire_deleted(store, keys)

        assert store.read("pause") == b"second"


def test_object_that_is_too_large_to_copy_comes_back_without_its_delete_marker() -> None:
    with s3_server() as server:
        enable_versioning(server)
        store = open_store(server.url, environment=server.environment)
        store.write("large", b"content")
        store.delete("large")
        history = open_history(store)
        (version,) = history.list_versions(VersionQuery()).versions

        history.bring_back(replace(version, size_bytes=6 << 30))

        assert store.read("large") == b"content"
        assert len(list_version_keys(server)) == 1
