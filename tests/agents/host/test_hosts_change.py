"""Tests for updating /etc/hosts safely despite power failures and concurrent writers."""

from __future__ import annotations

from pathlib import Path
from threading import Thread

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agents.errors import TransientError
from agents.host.hosts_change import HOSTS, HOSTS_JOURNAL_PATH, is_torn_write, update_hosts_file
from agents.host.hosts_file import replace_block
from agents.host.rooted import RootedHost
from tests.fakes.host import FakeHost

BEFORE = "127.0.0.1 localhost\n# Gerät\n# begin\n10.0.0.4\tapi\n# end\n10.1.1.1 printer\n10.1.1.2 scanner\n"


def add_managed_block(text: str) -> str:
    return replace_block(text, begin="# begin", end="# end", lines=("10.0.0.4\tapi", "10.0.0.5\tapi"))


class PowerFailingHost(FakeHost):
    """A host that loses power during an in-place write.

    The file is left either truncated, or with the start of the new content followed by the end of the old content.
    """

    def __init__(self, written: int, *, keeps_end: bool) -> None:
        super().__init__({HOSTS: BEFORE.encode()})
        self.written = written
        self.keeps_end = keeps_end
        self.fails = True

    def write_in_place(self, path: str, content: bytes) -> None:
        if self.fails:
            end = self.read(path)[self.written :] if self.keeps_end else b""
            super().write_in_place(path, content[: self.written] + end)
            raise PowerError
        super().write_in_place(path, content)


class PowerError(Exception):
    """A simulated power failure."""


@pytest.mark.parametrize("keeps_end", [True, False])
def test_hosts_file_loses_no_line_after_power_failure_at_any_byte(*, keeps_end: bool) -> None:
    for written in range(len(add_managed_block(BEFORE)) + 1):
        host = PowerFailingHost(written, keeps_end=keeps_end)
        with pytest.raises(PowerError):
            update_hosts_file(host, add_managed_block)
        host.fails = False

        update_hosts_file(host, add_managed_block)

        assert host.read(HOSTS).decode() == add_managed_block(BEFORE), f"after {written} bytes"
        assert host.stat(HOSTS_JOURNAL_PATH) is None


def test_concurrent_hosts_file_updates_both_take_effect(tmp_path: Path) -> None:
    host = RootedHost(tmp_path)
    host.write(HOSTS, BEFORE.encode())
    other = Thread(target=update_hosts_file, args=(RootedHost(tmp_path), lambda text: f"{text}10.2.2.2 another\n"))

    def change_while_other_writer_starts(text: str) -> str:
        other.start()
        other.join(0.2)
        return add_managed_block(text)

    update_hosts_file(host, change_while_other_writer_starts)
    other.join()

    assert host.read(HOSTS).decode() == f"{add_managed_block(BEFORE)}10.2.2.2 another\n"


def test_recovery_of_hosts_file_keeps_edits_made_after_power_failure() -> None:
    host = PowerFailingHost(70, keeps_end=False)
    with pytest.raises(PowerError):
        update_hosts_file(host, add_managed_block)
    host.fails = False
    host.write(HOSTS, b"127.0.0.1 localhost\n10.9.9.9 new\n")

    update_hosts_file(host, lambda text: text)

    assert host.read(HOSTS) == b"127.0.0.1 localhost\n10.9.9.9 new\n"


def test_corrupt_write_journal_does_not_block_update_of_hosts_file() -> None:
    host = FakeHost({HOSTS: BEFORE.encode(), HOSTS_JOURNAL_PATH: b"{"})
    assert update_hosts_file(host, add_managed_block)
    assert host.read(HOSTS).decode() == add_managed_block(BEFORE)


def test_hosts_file_is_updated_on_full_disk() -> None:
    class Full(FakeHost):
        def write(
            self, path: str, content: bytes, *, mode: int = 0o644, owner: str | None = None, group: str | None = None
        ) -> None:
            raise TransientError("full", code="disk-full")

    host = Full()
    FakeHost.write(host, HOSTS, BEFORE.encode())
    assert update_hosts_file(host, add_managed_block)
    assert host.read(HOSTS).decode() == add_managed_block(BEFORE)


def test_unchanged_hosts_file_is_not_rewritten() -> None:
    host = FakeHost({HOSTS: add_managed_block(BEFORE).encode()})
    assert not update_hosts_file(host, add_managed_block)
    assert not update_hosts_file(FakeHost(), lambda text: text)


@given(before=st.binary(), after=st.binary(), written=st.integers(min_value=0, max_value=50))
def test_is_torn_write_detects_every_partial_overwrite(before: bytes, after: bytes, written: int) -> None:
    on_disk = after[:written] + before[len(after[:written]) :]
    assert is_torn_write(on_disk, before, after) == (on_disk not in {before, after})
