"""A `Store` wrapper that injects faults: errors before or after an operation, and truncated streams.

    store = FaultyStore(MemoryStore(), Fault(method="write", key="*/_etcd_backup.meta", error=TransientError("503")))

A fault with `after_effect` simulates a lost response: the write succeeds, but the caller gets an error.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase

from agents.errors import AgentError, TransientError
from agents.stores.keys import join_key
from agents.stores.protocol import Store, StoreEntry, VersionedBlob


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One fault to inject. `method` and `key` are glob patterns, and `key` is relative to the outermost store."""

    method: str = "*"
    key: str = "*"
    error: AgentError | None = None  # None means a generic injected TransientError.
    skip: int = 0  # Number of matching calls that succeed first.
    times: int = 1  # Number of calls that then fail. Use a large number for a permanent fault.
    after_effect: bool = False
    after_bytes: int | None = None  # Fail a stream or chunked write after this many bytes.


class FaultPlan:
    """The faults to inject and the calls made so far. It is thread-safe and shared by a store and its children."""

    def __init__(self, faults: Iterable[Fault]) -> None:
        self._lock = threading.Lock()
        self._faults = list(faults)
        self._matched: dict[int, int] = {}
        self.calls: list[tuple[str, str]] = []

    def add(self, fault: Fault) -> None:
        """Start injecting a fault."""
        with self._lock:
            self._faults.append(fault)

    def clear(self) -> None:
        """Remove all faults."""
        with self._lock:
            self._faults.clear()
            self._matched.clear()

    def match_fault(self, method: str, key: str) -> Fault | None:
        """Record a call, and return the fault that applies to it, if any."""
        with self._lock:
            self.calls.append((method, key))
            for fault in self._faults:
                if fnmatchcase(method, fault.method) and fnmatchcase(key, fault.key):
                    count = self._matched[id(fault)] = self._matched.get(id(fault), 0) + 1
                    if fault.skip < count <= fault.skip + fault.times:
                        return fault
        return None


class FaultyStore:
    """A store that forwards calls to `inner` and injects the planned faults."""

    def __init__(self, inner: Store, *faults: Fault, plan: FaultPlan | None = None, prefix: str = "") -> None:
        self.inner = inner
        self.plan = FaultPlan(faults) if plan is None else plan
        self._prefix = prefix

    @property
    def url(self) -> str:
        return self.inner.url

    @property
    def calls(self) -> tuple[tuple[str, str], ...]:
        """The method and key of every call so far. Keys are relative to the outermost store."""
        return tuple(self.plan.calls)

    def read(self, key: str) -> bytes:
        return self._call("read", key, lambda: self.inner.read(key))

    def read_versioned(self, key: str) -> VersionedBlob:
        return self._call("read_versioned", key, lambda: self.inner.read_versioned(key))

    def stream(self, key: str) -> Iterator[bytes]:
        fault = self._match_fault("stream", key)
        if fault is not None and fault.after_bytes is None:
            raise self._error(fault, "stream", key)
        chunks = self.inner.stream(key)
        return chunks if fault is None else self._truncate_stream(chunks, fault, "stream", key)

    def write(self, key: str, content: bytes | Iterable[bytes]) -> None:
        fault = self._match_fault("write", key)
        if fault is not None and fault.after_bytes is not None:
            chunks = iter((content,)) if isinstance(content, bytes) else iter(content)
            self.inner.write(key, self._truncate_stream(chunks, fault, "write", key))
            return
        self._call_with_fault(fault, "write", key, lambda: self.inner.write(key, content))

    def create(self, key: str, content: bytes) -> str:
        return self._call("create", key, lambda: self.inner.create(key, content))

    def replace_if_unchanged(self, key: str, content: bytes, version: str) -> str:
        return self._call("replace_if_unchanged", key, lambda: self.inner.replace_if_unchanged(key, content, version))

    def exists(self, key: str) -> bool:
        return self._call("exists", key, lambda: self.inner.exists(key))

    def list(self, prefix: str = "") -> tuple[StoreEntry, ...]:
        return self._call("list", prefix, lambda: self.inner.list(prefix))

    def delete(self, key: str) -> None:
        self._call("delete", key, lambda: self.inner.delete(key))

    def expire(self, key: str) -> None:
        self._call("delete", key, lambda: self.inner.expire(key))

    def child(self, prefix: str) -> FaultyStore:
        return FaultyStore(self.inner.child(prefix), plan=self.plan, prefix=join_key(self._prefix, prefix))

    def _match_fault(self, method: str, key: str) -> Fault | None:
        return self.plan.match_fault(method, join_key(self._prefix, key))

    def _call[T](self, method: str, key: str, call: Callable[[], T]) -> T:
        return self._call_with_fault(self._match_fault(method, key), method, key, call)

    def _call_with_fault[T](self, fault: Fault | None, method: str, key: str, call: Callable[[], T]) -> T:
        if fault is None:
            return call()
        if fault.after_effect:
            call()
        raise self._error(fault, method, key)

    def _truncate_stream(self, chunks: Iterator[bytes], fault: Fault, method: str, key: str) -> Iterator[bytes]:
        remaining = fault.after_bytes or 0
        for chunk in chunks:
            yield chunk[:remaining]
            remaining -= len(chunk)
            if remaining <= 0:
                break
        raise self._error(fault, method, key)

    def _error(self, fault: Fault, method: str, key: str) -> AgentError:
        return (
            fault.error
            if fault.error is not None
            else TransientError(f"injected: {method} of {self.url}/{key} did not work")
        )
