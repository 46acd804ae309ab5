"""Tests for the released status helpers, imported by their released names."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from etcdmanager.measured import Ear, HealthChecked
from etcdmanager.report_deltas import deltas_document
from etcdmanager.report_stores import copies_document, spool_document
from etcdmanager.report_upkeep import upkeep_of_cluster, upkeep_of_member
from etcdmanager.status.report import build_status
from etcdmanager.told import told_cluster

from tests.etcdmanager.status.views import VIEWS

NOON = datetime(2026, 11, 20, 12, tzinfo=UTC)


def test_status_builders_of_earlier_release_match_the_current_status_document() -> None:
    for name in ("leading", "troubled"):
        state = VIEWS[name](NOON)
        details = build_status(state).details
        view = state.news.view
        assert view is not None
        cluster = details["cluster"]
        assert isinstance(cluster, dict)

        assert deltas_document(state.deltas) == details["deltas"]
        assert copies_document(state.copies) == details["secondStore"]
        assert spool_document(state.spool) == details["spool"]
        assert upkeep_of_cluster(view).items() <= cluster.items()
        assert upkeep_of_member(view.peers[0]).items() <= cluster["members"][0].items()
        assert told_cluster(cluster).members[0].name == "etcd-a"


def test_invalid_cluster_section_of_status_is_decoded_as_cluster_without_members() -> None:
    assert told_cluster({"members": 3}).members == ()


def test_legacy_event_forwarder_passes_on_measurements_only_after_a_listener_is_set() -> None:
    ear = Ear()
    received: list[object] = []
    measured = HealthChecked(took=timedelta(seconds=1))
    ear.tell(measured)
    ear.listen(received.append)
    ear.tell(measured)

    assert received == [measured]
