"""Contract tests for `Store`, run against a directory, memory, and object storage APIs on loopback.

To test another service, start it, create a bucket, and run
`TEST_STORE_URL=s3://bucket S3_ENDPOINT=… pytest -k another …`.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import threading
import tracemalloc
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from agents.errors import ConflictError, NotFoundError, SpecError
from agents.stores.protocol import Store, require_readable
from agents.stores.url import open_store
from tests.fakes.ceph_gateway import CephGateway, ceph_gateway
from tests.support.azure_blob import AzureServer, azure_server
from tests.support.ceph import IMAGE, CephServer, ceph_server
from tests.support.gcs import GcsServer, gcs_server
from tests.support.s3 import S3Server, s3_server
from tests.support.swift import SwiftServer, swift_server

pytestmark = pytest.mark.extended

#: Backup directories and kops secrets contain colons. The other keys have characters that users put in names.
UNUSUAL_KEYS = (
    "2026-08-22T02:47:30Z-000977/_etcd_backup.meta",
    "secrets/system:controller_manager",
    "with space/and+plus&and=equals",
    "percent%20literal/100%",
    "hash#question?star*tilde~",
    "back\\slash",
    "Ünïcode/日本語/🔑",
    ".hidden/.well-known",
    "trailing.",
    "-dash/--flag",
)

MALFORMED_KEYS = (
    "",
    "/",
    "/absolute",
    "trailing/",
    "double//slash",
    ".",
    "..",
    "../up",
    "a/../b",
    "a/..",
    "a/./b",
    "nul\0byte",
    "line\nbreak",
    "\ud800",
    ".partial-1",
    "a/.partial-1/b",
    "x" * 1025,
)


@pytest.fixture(scope="module")
def s3() -> Iterator[S3Server]:
    with pytest.MonkeyPatch.context() as environment, s3_server() as server:
        environment.setenv("MOTO_S3_DEFAULT_MAX_KEYS", "20")
        yield server


@pytest.fixture(scope="module")
def gcs() -> Iterator[GcsServer]:
    with gcs_server(write_interval=timedelta()) as server:  # test_backup_store.py covers the rate limit.
        yield server


@pytest.fixture(scope="module")
def azure() -> Iterator[AzureServer]:
    with azure_server() as server:
        yield server


@pytest.fixture(scope="module")
def swift() -> Iterator[SwiftServer]:
    with swift_server() as server:
        yield server


@pytest.fixture(scope="module")
def ceph() -> Iterator[CephGateway]:
    with ceph_gateway() as gateway:
        yield gateway


@pytest.fixture(scope="module")
def ceph_in_a_container() -> Iterator[CephServer]:
    with ceph_server() as server:
        yield server


@pytest.fixture(
    params=[
        "file",
        "memory",
        pytest.param("s3", marks=pytest.mark.s3),
        pytest.param("s3-prefix", marks=pytest.mark.s3),
        "gcs",
        "azure",
        "swift",
        "ceph",
        pytest.param(
            "ceph_in_a_container",
            # The first test also pulls the image.
            marks=[pytest.mark.docker, pytest.mark.tools, pytest.mark.timeout(1200)],
        ),
        pytest.param(
            "another",
            marks=pytest.mark.skipif("TEST_STORE_URL" not in os.environ, reason="TEST_STORE_URL is not set"),
        ),
    ],
)
def open_again(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[], Store]:
    """Return a function that opens a new client for one initially empty store, as separate processes would."""
    unique = hashlib.sha256(request.node.nodeid.encode()).hexdigest()[:16]
    environment: Mapping[str, str] = {}
    match request.param:
        case "file":
            url = f"file://{tmp_path}/not yet there/ü"
        case "memory":
            url = f"memory://{unique}/below"
        case "ceph":
            gateway: CephGateway = request.getfixturevalue("ceph")
            url = f"{gateway.s3}/{unique}/ü"
            environment = gateway.environment
        case "another":
            url = f"{os.environ['TEST_STORE_URL']}/{secrets.token_hex(8)}/ü"
            environment = dict(os.environ)
        case "gcs" | "azure" | "swift" | "ceph_in_a_container":
            other: GcsServer | AzureServer | SwiftServer | CephServer = request.getfixturevalue(request.param)
            url = f"{other.url}/{unique}/ü"
            environment = dict(other.environment)
        case _:
            server: S3Server = request.getfixturevalue("s3")
            prefix = unique if request.param == "s3" else f"{unique}/with space/ü:%20"
            url = f"{server.url}/{prefix}"
            environment = dict(server.environment)
    return lambda: open_store(url, environment=environment)


@pytest.fixture
def store(open_again: Callable[[], Store]) -> Store:
    return open_again()


def test_read_returns_written_content(store: Store) -> None:
    store.write("control/etcd-cluster-spec", b'{"memberCount":3}')

    assert store.read("control/etcd-cluster-spec") == b'{"memberCount":3}'
    assert store.exists("control/etcd-cluster-spec")


def test_write_replaces_whole_blob(store: Store) -> None:
    store.write("a", b"a long first content")
    store.write("a", b"short")

    assert store.read("a") == b"short"


def test_empty_blob_can_be_written_read_and_listed(store: Store) -> None:
    store.write("empty", b"")
    store.write("empty-from-no-pieces", iter(()))

    assert store.read("empty") == b""
    assert list(store.stream("empty")) == []
    assert store.read("empty-from-no-pieces") == b""
    assert [entry.size_bytes for entry in store.list()] == [0, 0]


def test_stores_opened_with_same_url_share_blobs(open_again: Callable[[], Store]) -> None:
    open_again().write("a", b"1")

    assert open_again().read("a") == b"1"
    assert open_again().url == open_again().url


def test_reading_missing_blob_raises_not_found(store: Store) -> None:
    assert not store.exists("absent")
    for read in (store.read, store.read_versioned, store.stream):
        with pytest.raises(NotFoundError, match="absent"):
            read("absent")


def test_directory_is_not_readable_as_blob(store: Store) -> None:
    store.write("a/b", b"1")

    assert not store.exists("a")
    for read in (store.read, store.stream):
        with pytest.raises(NotFoundError):
            read("a")


def test_blob_is_not_found_if_parent_of_its_key_is_another_blob(store: Store) -> None:
    store.write("a", b"1")

    assert not store.exists("a/b")
    assert store.list("a") == ()
    with pytest.raises(NotFoundError):
        store.read("a/b")
    store.delete("a/b")
    assert store.read("a") == b"1"


@pytest.mark.parametrize("key", UNUSUAL_KEYS)
def test_keys_with_special_characters_round_trip(store: Store, key: str) -> None:
    store.write(key, key.encode())

    assert store.read(key) == key.encode()
    assert [entry.key for entry in store.list()] == [key]
    store.delete(key)
    assert not store.exists(key)


@pytest.mark.parametrize("key", MALFORMED_KEYS, ids=repr)
def test_malformed_key_is_rejected_by_every_method(store: Store, key: str) -> None:
    calls: tuple[Callable[[], object], ...] = (
        lambda: store.read(key),
        lambda: store.read_versioned(key),
        lambda: store.stream(key),
        lambda: store.write(key, b""),
        lambda: store.create(key, b""),
        lambda: store.replace_if_unchanged(key, b"", "version"),
        lambda: store.exists(key),
        lambda: store.delete(key),
        lambda: store.child(key),
    )
    for call in calls:
        with pytest.raises(SpecError, match="store key"):
            call()
    if key:
        with pytest.raises(SpecError, match="store key"):
            store.list(key)


def test_list_returns_all_keys_sorted_with_size_and_time(store: Store) -> None:
    names = ["b", "a/2", "a/1/x", "a-", "a.b", "Z", "ä", "a/10"]
    for name in names:
        store.write(name, b"x" * len(name))

    listed = store.list()

    assert [entry.key for entry in listed] == sorted(names)
    assert [entry.size_bytes for entry in listed] == [len(name) for name in sorted(names)]
    assert all(abs(datetime.now(UTC) - entry.modified) < timedelta(minutes=1) for entry in listed)


def test_list_with_prefix_returns_keys_relative_to_store_root(store: Store) -> None:
    for name in ("a/1", "a/b/2", "ab/3", "a.4"):
        store.write(name, b"")

    assert [entry.key for entry in store.list("a")] == ["a/1", "a/b/2"]
    assert [entry.key for entry in store.list("a/b")] == ["a/b/2"]


def test_list_of_empty_store_or_missing_prefix_is_empty(store: Store) -> None:
    assert store.list() == ()
    assert store.list("absent/directory") == ()


def test_list_reads_all_pages(store: Store) -> None:
    # Real services return 1,000 entries per page, and the fakes at most 20.
    keys = [f"{number:04}" for number in range(1010 if os.environ.keys() & {IMAGE, "TEST_STORE_URL"} else 50)]
    for key in keys:
        store.write(key, b"")

    assert [entry.key for entry in store.list()] == keys


def test_delete_is_idempotent(store: Store) -> None:
    store.write("a/b", b"1")

    store.delete("a/b")
    store.delete("a/b")
    store.delete("never/was")

    assert store.list() == ()


def test_child_store_exposes_same_blobs_relative_to_its_prefix(store: Store) -> None:
    child = store.child("backups/etcd").child("main")
    child.write("control/spec", b"1")
    store.write("elsewhere", b"2")

    assert store.read("backups/etcd/main/control/spec") == b"1"
    assert [entry.key for entry in child.list()] == ["control/spec"]
    assert [entry.key for entry in child.list("control")] == ["control/spec"]
    assert child.url == f"{store.url}/backups/etcd/main"


def test_create_of_existing_blob_conflicts_and_keeps_content(store: Store) -> None:
    store.create("lock", b"first")

    with pytest.raises(ConflictError, match="lock"):
        store.create("lock", b"second")

    assert store.read("lock") == b"first"


def test_conditional_replace_accepts_version_returned_by_create(store: Store) -> None:
    version = store.create("lock", b"1")

    second = store.replace_if_unchanged("lock", b"2", version)
    third = store.replace_if_unchanged("lock", b"3", second)

    assert store.read_versioned("lock").content == b"3"
    assert store.read_versioned("lock").version == third
    assert len({version, second, third}) == 3


def test_conditional_replace_of_changed_blob_conflicts_and_keeps_content(store: Store) -> None:
    version = store.create("lock", b"1")
    store.write("lock", b"changed")

    with pytest.raises(ConflictError, match="lock"):
        store.replace_if_unchanged("lock", b"2", version)

    assert store.read("lock") == b"changed"


def test_conditional_replace_of_deleted_blob_conflicts_and_creates_nothing(store: Store) -> None:
    version = store.create("lock", b"1")
    store.delete("lock")

    with pytest.raises(ConflictError, match="lock"):
        store.replace_if_unchanged("lock", b"2", version)

    assert store.list() == ()


def test_deleted_blob_can_be_created_again(store: Store) -> None:
    store.create("lock", b"1")
    store.delete("lock")

    store.create("lock", b"2")

    assert store.read("lock") == b"2"


def test_conditional_replace_accepts_version_from_read_versioned(store: Store) -> None:
    store.write("small", b"1")
    store.write("in-pieces", iter((b"1", b"2")))

    for key in ("small", "in-pieces"):
        store.replace_if_unchanged(key, b"new", store.read_versioned(key).version)
        assert store.read(key) == b"new"


def test_exactly_one_of_sixteen_concurrent_creates_wins(open_again: Callable[[], Store]) -> None:
    for key in ("race/1", "race/2", "race/3"):
        winners = race([partial(open_again().create, key, b"from %d" % number) for number in range(16)])

        assert len(winners) == 1
        assert open_again().read(key) == b"from %d" % winners[0]


def test_exactly_one_of_sixteen_concurrent_replaces_wins(open_again: Callable[[], Store]) -> None:
    version = open_again().create("race", b"start")
    stores = [open_again() for _ in range(16)]
    for _ in range(3):
        winners = race(
            [
                partial(store.replace_if_unchanged, "race", b"%d after %s" % (number, version.encode()), version)
                for number, store in enumerate(stores)
            ]
        )

        assert len(winners) == 1
        current = open_again().read_versioned("race")
        assert current.content == b"%d after %s" % (winners[0], version.encode())
        version = current.version


def race(attempts: list[Callable[[], object]]) -> list[int]:
    """Run all attempts concurrently and return the indexes of those that did not raise ConflictError."""
    start = threading.Barrier(len(attempts))

    def run(number: int) -> int | None:
        start.wait(timeout=30)
        try:
            attempts[number]()
        except ConflictError:
            return None
        return number

    with ThreadPoolExecutor(max_workers=len(attempts)) as pool:
        return [number for number in pool.map(run, range(len(attempts))) if number is not None]


def test_concurrent_conditional_increments_are_never_lost(open_again: Callable[[], Store]) -> None:
    open_again().create("counter", b"0")

    def add_one(_: int) -> None:
        own = open_again()
        while True:
            current = own.read_versioned("counter")
            # Each writer's content must be unique. If a service does not report which write won, the store compares
            # contents.
            content = b"%d %s" % (int(current.content.split()[0]) + 1, secrets.token_hex(8).encode())
            try:
                own.replace_if_unchanged("counter", content, current.version)
            except ConflictError:
                continue
            return

    with ThreadPoolExecutor(max_workers=8) as pool:
        list(pool.map(add_one, range(24)))

    assert open_again().read("counter").split()[0] == b"24"


def test_concurrent_readers_never_see_partial_write(open_again: Callable[[], Store]) -> None:
    contents = [bytes([letter]) * 200_000 for letter in b"ab"]
    open_again().write("a", contents[0])
    done = threading.Event()

    def write_alternately() -> None:
        own = open_again()
        for number in range(30):
            own.write("a", iter((contents[number % 2][:100_000], contents[number % 2][100_000:])))
        done.set()

    def read_until_done() -> set[bytes]:
        own = open_again()
        seen = set()
        while not done.is_set():
            seen.add(own.read("a"))
        return seen

    with ThreadPoolExecutor(max_workers=3) as pool:
        readers = [pool.submit(read_until_done) for _ in range(2)]
        pool.submit(write_alternately).result(timeout=60)

    assert set().union(*(reader.result() for reader in readers)) <= set(contents)


def test_interrupted_streaming_write_keeps_old_blob_and_leaves_nothing_else(store: Store) -> None:
    store.write("backup", b"old")

    def chunks() -> Iterator[bytes]:
        yield b"x" * (20 << 20)
        raise ConnectionResetError("the snapshot's source went away")

    with pytest.raises(ConnectionResetError, match="source went away"):
        store.write("backup", chunks())
    with pytest.raises(ConnectionResetError, match="source went away"):
        store.write("new", chunks())

    assert [(entry.key, entry.size_bytes) for entry in store.list()] == [("backup", 3)]


def test_streaming_write_propagates_error_from_its_input_unchanged(store: Store, tmp_path: Path) -> None:
    def chunks() -> Iterator[bytes]:
        yield b"x"
        yield (tmp_path / "absent").read_bytes()

    with pytest.raises(FileNotFoundError):
        store.write("backup", chunks())


def test_large_blob_is_streamed_without_buffering_in_memory(open_again: Callable[[], Store]) -> None:
    store = open_again()
    chunk = bytes(range(256)) * 4096  # 1 MiB
    total = 96
    digest = hashlib.sha256(chunk * total).hexdigest()
    if store.url.startswith("file://"):  # The other stores' servers run in this process, so their memory would count.
        tracemalloc.start()
    try:
        store.write("big", (chunk for _ in range(total)))
        received = hashlib.sha256()
        size = 0
        for part in store.stream("big"):
            received.update(part)
            size += len(part)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert size == total << 20
    assert received.hexdigest() == digest
    assert peak < 8 << 20


def test_readability_check_passes_for_a_blob_and_fails_for_a_missing_one(store: Store) -> None:
    store.write("a", b"content")

    require_readable(store, "a")
    with pytest.raises(NotFoundError):
        require_readable(store, "missing")


def test_stream_is_unaffected_by_concurrent_overwrite(store: Store) -> None:
    old = b"o" * (3 << 20)
    store.write("a", old)

    stream = store.stream("a")
    first = next(stream)
    store.write("a", b"n" * (3 << 20))

    assert first + b"".join(stream) == old


def test_abandoned_stream_does_not_block_delete(store: Store) -> None:
    store.write("a", b"x" * (3 << 20))

    stream = store.stream("a")
    next(stream)
    del stream

    store.delete("a")
    assert not store.exists("a")
