"""Tests of a worker and a kops-controller over TLS on loopback, with a fake clock and a directory as the machine."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from agents.errors import ConflictError, DeadlineError, SpecError, VerificationError
from agents.pki.expiry import get_not_after
from agents.pki.keypair import load_certificate
from agents.secret import Secret
from nodeup.bootstrap import state
from nodeup.bootstrap.failure import BootstrapFailureReason
from nodeup.bootstrap.state import compute_config_hash
from nodeup.bootstrap.tokens import MACHINE_KEY
from nodeup.spec.boot import CloudProvider
from tests.fakes.kops_controller import Reply
from tests.nodeup.bootstrap.worker_node import CONFIG, NAMES, Node, node

pytestmark = pytest.mark.extended

__all__ = ["node"]


def test_new_node_joins_with_two_requests(node: Node) -> None:
    config = node.worker().get_node_config()
    node.worker().request_certificates(node.required_certificates)

    assert config.content == CONFIG.encode()
    assert config.secrets == {"dockerconfig": Secret(b'{"auths":{}}')}
    assert node.certificate_defects() == {}
    assert node.controller.statuses == [200, 200]
    assert (
        load_certificate(node.certificate("kubelet")).subject.rfc4514_string() == "O=system:nodes,CN=system:node:node-1"
    )


def test_saved_bootstrap_state_is_readable_only_by_root(node: Node) -> None:
    node.join()

    paths = [state.CONFIG_COPY, *(path(name) for name in NAMES for path in (state.key_path, state.certificate_path))]
    for path in paths:
        stat = node.host.stat(path)
        assert stat is not None
        assert stat.mode == 0o600, path
    for directory in (state.BOOTSTRAP_DIRECTORY, state.CONFIG_COPY.rpartition("/")[0]):
        stat = node.host.stat(directory)
        assert stat is not None
        assert stat.mode == 0o700


def test_private_keys_are_never_sent_to_kops_controller(node: Node) -> None:
    node.join()

    sent = repr(node.controller.requests)
    assert "PRIVATE" not in sent
    for name in NAMES:
        body = node.host.read(state.key_path(name)).decode().splitlines()[1:-1]
        assert not any(line in sent for line in body)


def test_joined_node_reboots_without_contacting_kops_controller(node: Node) -> None:
    node.join()
    before = node.certificate("kubelet")

    again = node.with_unreachable_controller()
    again.join()

    assert again.worker().get_node_config().content == CONFIG.encode()
    assert again.certificate("kubelet") == before
    assert node.clock.slept == []
    assert node.controller.statuses == [200, 200]


def test_node_without_config_hash_refreshes_config_but_falls_back_to_saved_copy(node: Node) -> None:
    node.pinned = False
    node.join()

    assert node.with_unreachable_controller().worker().get_node_config().content == CONFIG.encode()
    assert node.clock.slept == []

    node.controller.node_config = CONFIG + "Networking: {}\n"
    assert b"Networking" in node.worker().get_node_config().content
    assert b"Networking" in node.with_unreachable_controller().worker().get_node_config().content


def test_node_without_config_hash_requests_config_and_missing_certificates_together(node: Node) -> None:
    node.pinned = False
    node.join()
    node.host.remove(state.certificate_path("kubelet"))
    node.controller.statuses.clear()

    node.join()

    assert node.controller.statuses == [200]
    assert node.certificate_defects() == {}


def test_private_keys_are_reused_after_failure_and_restart(node: Node) -> None:
    node.worker().get_node_config()
    with pytest.raises(DeadlineError):
        node.with_unreachable_controller().worker().request_certificates(node.required_certificates)
    before = {name: node.host.read(state.key_path(name)) for name in NAMES}

    node.worker().request_certificates(node.required_certificates)

    assert {name: node.host.read(state.key_path(name)) for name in NAMES} == before


def test_bootstrap_times_out_after_45_minutes_and_reports_last_error(node: Node) -> None:
    with pytest.raises(
        DeadlineError, match=r"timed out .* after \d+ attempts over 4[45] minutes; last error: .*Connection refused"
    ) as caught:
        node.with_unreachable_controller().worker().get_node_config()

    assert caught.value.code == "bootstrap-unreachable"
    waited = sum(node.clock.slept, timedelta())
    assert timedelta(minutes=44) < waited <= timedelta(minutes=45)
    assert all(pause <= timedelta(seconds=30) for pause in node.clock.slept)
    assert len(node.waits) == len(node.clock.slept)


def test_throttled_node_waits_at_least_retry_after(node: Node) -> None:
    node.controller.replies = [Reply(status=429, body=b"slow down", headers={"Retry-After": "7"})]

    node.worker().get_node_config()

    assert node.controller.statuses == [429, 200]
    assert node.clock.slept == [timedelta(seconds=7 + 30)]
    assert node.waits[0][0].reason is BootstrapFailureReason.THROTTLED


def test_ready_node_uses_saved_config_without_error(node: Node) -> None:
    node.pinned = False
    node.join()
    node.controller.ready.add("node-1")

    assert node.worker().get_node_config().content == CONFIG.encode()
    assert node.certificate_defects() == {}
    assert node.clock.slept == []


def test_ready_node_without_saved_config_raises_conflict(node: Node) -> None:
    node.controller.ready.add("node-1")

    with pytest.raises(ConflictError, match=r"already registered.*no verified configuration") as caught:
        node.worker().get_node_config()

    assert caught.value.code == "bootstrap-joined"
    assert "kubectl delete node" in caught.value.hint


def test_openstack_conflict_hints_at_deleting_existing_node(node: Node) -> None:
    node.controller.replies = [Reply(status=409, body=b"", headers={})]

    with pytest.raises(ConflictError, match="exists, even if that Node is not Ready") as caught:
        replace(node.worker(), boot=replace(node.boot, cloud=CloudProvider.OPENSTACK)).get_node_config()

    assert "kubectl delete node <server's name>" in caught.value.hint


def test_missing_certificates_are_issued_only_once_node_is_not_ready(node: Node) -> None:
    node.join()
    node.host.remove(state.certificate_path("kubelet"))
    node.controller.ready.add("node-1")

    with pytest.raises(ConflictError, match="no verified certificates"):
        node.join()
    node.controller.ready.clear()
    node.join()

    assert node.certificate_defects() == {}


@pytest.mark.parametrize(
    ("content", "complaint"),
    [(b"", "is corrupt"), (b"not json", "is corrupt"), (b'{"copy": {}, "sha256": "x"}', "digest")],
)
def test_corrupt_saved_config_is_fetched_again(node: Node, content: bytes, complaint: str) -> None:
    node.join()
    node.host.write(state.CONFIG_COPY, content)
    with pytest.raises(VerificationError, match=complaint):
        state.read_config_copy(node.host, node.boot)

    assert node.worker().get_node_config().content == CONFIG.encode()
    assert state.read_config_copy(node.host, node.boot).content == CONFIG.encode()


def test_modified_saved_config_is_detected_without_hash_in_user_data(node: Node) -> None:
    node.pinned = False
    node.join()
    text = node.host.read(state.CONFIG_COPY)
    node.host.write(state.CONFIG_COPY, text.replace(b"v1.34.1", b"v1.34.2"))

    with pytest.raises(VerificationError, match="digest"):
        state.read_config_copy(node.host, node.boot)


def test_saved_config_of_another_instance_group_is_rejected(node: Node) -> None:
    node.join()

    with pytest.raises(VerificationError, match="belongs to instance group nodes in"):
        state.read_config_copy(node.host, replace(node.boot, instance_group="gpu"))


def test_saved_config_is_rejected_if_user_data_hash_changed(node: Node) -> None:
    node.join()

    with pytest.raises(VerificationError, match="does not match the instance's user data"):
        state.read_config_copy(node.host, replace(node.boot, config_hash=compute_config_hash(b"new")))


def test_config_with_hash_mismatch_is_not_saved(node: Node) -> None:
    node.controller.node_config = "KubernetesVersion: v1.30.0\n"

    assert node.worker().get_node_config().content == b"KubernetesVersion: v1.30.0\n"  # nodeup.load rejects it.

    assert node.host.stat(state.CONFIG_COPY) is None


def test_plan_does_not_contact_kops_controller(node: Node) -> None:
    silent = replace(node.worker(), means=None)
    with pytest.raises(SpecError, match="this command does not contact kops-controller"):
        silent.get_node_config()
    node.join()
    asked = len(node.controller.statuses)

    assert silent.get_node_config().content == CONFIG.encode()
    assert len(node.controller.statuses) == asked


def test_request_is_retried_without_keypair_ids_after_ca_rotation(node: Node) -> None:
    node.pinned = False
    node.join()
    node.host.remove(state.certificate_path("kubelet"))
    node.controller.keypair_ids = {"kubernetes-ca": "1"}
    node.controller.statuses.clear()

    assert node.worker().get_node_config().content == CONFIG.encode()

    assert node.controller.statuses == [400, 200]


def test_certificates_near_expiry_are_renewed_if_kops_controller_allows_it(node: Node) -> None:
    node.join()
    first = get_not_after(node.certificate("kubelet"))
    node.clock.advance(timedelta(days=330))

    node.join()

    assert get_not_after(node.certificate("kubelet")) > first


def test_certificates_near_expiry_are_not_renewed_by_kops_controller_while_node_is_ready(node: Node) -> None:
    node.join()
    before = node.certificate("kubelet")
    node.clock.advance(timedelta(days=330))
    node.controller.ready.add("node-1")

    node.join()

    assert node.certificate("kubelet") == before
    assert node.certificate_defects() == {}


def test_expired_certificates_are_reissued_for_same_keys(node: Node) -> None:
    node.join()
    key = node.host.read(state.key_path("kubelet"))
    node.clock.advance(timedelta(days=600))
    assert "expired" in node.certificate_defects()["kubelet"]

    node.join()

    assert node.certificate_defects() == {}
    assert node.host.read(state.key_path("kubelet")) == key


def test_node_booted_from_cloned_disk_generates_new_private_keys(node: Node) -> None:
    node.join()
    key = node.host.read(state.key_path("kubelet"))
    node.controller.inventory.machines["node-2"] = node.controller.inventory.machines["node-1"]
    node.hostname = "node-2"
    assert "issued to system:node:node-1," in node.certificate_defects()["kubelet"]

    node.join()

    assert node.certificate_defects() == {}
    assert node.host.read(state.key_path("kubelet")) != key


def test_certificates_for_another_node_name_are_rejected(node: Node) -> None:
    wanted = replace(node.required_certificates, node_name="node-1.local")

    with pytest.raises(
        VerificationError, match=r"issued to system:node:node-1, but this node is system:node:node-1\.local"
    ) as caught:
        node.worker().request_certificates(wanted)

    assert "hostname" in caught.value.hint
    assert node.host.stat(state.certificate_path("kubelet")) is None


def test_missing_machine_key_error_hints_at_enroll_command(node: Node) -> None:
    node.host.remove(MACHINE_KEY)

    with pytest.raises(SpecError, match="no machine key") as caught:
        node.worker().get_node_config()

    assert "toolbox enroll" in caught.value.hint


def test_unknown_machine_retries_until_deadline_and_reports_denial(node: Node) -> None:
    node.controller.inventory.machines.clear()

    with pytest.raises(DeadlineError, match="returned HTTP 403: failed to verify token") as caught:
        node.worker().get_node_config()

    assert caught.value.code == "bootstrap-denied"


@pytest.mark.parametrize(
    ("ahead", "said"), [(timedelta(hours=1), "1 h 0 min behind"), (timedelta(minutes=-7), "7 min ahead of")]
)
def test_http_403_error_reports_clock_skew_between_node_and_kops_controller(
    node: Node, ahead: timedelta, said: str
) -> None:
    node.controller.now = node.controller.inventory.now = lambda: node.clock.now() + ahead

    with pytest.raises(
        DeadlineError, match=rf"returned HTTP 403: .*; this machine's clock is {said} the server's"
    ) as caught:
        node.worker().get_node_config()

    assert "timedatectl" in caught.value.hint


def test_denied_node_falls_back_to_saved_config(node: Node) -> None:
    node.pinned = False
    node.join()
    node.controller.inventory.machines.clear()

    assert node.worker().get_node_config().content == CONFIG.encode()


def test_joined_node_uses_saved_config_if_machine_key_is_lost(node: Node) -> None:
    node.pinned = False
    node.join()
    node.host.remove(MACHINE_KEY)

    assert node.worker().get_node_config().content == CONFIG.encode()


def test_certificate_renewal_does_not_replace_saved_config_that_matches_user_data_hash(node: Node) -> None:
    node.join()
    node.controller.node_config = CONFIG + "Networking: {}\n"
    node.clock.advance(timedelta(days=330))
    first = get_not_after(node.certificate("kubelet"))

    assert node.worker().get_node_config().content == CONFIG.encode()

    assert get_not_after(node.certificate("kubelet")) > first


def test_node_with_an_approved_configuration_renews_aging_certificates_without_taking_a_configuration(
    node: Node,
) -> None:
    node.join()
    old = node.certificate("kubelet")
    node.worker().renew_aging_certificates()
    assert node.controller.statuses == [200, 200]
    node.clock.advance(timedelta(days=400))

    node.with_unreachable_controller().worker().renew_aging_certificates()
    node.worker().renew_aging_certificates()

    assert node.certificate("kubelet") != old
    assert not node.controller.requests[-1].get("includeNodeConfig")
