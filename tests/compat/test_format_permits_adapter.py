"""Check the released helpers for the file that `protokube permit-format` used to write."""

from datetime import UTC, datetime

from protokube.permit import consume_permit, is_permitted, write_permit

from tests.fakes.host import FakeHost


def test_permission_to_format_applies_to_one_volume_and_is_single_use() -> None:
    host = FakeHost()
    write_permit(host, cluster_name="c", etcd_cluster="main", reason="INC-1", now=datetime(2026, 1, 1, tzinfo=UTC))
    assert is_permitted(host, cluster_name="c", etcd_cluster="main")
    assert not is_permitted(host, cluster_name="d", etcd_cluster="main")
    assert not is_permitted(host, cluster_name="c", etcd_cluster="events")
    consume_permit(host, "main")
    assert not is_permitted(host, cluster_name="c", etcd_cluster="main")
