r"""An in-memory host with a file tree and scripted command results.

    host = FakeHost({"/etc/hosts": b"127.0.0.1 localhost\n"})
    host.answer(("systemctl", "is-active"), stdout="active\n")
    host.answer(("mount",), effect=lambda argv: ...)     # may change the host, and return a CommandResult

tests/agents/host/test_contract.py checks it against the same contract as the real hosts. It has no user database, so it
accepts any owner.
"""

from __future__ import annotations

import itertools
import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path

from agents.errors import AgentError, ConflictError, InvariantError, NotFoundError, SpecError
from agents.host.protocol import CommandResult, FileKind, FileStat

_ROOT_DEVICE = (254, 1)


@dataclass(slots=True)
class _Node:
    kind: FileKind
    mode: int
    inode: int
    content: bytes = b""
    target: str | None = None
    owner: str = "root"
    group: str = "root"
    mtime_ns: int = 0
    rdev: tuple[int, int] | None = None
    children: dict[str, _Node] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _ScriptedCommand:
    prefix: tuple[str, ...]
    effect: Callable[[tuple[str, ...]], CommandResult | None] | None
    stdout: str
    stderr: str
    exit_code: int


class FakeHost:
    """An in-memory host whose initial files are given as a mapping from path to content.

    Parent directories are created automatically. `local_path` writes its copies to `scratch`.
    """

    def __init__(self, files: Mapping[str, bytes] | None = None, *, scratch: Path | None = None) -> None:
        #: A thread-safe source of unique inode numbers and times. nodeup changes a host from several threads.
        self._numbers = itertools.count(2)
        self._root = _Node(FileKind.DIRECTORY, 0o755, inode=1)
        self._scratch = scratch
        self._answers: list[_ScriptedCommand] = []
        self._mounts: dict[str, tuple[int, int]] = {}
        #: The argv of every command that was run, in order.
        self.commands: list[tuple[str, ...]] = []
        #: The stdin of every command that got one, by argv.
        self.inputs: dict[tuple[str, ...], bytes] = {}
        #: Every path that was changed, in order.
        self.changes: list[str] = []
        #: Errors to raise instead of changing a path, to simulate a full disk or a power loss.
        self.failures: dict[str, AgentError] = {}
        #: Errors to raise when a path or anything below it is read, to simulate I/O errors or a lack of file
        #: descriptors.
        self.unreadable: dict[str, AgentError] = {}
        for path, content in (files or {}).items():
            self.write(path, content)
        self.changes.clear()

    # Test setup

    def answer(
        self,
        prefix: Sequence[str],
        *,
        stdout: str = "",
        stderr: str = "",
        exit_code: int = 0,
        effect: Callable[[tuple[str, ...]], CommandResult | None] | None = None,
    ) -> None:
        """Script the result of commands that start with `prefix`.

        The longest matching prefix wins, then the most recent one. `effect` runs first and may return the whole result.
        A command without a scripted result fails as if the program did not exist.
        """
        self._answers.append(_ScriptedCommand(tuple(prefix), effect, stdout, stderr, exit_code))

    def add_block_device(self, path: str, rdev: tuple[int, int]) -> None:
        """Put a block device node at `path`."""
        node = self._new_node(FileKind.BLOCK_DEVICE, 0o660)
        node.rdev = rdev
        self._put(path, node)

    def touch(self, path: str, moment: datetime) -> None:
        """Set a file's modification time."""
        self._require_node(path).mtime_ns = int(moment.timestamp() * 1000) * 10**6

    def set_device(self, path: str, device: tuple[int, int]) -> None:
        """Set the st_dev of `path` and everything below it, as if a file system were mounted there."""
        self._mounts[posixpath.normpath(path)] = device

    def files(self) -> dict[str, bytes]:
        """Return all regular files by path."""
        return {path: node.content for path, node in _walk("", self._root) if node.kind is FileKind.FILE}

    # The Host protocol

    def stat(self, path: str) -> FileStat | None:
        self._require_readable(path)
        node = self._find(path, follow_last=False)
        if node is None:
            return None
        sizes = {FileKind.FILE: len(node.content), FileKind.SYMLINK: len(node.target or "")}
        return FileStat(
            kind=node.kind,
            mode=node.mode,
            owner=node.owner,
            group=node.group,
            size_bytes=sizes.get(node.kind, 0),
            mtime_ns=node.mtime_ns,
            target=node.target,
            device=self._device(path),
            rdev=node.rdev,
            inode=node.inode,
        )

    def read(self, path: str) -> bytes:
        self._require_readable(path)
        node = self._require_node(path)
        if node.kind is not FileKind.FILE:
            raise ConflictError(f"cannot read {path}: it is a {node.kind.value}")
        return node.content

    def list(self, path: str) -> tuple[str, ...]:
        self._require_readable(path)
        node = self._require_node(path)
        if node.kind is not FileKind.DIRECTORY:
            raise ConflictError(f"cannot list {path}: it is a {node.kind.value}")
        return tuple(sorted(node.children))

    def write(
        self, path: str, content: bytes, *, mode: int = 0o644, owner: str | None = None, group: str | None = None
    ) -> None:
        self._record_change(path)
        existing = self._find(path, follow_last=False)
        if existing is not None and existing.kind is FileKind.DIRECTORY:
            raise ConflictError(f"cannot write {path}: it is a directory")
        node = self._new_node(FileKind.FILE, mode)
        node.content = bytes(content)
        node.owner = owner or "root"
        node.group = group or "root"
        self._put(path, node)

    def write_in_place(self, path: str, content: bytes) -> None:
        self._record_change(path)
        node = self._find(path, follow_last=True)
        if node is None:
            node = self._new_node(FileKind.FILE, 0o644)
            self._put(path, node, make_parents=False)
        node.content = bytes(content)
        node.mtime_ns = self._tick()

    def alone_in(self, directory: str) -> AbstractContextManager[None]:
        """Return a no-op lock, because no other process can access an in-memory host."""
        del directory
        return nullcontext()

    def install(self, source: str, path: str, *, mode: int, owner: str | None = None, group: str | None = None) -> None:
        self.write(path, self.read(source), mode=mode, owner=owner, group=group)

    def make_directory(
        self, path: str, *, mode: int = 0o755, owner: str | None = None, group: str | None = None
    ) -> None:
        self._record_change(path)
        node = self._find(path, follow_last=True)
        if node is None:
            node = self._new_node(FileKind.DIRECTORY, mode)
            self._put(path, node)
        if node.kind is not FileKind.DIRECTORY:
            raise ConflictError(f"cannot create directory {path}: a {node.kind.value} already exists there")
        _set_node_attributes(node, mode, owner, group)

    def symlink(self, path: str, target: str) -> None:
        self._record_change(path)
        existing = self._find(path, follow_last=False)
        if existing is not None and existing.kind is not FileKind.SYMLINK:
            raise ConflictError(f"cannot create a symlink at {path}: a {existing.kind.value} already exists there")
        node = self._new_node(FileKind.SYMLINK, 0o777)
        node.target = target
        self._put(path, node)

    def set_attributes(
        self, path: str, *, mode: int | None = None, owner: str | None = None, group: str | None = None
    ) -> None:
        self._record_change(path)
        node = self._find(path, follow_last=False)
        if node is None:
            raise NotFoundError(f"cannot change owner or mode of {path}: it does not exist")
        _set_node_attributes(node, None if node.kind is FileKind.SYMLINK else mode, owner, group)

    def remove(self, path: str) -> None:
        self._record_change(path)
        node = self._find(path, follow_last=False)
        if node is None:
            return
        if node.children:
            raise ConflictError(f"cannot remove {path}: it is not empty")
        del self._parent(path).children[posixpath.basename(posixpath.normpath(path))]

    def rename(self, source: str, path: str) -> None:
        self._record_change(source)
        node = self._find(source, follow_last=False)
        if node is None:
            raise NotFoundError(f"cannot rename {source}: it does not exist")
        existing = self._find(path, follow_last=False)
        if existing is node:
            return
        if existing is not None and (
            existing.children or (existing.kind is FileKind.DIRECTORY) != (node.kind is FileKind.DIRECTORY)
        ):
            raise ConflictError(f"cannot rename {source} to {path}: the target already exists")
        self._put(path, node, make_parents=False)
        del self._parent(source).children[posixpath.basename(posixpath.normpath(source))]

    def run(
        self,
        argv: Sequence[str],
        *,
        timeout: timedelta,
        stdin: bytes | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> CommandResult:
        command = tuple(argv)
        self.commands.append(command)
        if stdin is not None:
            self.inputs[command] = stdin
        matching = [
            (len(answer.prefix), index)
            for index, answer in enumerate(self._answers)
            if command[: len(answer.prefix)] == answer.prefix
        ]
        if not matching:
            raise NotFoundError(f"cannot run {argv[0]}: the test scripted no result for {command}", code="file-missing")
        answer = self._answers[max(matching)[1]]
        result = answer.effect(command) if answer.effect else None
        return result or CommandResult(
            argv=command, exit_code=answer.exit_code, stdout=answer.stdout, stderr=answer.stderr
        )

    def read_chunks(self, path: str, *, size: int = 1 << 20) -> Iterator[bytes]:
        content = self.read(path)
        return (content[start : start + size] for start in range(0, len(content), size))

    def local_path(self, path: str) -> str:
        if self._scratch is None:
            raise InvariantError(f"this test needs FakeHost(scratch=tmp_path): a library opens {path} itself")
        copy = self._scratch / posixpath.normpath(path).lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        node = self._find(path, follow_last=True)
        if node is not None and node.kind is FileKind.FILE:
            copy.write_bytes(node.content)
        return str(copy)

    # File tree helpers

    def _new_node(self, kind: FileKind, mode: int) -> _Node:
        return _Node(kind, mode, inode=next(self._numbers), mtime_ns=self._tick())

    def _tick(self) -> int:
        return next(self._numbers) * 1_000_000

    def _require_readable(self, path: str) -> None:
        for place, failure in self.unreadable.items():
            if f"{path}/".startswith(f"{place}/"):
                raise failure

    def _record_change(self, path: str) -> None:
        if (failure := self.failures.get(path)) is not None:
            raise failure
        self.changes.append(path)

    def _put(self, path: str, node: _Node, *, make_parents: bool = True) -> None:
        name = posixpath.basename(posixpath.normpath(path))
        self._parent(path, make=make_parents).children[name] = node

    def _parent(self, path: str, *, make: bool = False) -> _Node:
        directory = posixpath.dirname(posixpath.normpath(path))
        node = self._find(directory, follow_last=True)
        if node is None and make:
            created = self._new_node(FileKind.DIRECTORY, 0o755)
            # Another thread may have created the directory in the meantime, and added entries to it.
            node = self._parent(directory, make=True).children.setdefault(posixpath.basename(directory), created)
        if node is None:
            raise NotFoundError(f"directory {directory} does not exist")
        if node.kind is not FileKind.DIRECTORY:
            raise ConflictError(f"{directory} is a {node.kind.value}, not a directory")
        return node

    def _require_node(self, path: str) -> _Node:
        node = self._find(path, follow_last=True)
        if node is None:
            raise NotFoundError(f"{path} does not exist", code="file-missing")
        return node

    def _find(self, path: str, *, follow_last: bool) -> _Node | None:
        if not path.startswith("/"):
            raise SpecError(f"expected an absolute path, found {path!r}")
        trail = [self._root]
        waiting = [part for part in reversed(path.split("/")) if part not in {"", "."}]
        links = 0
        while waiting:
            part = waiting.pop()
            if part == "..":
                trail = trail[:-1] or [self._root]
                continue
            node = trail[-1].children.get(part)
            if node is None:
                return None
            if node.target is None or not (waiting or follow_last):
                trail.append(node)
                continue
            links += 1
            if links > 40:
                raise SpecError(f"too many levels of symbolic links in {path}")
            if node.target.startswith("/"):
                trail = [self._root]
            waiting.extend(part for part in reversed(node.target.split("/")) if part not in {"", "."})
        return trail[-1]

    def _device(self, path: str) -> tuple[int, int]:
        place = posixpath.normpath(path)
        while place != "/" and place not in self._mounts:
            place = posixpath.dirname(place)
        return self._mounts.get(place, _ROOT_DEVICE)


def _set_node_attributes(node: _Node, mode: int | None, owner: str | None, group: str | None) -> None:
    node.mode = node.mode if mode is None else mode
    node.owner = owner or node.owner
    node.group = group or node.group


def _walk(path: str, node: _Node) -> Iterator[tuple[str, _Node]]:
    yield path or "/", node
    for name, child in sorted(node.children.items()):
        yield from _walk(f"{path}/{name}", child)
