"""Tests for the subcommands and safety checks that operators and rolling updates use on single members."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import NotFoundError, TransientError
from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from etcdmanager.cli import run_command_line
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.daemon.status.model import MemberStatus
from etcdmanager.daemon.status.read import ClusterReport, build_report_from_members, parse_report
from etcdmanager.operations.maintenance.membership_safety import (
    check_member_is_surplus,
    check_replacement_available,
    check_safe_to_stop,
    check_safe_to_stop_combined,
    find_best_follower,
    find_member_status,
)
from etcdmanager.stored.control.member_requests import (
    MemberOperation,
    MemberRequest,
    MemberRequestStore,
    MemberResponse,
)
from etcdmanager.stored.control.store import ControlStore
from tests.etcdmanager.commands.status_documents import HEALTHY_MEMBERS, NOW, build_status_document, make_member_row

Run = Callable[..., tuple[int, str, str]]


def build_cluster_report(*rows: Mapping[str, object], told_at: datetime = NOW, **cluster: object) -> ClusterReport:
    return parse_report(
        build_status_document(*rows, told_at=told_at, **cluster), where="x", etcd="main", created=True, leader="etcd-a"
    )


def test_member_lookup_ignores_case_and_trailing_whitespace() -> None:
    assert find_member_status(build_cluster_report(*HEALTHY_MEMBERS), "ETCD-B ").name == "etcd-b"


def test_replace_requires_spare_peer_and_remove_requires_surplus_member() -> None:
    full = [make_member_row(name, holds="cluster") for name in ("etcd-a", "etcd-b", "etcd-c")]
    spare = make_member_row("etcd-d", holds="empty", role="none", serves=False)

    refused = check_replacement_available(build_cluster_report(*full), "etcd-b")
    assert refused is not None
    assert refused.code == "no-peer-to-add"
    assert check_replacement_available(build_cluster_report(*full, spare), "etcd-b") is None
    assert check_replacement_available(build_cluster_report(*HEALTHY_MEMBERS), "etcd-b") is None, (
        "older managers do not report the state of their data directory"
    )

    refused = check_member_is_surplus(build_cluster_report(*full))
    assert refused is not None
    assert refused.code == "members-as-wanted"
    assert check_member_is_surplus(build_cluster_report(*full, voters=4)) is None


def test_one_of_three_members_is_safe_to_stop_and_move_leader_is_suggested_if_it_is_raft_leader() -> None:
    assert check_safe_to_stop(build_cluster_report(*HEALTHY_MEMBERS), "etcd-b", NOW).is_safe
    advice = check_safe_to_stop(build_cluster_report(*HEALTHY_MEMBERS), "etcd-a", NOW)
    assert advice.is_safe
    assert "move-leader" in advice.reason


def test_only_unhealthy_member_may_stop_in_degraded_cluster() -> None:
    broken = build_cluster_report(
        make_member_row("etcd-a"), make_member_row("etcd-b"), make_member_row("etcd-c", serves=False)
    )
    assert check_safe_to_stop(broken, "etcd-a", NOW).code == "S4-stop-costs-quorum"
    assert check_safe_to_stop(broken, "etcd-c", NOW).is_safe


def test_serving_member_counts_as_voter_if_member_list_is_unknown() -> None:
    rows = (
        make_member_row("etcd-a", role="none"),
        make_member_row("etcd-b", role="none"),
        make_member_row("etcd-c", role="none", serves=False),
    )
    degraded = build_cluster_report(*rows, healthyVoters=2, hasQuorum=True)

    assert check_safe_to_stop(degraded, "etcd-a", NOW).code == "S4-stop-costs-quorum"
    assert check_safe_to_stop(degraded, "etcd-c", NOW).is_safe


def test_no_member_may_stop_while_cluster_is_changing_or_report_is_stale() -> None:
    assert check_safe_to_stop(
        build_cluster_report(
            make_member_row("etcd-a"), make_member_row("etcd-b"), make_member_row("etcd-c", quarantined=True)
        ),
        "etcd-a",
        NOW,
    ).passing
    old = check_safe_to_stop(build_cluster_report(*HEALTHY_MEMBERS, told_at=NOW - timedelta(minutes=5)), "etcd-a", NOW)
    assert (old.code, old.passing) == ("nobody-told-lately", True)
    assert (
        check_safe_to_stop(build_cluster_report(*HEALTHY_MEMBERS, phase="Restoring"), "etcd-a", NOW).code
        == "cluster-changing"
    )


def test_safe_to_stop_rejects_unknown_member_name() -> None:
    with pytest.raises(NotFoundError, match="known members: etcd-a, etcd-b, etcd-c"):
        check_safe_to_stop(build_cluster_report(*HEALTHY_MEMBERS), "etcd-x", NOW)


def test_one_of_two_members_may_be_removed_but_not_stopped() -> None:
    two = build_cluster_report(make_member_row("etcd-a"), make_member_row("etcd-b"), voters=2)
    assert not check_safe_to_stop(two, "etcd-b", NOW).is_safe
    assert check_safe_to_stop(two, "etcd-b", NOW, leaves=True).is_safe


def build_etcd_report(*serving: str) -> ClusterReport:
    """Return a report built from querying three etcd members directly, of which only `serving` serve clients."""
    members = tuple(
        MemberStatus(name=name, role="voter", serves=name in serving) for name in ("etcd-a", "etcd-b", "etcd-c")
    )
    return build_report_from_members("main", members, raft_leader="etcd-b", now=NOW)


def test_safe_to_stop_uses_etcd_status_if_no_manager_report_is_current() -> None:
    for silent in (
        None,
        ClusterReport(etcd="main", message="nobody"),
        build_cluster_report(*HEALTHY_MEMBERS, told_at=NOW - timedelta(hours=1)),
    ):
        assert check_safe_to_stop_combined(
            silent, build_etcd_report("etcd-a", "etcd-b", "etcd-c"), "etcd-b", NOW
        ).is_safe
        assert (
            check_safe_to_stop_combined(silent, build_etcd_report("etcd-a", "etcd-b"), "etcd-b", NOW).code
            == "S4-stop-costs-quorum"
        )
        assert check_safe_to_stop_combined(silent, build_etcd_report("etcd-a", "etcd-b"), "etcd-c", NOW).is_safe


def test_safe_to_stop_check_reads_health_from_etcd_and_cluster_phase_from_leader_report() -> None:
    assert (
        check_safe_to_stop_combined(
            build_cluster_report(*HEALTHY_MEMBERS), build_etcd_report("etcd-a", "etcd-b"), "etcd-b", NOW
        ).code
        == "S4-stop-costs-quorum"
    )
    just_back = build_cluster_report(
        make_member_row("etcd-a"), make_member_row("etcd-b"), make_member_row("etcd-c", serves=False)
    )
    assert check_safe_to_stop_combined(
        just_back, build_etcd_report("etcd-a", "etcd-b", "etcd-c"), "etcd-b", NOW
    ).is_safe
    assert (
        check_safe_to_stop_combined(
            build_cluster_report(*HEALTHY_MEMBERS, phase="Restoring"),
            build_etcd_report("etcd-a", "etcd-b", "etcd-c"),
            "etcd-b",
            NOW,
        ).code
        == "cluster-changing"
    )


def test_non_member_peer_may_stop_and_unknown_name_is_rejected() -> None:
    assert check_safe_to_stop_combined(
        build_cluster_report(*HEALTHY_MEMBERS, make_member_row("etcd-d", serves=False, role="none")),
        build_etcd_report("etcd-a", "etcd-b", "etcd-c"),
        "etcd-d",
        NOW,
    ).is_safe
    with pytest.raises(NotFoundError, match="etcd-x"):
        check_safe_to_stop_combined(build_cluster_report(*HEALTHY_MEMBERS), build_etcd_report("etcd-a"), "etcd-x", NOW)


def test_safe_to_stop_is_temporarily_refused_without_manager_or_etcd_status() -> None:
    assert check_safe_to_stop_combined(ClusterReport(etcd="main", message="nobody"), None, "etcd-b", NOW).passing
    assert check_safe_to_stop_combined(None, None, "etcd-b", NOW).passing


def test_find_best_follower_picks_highest_raft_index() -> None:
    assert find_best_follower(build_cluster_report(*HEALTHY_MEMBERS)) == "etcd-b"
    with pytest.raises(NotFoundError):
        find_best_follower(build_cluster_report(make_member_row("etcd-a")))


@pytest.fixture
def store(tmp_path: Path) -> LocalStore:
    local_store = LocalStore(tmp_path / "prod.example.com/backups/etcd/main")
    ControlStore(local_store).write_spec(ClusterSpec(member_count=3, etcd_version="3.5.16"))
    local_store.write("control/_status.json", build_status_document(*HEALTHY_MEMBERS, told_at=datetime.now(UTC)))
    return local_store


@pytest.fixture
def run(store: LocalStore, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    del store
    monkeypatch.delenv("KOPS_STATE_STORE", raising=False)
    monkeypatch.delenv("KOPS_CLUSTER_NAME", raising=False)

    def main(*args: str) -> tuple[int, str, str]:
        code = run_command_line([*args, "--backup-store", str(tmp_path / "prod.example.com/backups/etcd/main")])
        captured = capsys.readouterr()
        return int(code), captured.out, captured.err

    return main


def test_safe_to_stop_result_is_reported_as_exit_code(run: Run, store: LocalStore) -> None:
    assert run("members", "--safe-to-stop", "etcd-b")[0] == ExitCode.OK
    store.write(
        "control/_status.json",
        build_status_document(
            make_member_row("etcd-a"),
            make_member_row("etcd-b"),
            make_member_row("etcd-c", serves=False),
            told_at=datetime.now(UTC),
        ),
    )
    code, output, _ = run("members", "--safe-to-stop", "etcd-b", "--json")
    assert code == ExitCode.REFUSED
    assert json.loads(output)["code"] == "S4-stop-costs-quorum"
    store.write(
        "control/_status.json", build_status_document(*HEALTHY_MEMBERS, told_at=datetime.now(UTC) - timedelta(hours=1))
    )
    assert run("members", "--safe-to-stop", "etcd-b")[0] == ExitCode.FINDING
    assert run("members", "--safe-to-stop", "etcd-x")[0] == ExitCode.NOT_FOUND


def test_replace_member_prints_plan_and_requires_full_cluster_name(run: Run, store: LocalStore) -> None:
    code, output, _ = run("replace-member", "main", "etcd-a")
    assert code == ExitCode.OK
    assert "transfer raft leadership away from etcd-a" in output
    assert "Nothing has been changed." in output
    assert run("replace-member", "etcd-a", "--yes", "--cluster", "test.example.com")[0] == ExitCode.REFUSED
    assert ControlStore(store).observe().member_requests == ()


def test_member_commands_wait_for_response_and_map_refusal_to_exit_code(
    run: Run, store: LocalStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[MemberRequest] = []

    def respond(requests: MemberRequestStore, request: MemberRequest) -> None:
        asked.append(request)
        code = "" if request.verb is MemberOperation.MOVE_LEADER else "no-peer-to-add"
        requests.write_response(MemberResponse(id=request.id, answered_at=NOW, text="so it is", code=code))

    monkeypatch.setattr(MemberRequestStore, "submit", respond)
    consent = ("--yes", "--cluster", "prod.example.com")
    assert run("move-leader", *consent)[0] == ExitCode.OK
    assert run("defrag", "--member", "etcd-c", *consent)[0] == ExitCode.REFUSED
    code, _, output = run("replace-member", "etcd-b", "--yes", "--cluster", "prod.example.com", "--reason", "INC-1")
    assert code == ExitCode.REFUSED
    assert "no-peer-to-add" in output
    assert [(r.verb, r.member) for r in asked] == [
        (MemberOperation.MOVE_LEADER, "etcd-b"),
        (MemberOperation.DEFRAGMENT, "etcd-c"),
        (MemberOperation.REPLACE, "etcd-b"),
    ]


def test_defrag_is_refused_with_figures_if_the_copy_does_not_fit(run: Run, store: LocalStore) -> None:
    full = make_member_row("etcd-c", dbSizeBytes=90 << 20, dbInUseBytes=40 << 20, freeBytes=20 << 20)
    store.write("control/_status.json", build_status_document(*HEALTHY_MEMBERS[:2], full, told_at=datetime.now(UTC)))
    for consent in ((), ("--yes", "--cluster", "prod.example.com")):
        code, output, errors = run("defrag", *consent)
        assert code == ExitCode.REFUSED
        assert "etcd-c has 20 MiB free, but 56 MiB are needed" in output + errors
        assert "grow the volume" in output + errors
    assert ControlStore(store).observe().member_requests == ()


def test_defrag_reports_a_failure_and_the_members_before_it(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def respond(requests: MemberRequestStore, request: MemberRequest) -> None:
        done = MemberResponse(id=request.id, answered_at=NOW, text=f"{request.member} was defragmented")
        failed = MemberResponse(
            id=request.id, answered_at=NOW, text="etcd crashed", code="etcd-unavailable", failed=True
        )
        requests.write_response(failed if request.member == "etcd-c" else done)

    monkeypatch.setattr(MemberRequestStore, "submit", respond)
    code, _, errors = run("defrag", "--yes", "--cluster", "prod.example.com")
    assert code not in {ExitCode.OK, ExitCode.REFUSED}
    assert "etcd-b was defragmented" in errors
    assert "etcd-c failed and is not retried: etcd crashed" in errors
    assert "nothing was changed" not in errors


@pytest.mark.parametrize("is_away", [False, True], ids=["canceled", "store is unavailable"])
def test_member_request_is_withdrawn_on_ctrl_c(
    run: Run, store: LocalStore, monkeypatch: pytest.MonkeyPatch, is_away: bool
) -> None:
    poll_errors = iter((KeyboardInterrupt(), TransientError("no answer in time") if is_away else None))

    def read_response(requests: MemberRequestStore, request_id: str) -> None:
        del requests, request_id
        if (error := next(poll_errors)) is not None:
            raise error

    monkeypatch.setattr(MemberRequestStore, "read_response", read_response)

    code, _, output = run("move-leader", "etcd-c", "--yes", "--cluster", "prod.example.com")

    assert code == ExitCode.INTERRUPTED
    assert len(ControlStore(store).observe().member_requests) == is_away
    assert ("could not be canceled" if is_away else "move-leader etcd-c was canceled") in output


def test_member_request_is_withdrawn_on_timeout(run: Run, store: LocalStore) -> None:
    code, _, output = run("move-leader", "etcd-c", "--timeout", "1ms", "--yes", "--cluster", "prod.example.com")

    assert code == ExitCode.TIMEOUT
    assert ControlStore(store).observe().member_requests == ()
    assert "move-leader etcd-c timed out after 1ms and was canceled" in output


@pytest.mark.parametrize(
    "words",
    [("move-leader",), ("move-leader", "etcd-c"), ("defrag",), ("defrag", "--rolling"), ("replace-member", "etcd-c")],
)
def test_member_commands_only_print_plan_without_terminal_and_yes_flag_requires_cluster_name(
    run: Run, store: LocalStore, words: tuple[str, ...]
) -> None:
    code, output, _ = run(*words)
    assert code == ExitCode.OK
    assert "Nothing has been changed." in output
    for more in (("--yes",), ("--yes", "--cluster", "prod")):
        code, _, output = run(*words, *more)
        assert code == ExitCode.REFUSED
        assert "--yes requires --cluster prod.example.com" in output
    assert ControlStore(store).observe().member_requests == ()


def test_member_requests_round_trip_through_store_despite_invalid_request(store: LocalStore) -> None:
    control = ControlStore(store)
    request = MemberRequest(
        id="r1",
        verb=MemberOperation.REMOVE,
        member="etcd-b",
        requested_by="me",
        requested_at=NOW.replace(microsecond=0),
    )
    control.member_requests.submit(request)
    store.write("control/_member_requests/bad.json", b'{"verb": "sing"}')
    found = control.observe()
    assert found.member_requests == (request,)
    assert [bad.key.rsplit("/", 1)[1] for bad in found.bad] == ["bad.json"]
    control.member_requests.write_response(MemberResponse(id="r1", answered_at=NOW.replace(microsecond=0), text="done"))
    assert control.observe().member_requests == ()
    answer = control.member_requests.read_response("r1")
    assert answer is not None
    assert answer.text == "done"


def test_recover_from_member_is_refused_if_cluster_has_quorum_and_suggested_if_quorum_is_lost(
    run: Run, store: LocalStore
) -> None:
    code, _, output = run("recover-from-member", "main", "etcd-b", "--yes", "--cluster", "prod.example.com")
    assert code == ExitCode.REFUSED
    assert "S3-quorum-serves" in output
    alone = (
        make_member_row("etcd-a", answers=False, serves=False),
        make_member_row("etcd-b", serves=False),
        make_member_row("etcd-c", answers=False, serves=False),
    )
    store.write("control/_status.json", build_status_document(*alone, told_at=datetime.now(UTC)))
    code, output, _ = run("recover-from-member", "main", "etcd-b", "--plan")
    assert code == ExitCode.OK
    assert "Declared permanently gone: etcd-a, etcd-c" in output
    code, output, _ = run("recover-from-member")
    assert "recover-from-member main etcd-b" in output


def test_refusal_of_replace_member_command_mentions_the_violated_safety_rule(run: Run, store: LocalStore) -> None:
    store.write(
        "control/_status.json",
        build_status_document(
            make_member_row("etcd-a"),
            make_member_row("etcd-b"),
            make_member_row("etcd-c", serves=False),
            told_at=datetime.now(UTC),
        ),
    )
    code, _, output = run("replace-member", "etcd-b", "--yes", "--cluster", "prod.example.com")
    assert code == ExitCode.REFUSED
    assert "S4-stop-costs-quorum" in output


def test_old_answered_member_requests_are_deleted_and_open_ones_are_kept(store: LocalStore) -> None:
    control = ControlStore(store)
    for name in ("r1", "r2"):
        control.member_requests.submit(
            MemberRequest(id=name, verb=MemberOperation.REMOVE, member="x", requested_by="me", requested_at=NOW)
        )
    control.member_requests.write_response(MemberResponse(id="r1", answered_at=NOW, text="done"))
    control.delete_old_requests(answered_before=datetime.now(UTC) + timedelta(hours=1))
    assert control.member_requests.read_response("r1") is None
    assert [r.id for r in control.observe().member_requests] == ["r2"]


@pytest.mark.parametrize(
    ("rows", "age", "code", "said"),
    [
        pytest.param(HEALTHY_MEMBERS, timedelta(), ExitCode.OK, "", id="member is serving"),
        pytest.param(
            [make_member_row("etcd-b", serves=False)], timedelta(), ExitCode.OK, "", id="last remaining member"
        ),
        pytest.param(HEALTHY_MEMBERS, timedelta(hours=1), ExitCode.OK, "", id="report is stale"),
        pytest.param([], timedelta(), ExitCode.OK, "", id="no members are known"),
        pytest.param(
            [make_member_row("etcd-a"), make_member_row("etcd-c")],
            timedelta(),
            ExitCode.NOT_FOUND,
            "known members: etcd-a, etcd-c",
            id="member is unknown",
        ),
        pytest.param(
            [make_member_row("etcd-b", revision=0)],
            timedelta(),
            ExitCode.TEMPORARY,
            "is not responding",
            id="etcd is unreachable",
        ),
    ],
)
def test_backup_of_single_member_is_requested_unless_it_is_unknown_or_down(
    run: Run, store: LocalStore, rows: Sequence[dict[str, object]], age: timedelta, code: int, said: str
) -> None:
    store.write("control/_status.json", build_status_document(*rows, told_at=datetime.now(UTC) - age))

    found, _, error = run("backup-now", "--member", "etcd-b", "--no-wait")

    assert found == code
    assert said in error
    asked = ControlStore(store).observe().requests
    assert [(request.member, request.label) for request in asked] == (
        [("etcd-b", "of etcd-b")] if code == ExitCode.OK else []
    )


@pytest.mark.parametrize(("options", "days"), [((), 30), (("--keep", "2d"), 2), (("--keep",), None)])
def test_backup_of_single_member_is_pinned_for_30_days_unless_keep_is_given(
    run: Run, store: LocalStore, options: Sequence[str], days: int | None
) -> None:
    store.write("control/_status.json", build_status_document(*HEALTHY_MEMBERS, told_at=datetime.now(UTC)))

    assert run("backup-now", "--member", "etcd-b", "--no-wait", *options)[0] == ExitCode.OK

    (request,) = ControlStore(store).observe().requests
    assert request.keep
    assert (request.keep_until and round((request.keep_until - request.requested_at) / timedelta(days=1))) == days
