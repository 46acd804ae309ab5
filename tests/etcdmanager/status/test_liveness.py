"""Test the check of a report against a long-lived lock record, whose renewal is too rare to wait for."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.stores.local import LocalStore
from etcdmanager.leadership.lock import encode_lock_record
from etcdmanager.leadership.lock_record import LONG_TTL, LockCandidate, build_acquired_record
from etcdmanager.status.liveness import check_report_against_lock
from etcdmanager.status.read import build_empty_report


@pytest.mark.parametrize("offset", [timedelta(hours=1), timedelta(hours=-1)])
def test_leader_with_wrong_clock_is_alive_if_store_dates_its_lock_as_recent(tmp_path: Path, offset: timedelta) -> None:
    store, now = LocalStore(tmp_path), datetime.now(UTC)
    lock = build_acquired_record(None, LockCandidate(id="etcd-a", instance="1"), now=now + offset, ttl=LONG_TTL)
    store.write("control/_lock.json", encode_lock_record(lock))
    empty = build_empty_report("main", "", created=True, leader="etcd-a", pause=None)
    report = check_report_against_lock(store, replace(empty, lock=lock, told_at=now + offset))
    assert not report.is_stale(now)
    assert abs(report.clock_offset - offset) < LONG_TTL
