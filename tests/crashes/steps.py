"""Count the durable steps of the current process, and kill the process with SIGKILL at a chosen step.

The product needs no changes for this. Python reports every change to a disk to an audit hook, except writes to an open
file and fsync, so those calls are wrapped. A step's name is the same in each run, so a crash hits the intended step
regardless of what other threads are doing.

A crash causes one of three kinds of loss (`Loss`). If only the process is killed, the current write is half done, a
file that was being opened exists but is empty, and all earlier changes are kept.
"""

from __future__ import annotations

import atexit
import itertools
import json
import os
import re
import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path
from typing import Any, NoReturn

from tests.crashes.traces import ELSEWHERE, Traces

#: Parts of names that differ in each run, and their placeholders: the writer of a temporary file, times, etcd
#: revisions, random numbers and tokens.
_VOLATILE_PATTERNS = (
    (re.compile(r"\.\d+-\d+(?=\.node-agents-new)|\.\d+(?=\.tmp\b)"), ""),
    (re.compile(r"\d{4}-\d\d-\d\dT[\d:]+Z(-\d+)?|\d{8}T\d{6}(\.\d+)?Z\+*"), "<time>"),
    (re.compile(r"\d{20}-\d{20}"), "<revisions>"),
    (re.compile(r"(?<![0-9a-f])([0-9a-f]{12}|[0-9a-f]{16}|[0-9a-f]{32})(?![0-9a-f])"), "<random>"),
    (re.compile(r"(?<![\w-])(?=[\w-]*[A-Z])[\w-]{22}(?![\w-])|(?<=\.incoming-)[\w-]{22}"), "<token>"),
    (re.compile(r"(?<=-scratch-)\w{8}"), "<random>"),
    (re.compile(r"(?<=/versions/)(\.?)[0-9a-f]{64}"), r"\1<digest>"),
)
#: Paths that are not durable: transient status and lock files, and paths that are not on a disk.
_TRANSIENT_PATHS = re.compile(r"/run/node-agents/(status\b|[a-z]+\.lock)|\.status\.json|^/proc/|^/dev/(?!shm/)")
#: The start of an HTTP request that modifies state.
_MODIFYING_REQUEST = re.compile(rb"(POST|PUT|PATCH|DELETE) ([^ ?]+)")
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


def normalize_name(name: str) -> str:
    """Replace the parts of a name that differ between runs with placeholders."""
    for pattern, word in _VOLATILE_PATTERNS:
        name = pattern.sub(word, name)
    return name


class Loss(Enum):
    """The kind of data loss that a crash causes."""

    PROCESS = "killed"
    #: Power loss. Files lose the second half of their unflushed data, under the names that they have at that time.
    BYTES = "power cut with bytes lost"
    #: Power loss that also undoes directory changes, if the directory was never flushed.
    NAMES = "power cut with names lost"


@dataclass(frozen=True, slots=True, kw_only=True)
class DurableStep:
    """A durable step, identified by a name that is the same in each run."""

    name: str
    #: The kinds of loss that are possible at this step, each with a fingerprint of the resulting state (see `Traces`).
    leaves: Mapping[Loss, str]

    @staticmethod
    def parse(line: str) -> DurableStep:
        """Parse one line of a step record file."""
        leaves, _, name = line.partition(" ")
        return DurableStep(
            name=name,
            leaves={Loss[loss]: word for loss, _, word in (entry.partition("=") for entry in leaves.split(","))},
        )

    def __str__(self) -> str:
        return f"{','.join(f'{loss.name}={word}' for loss, word in self.leaves.items())} {self.name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class CrashPoint:
    """A crash at the `nth` occurrence of the named step, counted from 1."""

    step: str
    nth: int = 1
    loss: Loss = Loss.PROCESS
    #: A fingerprint of the state that the next run finds. It is comparable only between crash points of one run.
    leaves: str = field(default="", compare=False)

    @staticmethod
    def parse(text: str) -> CrashPoint | None:
        """Parse a crash point that was serialized by `serialize_crash_point`."""
        fields = json.loads(text)
        return None if fields is None else CrashPoint(step=fields["step"], nth=fields["nth"], loss=Loss[fields["loss"]])

    def __str__(self) -> str:
        return f"{self.loss.value} at {self.step!r}{f', time {self.nth}' if self.nth > 1 else ''}"


