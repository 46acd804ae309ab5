"""A Host that treats a directory as a machine's root, for `nodeup render`, tests and the demo.

Files are really written, but commands are refused. Symlinks are resolved inside the directory as with chroot: a link
from "/etc/x" to "/opt/y" resolves to "<root>/opt/y", and ".." stops at the root.

Requested ownership is recorded in memory. It is applied only if this process is root and the user or group exists
locally. An unprivileged user cannot change ownership, so that user's files are reported as owned by root.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from agents.errors import NotFoundError, RefusedError, SpecError
from agents.host import strict_paths
from agents.host.local import LocalHost, resolve_group_id, resolve_user_id
from agents.host.protocol import CommandResult, FileStat

#: The same limit as in Linux (MAXSYMLINKS).
_MAX_SYMLINKS = 40


class RootedHost:
    """A Host whose file system is the directory tree below `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root.resolve()
        self._local = LocalHost()
        self._owners: dict[str, tuple[str | None, str | None]] = {}

    @property
    def owners(self) -> Mapping[str, tuple[str | None, str | None]]:
        """The requested (owner, group) for each path. An element is None if it was not specified."""
        return dict(self._owners)

    def stat(self, path: str) -> FileStat | None:
        """Return the metadata of `path` with the recorded ownership, or None if it does not exist."""
        info = self._local.stat(self._resolve_no_follow(path))
        if info is None:
            return None
        owner, group = self._owners.get(os.path.normpath(path), (None, None))
        is_current_user = resolve_user_id(info.owner) == os.geteuid()
        is_current_group = resolve_group_id(info.group) == os.getegid()
        return replace(
            info,
            owner=owner or ("root" if is_current_user else info.owner),
            group=group or ("root" if is_current_group else info.group),
        )

    def read(self, path: str) -> bytes:
        """Return a file's content."""
        return self._local.read(self.local_path(path))

    def list(self, path: str) -> tuple[str, ...]:
        """Return the names in a directory, sorted."""
        return self._local.list(self.local_path(path))

    def write(
        self, path: str, content: bytes, *, mode: int = 0o644, owner: str | None = None, group: str | None = None
    ) -> None:
        """Replace a file atomically and durably."""
        self._local.write(self._resolve_no_follow(path), content, mode=mode)
        self._set_ownership(path, owner, group)

    def write_in_place(self, path: str, content: bytes) -> None:
        """Overwrite a file, keeping its inode."""
        self._local.write_in_place(self.local_path(path), content)

    def alone_in(self, directory: str) -> AbstractContextManager[None]:
        """Hold an exclusive advisory lock on a directory while the block runs."""
        return self._local.alone_in(self.local_path(directory))

    def install(self, source: str, path: str, *, mode: int, owner: str | None = None, group: str | None = None) -> None:
        """Replace `path` with a copy of `source`. Both paths are resolved below the root."""
        self._local.install(self.local_path(source), self._resolve_no_follow(path), mode=mode)
        self._set_ownership(path, owner, group)

    def make_directory(
        self, path: str, *, mode: int = 0o755, owner: str | None = None, group: str | None = None
    ) -> None:
        """Create a directory, or correct the mode of an existing one."""
        self._local.make_directory(self.local_path(path), mode=mode)
        self._set_ownership(path, owner, group)

    def symlink(self, path: str, target: str) -> None:
        """Create or replace a symlink. The target is stored unchanged."""
        self._local.symlink(self._resolve_no_follow(path), target)

    def set_attributes(
        self, path: str, *, mode: int | None = None, owner: str | None = None, group: str | None = None
    ) -> None:
        """Change a file's mode and record its ownership."""
        self._local.set_attributes(self._resolve_no_follow(path), mode=mode)
        self._set_ownership(path, owner, group)

    def remove(self, path: str) -> None:
        """Remove a file, symlink or empty directory."""
        self._local.remove(self._resolve_no_follow(path))
        self._owners.pop(os.path.normpath(path), None)

    def rename(self, source: str, path: str) -> None:
        """Durably rename a file, keeping its recorded ownership."""
        self._local.rename(self._resolve_no_follow(source), self._resolve_no_follow(path))
        if (owners := self._owners.pop(os.path.normpath(source), None)) is not None:
            self._owners[os.path.normpath(path)] = owners

    def run(
        self,
        argv: Sequence[str],
        *,
        timeout: timedelta,  # noqa: ARG002 (required by the protocol's signature)
        stdin: bytes | None = None,  # noqa: ARG002
        environment: Mapping[str, str] | None = None,  # noqa: ARG002
    ) -> CommandResult:
        """Always raise RefusedError, because a command would act on the real machine instead of the directory."""
        raise RefusedError(
            (
                f"refusing to run `{' '.join(argv)}`: the target {self._root} is a directory, not a machine, "
                "so commands cannot run in it"
            ),
            code="rooted-host",
        )

    def read_chunks(self, path: str, *, size: int = 1 << 20) -> Iterator[bytes]:
        """Yield a file's content in chunks."""
        return self._local.read_chunks(self.local_path(path), size=size)

    def local_path(self, path: str) -> str:
        """Return the real path of `path`, resolving all symlinks inside the root."""
        return self._resolve(path, follow_last=True)

    def _resolve_no_follow(self, path: str) -> str:
        return self._resolve(path, follow_last=False)

    def _resolve(self, path: str, *, follow_last: bool) -> str:
        if not path.startswith("/"):
            raise SpecError(f"expected an absolute path, found {path!r}")
        resolved: list[str] = []
        pending = [part for part in reversed(path.split("/")) if part not in {"", "."}]
        links = 0
        while pending:
            part = pending.pop()
            if part == "..":
                resolved = resolved[:-1]
                continue
            candidate = self._root.joinpath(*resolved, part)
            if not strict_paths.is_symlink(candidate) or not (pending or follow_last):
                resolved.append(part)
                continue
            links += 1
            if links > _MAX_SYMLINKS:
                raise SpecError(f"too many levels of symbolic links in {path}")
            target = os.readlink(candidate)  # noqa: PTH115 (Path would normalize the target)
            if target.startswith("/"):
                resolved = []
            pending.extend(part for part in reversed(target.split("/")) if part not in {"", "."})
        return str(self._root.joinpath(*resolved))

    def _set_ownership(self, path: str, owner: str | None, group: str | None) -> None:
        if owner is None and group is None:
            return
        self._owners[os.path.normpath(path)] = (owner, group)
        if os.geteuid() != 0:
            return
        for one_owner, one_group in ((owner, None), (None, group)):
            # The user or group may exist only on the machine for which the files are rendered.
            with suppress(NotFoundError):
                ids = resolve_user_id(one_owner), resolve_group_id(one_group)
                os.chown(self._resolve_no_follow(path), *ids, follow_symlinks=False)