def serialize_crash_point(cut: CrashPoint | None) -> str:
    """Serialize a crash point, or None, as JSON for another process."""
    return json.dumps(None if cut is None else {"step": cut.step, "nth": cut.nth, "loss": cut.loss.name})


@dataclass(slots=True)
class _UnflushedChange:
    """A directory change that a power loss would undo.

    Flushing `directory` makes the change durable. `former` is the path's previous version in `Traces`.
    """

    directory: str
    path: str
    former: float
    undo: Callable[[], object]


@dataclass(slots=True)
class StepRecorder:
    """Counts this process's steps below `within`, and writes one line per step to `record`."""

    within: Path
    record: int
    cut: CrashPoint | None
    #: Holds replaced and removed files, so that a power loss can bring them back. Must be on the same file system.
    attic: Path
    _seen: Counter[str] = field(default_factory=Counter)
    _lock: threading.RLock = field(default_factory=threading.RLock)
    _busy: threading.local = field(default_factory=threading.local)
    #: Files with unflushed data, and the number of bytes in each that are already durable.
    _unflushed: dict[str, int] = field(default_factory=dict)
    _names: list[_UnflushedChange] = field(default_factory=list)
    _kept: Iterator[int] = field(default_factory=itertools.count)
    _traces: Traces = field(default_factory=Traces)
    _write: Callable[[int, Any], int] = os.write

    @property
    def _top(self) -> str:
        return f"{str(self.within).rstrip('/')}/"

    def begin(self) -> None:
        """Count steps from now until the process exits."""
        sys.addaudithook(self._on_audit_event)
        atexit.register(self._step, "end", "")
        flush = os.fsync
        # conda's Python lacks copy_file_range, which the bundled one uses.
        copy = getattr(os, "copy_file_range", lambda source, target, count: os.sendfile(target, source, None, count))

        def write(descriptor: int, content: Any) -> int:
            path = self._tracked_descriptor_path(descriptor)
            if path:
                self._mark_dirty(path)
                self._step(
                    "write", path, torn=lambda: self._write(descriptor, memoryview(content)[: len(content) // 2])
                )
            return self._write(descriptor, content)

        def fsync(descriptor: int) -> None:
            path = self._tracked_descriptor_path(descriptor)
            if path:
                self._step("flush", path)
            flush(descriptor)
            if path:
                self._mark_flushed(path)

        def copy_file_range(source: int, target: int, count: int) -> int:
            path = self._tracked_descriptor_path(target)
            if path:
                self._mark_dirty(path)
                self._step("write", path, torn=lambda: copy(source, target, os.fstat(source).st_size // 2))
            return copy(source, target, count)

        os.write = write
        os.fsync = fsync
        os.copy_file_range = copy_file_range

    def call(self, name: str) -> None:
        """Count a request that changes state outside this process."""
        self._step("call", name)

    # Audit events

    def _on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        handler = _EVENTS.get(event)
        if handler is None or getattr(self._busy, "on", False):
            return
        self._busy.on = True
        try:
            with self._lock:
                handler(self, *arguments)
        finally:
            self._busy.on = False

    def _open(self, name: object, mode: object, flags: int) -> None:
        path = self._path(name) if flags & _WRITE_FLAGS and not isinstance(name, int) else ""
        # An anonymous file is opened through its directory's path, and leaves nothing durable.
        if not path or Path(path).is_dir():
            return
        exists = os.path.lexists(path)
        # Buffered writes that follow raise no audit event, so the file has none of that data yet.
        former = self._step(
            "open" if exists else "create",
            path,
            torn=lambda: os.close(os.open(path, flags & ~os.O_EXCL, 0o600 if mode is None else 0o666)),
        )
        if not exists:
            self._names.append(_UnflushedChange(str(Path(path).parent), path, former, Path(path).unlink))
        self._unflushed.setdefault(path, 0)
        if exists and not flags & os.O_TRUNC:
            self._unflushed[path] = Path(path).stat().st_size

    def _rename(self, source: object, target: object, source_fd: int, target_fd: int) -> None:
        old = self._path(source, source_fd)
        new = self._path(target, target_fd)
        if not old or not new:
            return
        former = self._step("rename to", new)
        if old in self._unflushed:
            self._unflushed[new] = self._unflushed.pop(old)
        kept = self._preserve_file(new)
        if kept is None and os.path.lexists(new):
            return

        def undo() -> None:
            Path(new).rename(old)
            if kept is not None:
                kept.rename(new)

        self._names.append(_UnflushedChange(str(Path(new).parent), new, former, undo))

    def _link(self, _source: object, target: object, _source_fd: int = -1, target_fd: int = -1) -> None:
        if path := self._path(target, target_fd):
            former = self._step("link", path)
            self._names.append(_UnflushedChange(str(Path(path).parent), path, former, Path(path).unlink))

    def _symlink(self, _source: object, target: object, target_fd: int = -1) -> None:
        self._link(_source, target, -1, target_fd)

    def _remove(self, name: object, directory_fd: int = -1) -> None:
        path = self._path(name, directory_fd)
        if not path or not os.path.lexists(path):
            return
        former = self._step("remove", path)
        kept = self._preserve_file(path)
        self._unflushed.pop(path, None)
        if kept is not None:
            self._names.append(_UnflushedChange(str(Path(path).parent), path, former, lambda: kept.rename(path)))

    def _mkdir(self, name: object, _mode: int, directory_fd: int = -1) -> None:
        path = self._path(name, directory_fd)
        if path and not os.path.lexists(path):
            former = self._step("make", path)
            self._names.append(_UnflushedChange(str(Path(path).parent), path, former, Path(path).rmdir))

    def _rmdir(self, name: object, directory_fd: int = -1) -> None:
        if path := self._path(name, directory_fd):
            former = self._step("remove", path)
            self._names.append(_UnflushedChange(str(Path(path).parent), path, former, Path(path).mkdir))

    def _change_attributes(self, name: object, *_: object) -> None:
        if path := self._path(name):
            self._step("change mode or owner of", path)

    def _truncate(self, name: object, _length: int) -> None:
        if path := self._path(name):
            self._step("cut short", path)

    def _start_process(self, program: object, words: object, *_: object) -> None:
        if isinstance(words, (list, tuple)):
            named = " ".join(str(word) for word in words[:2] if "/" not in str(word) and len(str(word)) < 20)
            self._step("start", f"{Path(str(program)).name} {named}".strip())

    def _request(self, _connection: object, content: object) -> None:
        if isinstance(content, bytes) and (found := _MODIFYING_REQUEST.match(content)):
            self.call(f"{found[1].decode()} {found[2].decode()}")

    # Counting and crashing

    def _step(self, verb: str, what: str, torn: Callable[[], object] | None = None) -> float:
        """Count a step, or crash at it. Return the previous version of its path in `Traces`."""
        what = what.removeprefix(self._top)
        name = self._name(verb, what)
        with self._lock:
            self._seen[name] += 1
            if self.cut is not None and (self.cut.step, self.cut.nth) == (name, self._seen[name]):
                self._crash(torn)
            leaves = (
                self._possible_losses(verb, [] if torn is None else [what]) if self.cut is None else {Loss.PROCESS: ""}
            )
            self._write(self.record, f"{DurableStep(name=name, leaves=leaves)}\n".encode())
            if verb in {"flush", "end"}:
                return 0
            return self._traces.change(ELSEWHERE if verb in {"start", "call"} else what)

    def _name(self, verb: str, what: str) -> str:
        """Return a step's name, with the scenario's directory replaced by a placeholder."""
        here = str(self.within.parent)[1:]
        return normalize_name(f"{verb} {what.replace(here, '<here>') if here else what}")

    def _possible_losses(self, verb: str, torn: list[str]) -> dict[Loss, str]:
        """Return each kind of loss that is possible now, with a fingerprint of the resulting state.

        A flush makes no difference if only the process is killed.
        """
        halved = torn + [
            path.removeprefix(self._top) for path, safe in self._unflushed.items() if _is_larger_than(path, safe)
        ]
        undone = [(entry.path.removeprefix(self._top), entry.former) for entry in reversed(self._names)]
        leaves = (
            {}
            if verb == "flush" and (halved or undone)
            else {Loss.PROCESS: self._traces.fingerprint(torn, has_power=True)}
        )
        if len(halved) > len(torn):
            leaves[Loss.BYTES] = self._traces.fingerprint(halved, has_power=False)
        if undone:
            leaves[Loss.NAMES] = self._traces.fingerprint(halved, undone=undone, has_power=False)
        return leaves

    def _crash(self, torn: Callable[[], object] | None) -> NoReturn:
        """Apply the simulated loss and kill this process. Other threads are blocked on the lock and cannot act."""
        self._busy.on = True
        assert self.cut is not None
        if torn is not None:
            torn()
        if self.cut.loss is not Loss.PROCESS:
            for path, safe in self._unflushed.items():
                with suppress(OSError):
                    size = Path(path).stat().st_size
                    os.truncate(path, min(size, safe + (size - safe) // 2))
        if self.cut.loss is Loss.NAMES:
            for change in reversed(self._names):
                with suppress(OSError):
                    change.undo()
        os.kill(os.getpid(), signal.SIGKILL)
        raise AssertionError("the process survived SIGKILL")

    def _mark_dirty(self, path: str) -> None:
        with self._lock:
            self._unflushed.setdefault(path, Path(path).stat().st_size)

    def _mark_flushed(self, path: str) -> None:
        """Record an fsync. It makes a file's data and name durable, or the entries of a directory."""
        with self._lock:
            self._unflushed.pop(path, None)
            self._names = [entry for entry in self._names if path not in {entry.directory, entry.path}]

    def _preserve_file(self, path: str) -> Path | None:
        if not os.path.lexists(path) or (self.cut is not None and self.cut.loss is not Loss.NAMES):
            return None
        kept = self.attic / f"{os.getpid()}-{next(self._kept)}"
        try:
            os.link(path, kept, follow_symlinks=False)
        except OSError:
            # The path is a directory or is on another file system, so its change counts as flushed.
            return None
        return kept

    def _tracked_descriptor_path(self, descriptor: int) -> str:
        if getattr(self._busy, "on", False) or descriptor == self.record:
            return ""
        return self._resolve_descriptor(descriptor)

    def _path(self, name: object, directory_fd: int = -1) -> str:
        """Return the absolute path that an event refers to, or "" if the path is not tracked."""
        if isinstance(name, int):
            return "" if name < 0 else self._resolve_descriptor(name)
        path = os.fsdecode(name) if isinstance(name, (str, bytes, os.PathLike)) else ""
        if directory_fd >= 0:
            path = f"{_read_descriptor_link(directory_fd)}/{path}"
        path = os.path.abspath(path)  # noqa: PTH100 - symlinks must not be followed
        return path if path.startswith(self._top) and not _TRANSIENT_PATHS.search(path) else ""

    def _resolve_descriptor(self, descriptor: int) -> str:
        with suppress(OSError):
            path = _read_descriptor_link(descriptor)
            # Pipes, sockets and anonymous files have no path that exists.
            return self._path(path) if os.path.lexists(path) else ""
        return ""


def _is_larger_than(path: str, size: int) -> bool:
    with suppress(OSError):
        return Path(path).stat().st_size > size
    return False


def _read_descriptor_link(descriptor: int) -> str:
    return os.readlink(f"/proc/self/fd/{descriptor}")  # noqa: PTH115 (Path would change the spelling)


_EVENTS: dict[str, Callable[..., None]] = {
    "open": StepRecorder._open,
    "os.rename": StepRecorder._rename,
    "os.link": StepRecorder._link,
    "os.symlink": StepRecorder._symlink,
    "os.remove": StepRecorder._remove,
    "os.mkdir": StepRecorder._mkdir,
    "os.rmdir": StepRecorder._rmdir,
    "os.chmod": StepRecorder._change_attributes,
    "os.chown": StepRecorder._change_attributes,
    "os.truncate": StepRecorder._truncate,
    "subprocess.Popen": StepRecorder._start_process,
    "http.client.send": StepRecorder._request,
}
