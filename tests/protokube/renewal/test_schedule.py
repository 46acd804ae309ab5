from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from agents.pki.expiry import compute_validity_period
from protokube.renewal.schedule import (
    MAX_CHECK_INTERVAL,
    RenewableCertificate,
    RenewCertificates,
    WaitForRenewal,
    plan_renewal,
)

NOW = datetime(2026, 1, 1, tzinfo=UTC)
MINUTE = timedelta(minutes=1)
DAY = timedelta(days=1)


def make_certificate(name: str, *, valid_for: timedelta, issued: datetime, now: datetime) -> RenewableCertificate:
    """Return a certificate as nodeup lists it at `now`."""
    begin, end = compute_validity_period(valid_for, issued)
    renew_at = begin + (end - begin) * 2 / 3
    return RenewableCertificate(
        name=name,
        state="expired" if now >= end else "due" if now >= renew_at else "ok",
        renew_at=renew_at,
        not_after=end,
    )


@pytest.mark.parametrize("lateness", [0.0, 0.5, 0.999])
def test_ten_minute_certificates_are_renewed_in_time_over_one_day(lateness: float) -> None:
    issued = {"kubelet": NOW, "kops-controller": NOW + timedelta(seconds=9)}
    now = NOW
    renewals = 0
    while now < NOW + DAY:
        certificates = tuple(
            make_certificate(name, valid_for=10 * MINUTE, issued=at, now=now) for name, at in issued.items()
        )
        # The API server takes up to five minutes to use a new client certificate.
        assert all(one.not_after - now > 5 * MINUTE for one in certificates)
        match plan_renewal(certificates, now, lateness=lateness):
            case RenewCertificates(names=names, urgent=urgent):
                assert names == ("kops-controller", "kubelet")
                assert not urgent
                issued = dict.fromkeys(issued, now)
                renewals += 1
            case WaitForRenewal(until=until):
                assert until > now
                now = until

    assert 300 < renewals < 450


def test_certificates_due_around_same_time_are_renewed_together() -> None:
    now = NOW + 302 * DAY
    certificates = (
        make_certificate("a", valid_for=455 * DAY, issued=NOW - 2 * DAY, now=now),
        make_certificate("b", valid_for=455 * DAY, issued=NOW + DAY, now=now),
        make_certificate("c", valid_for=455 * DAY, issued=NOW + 100 * DAY, now=now),
    )

    assert plan_renewal(certificates, now, lateness=0.0) == RenewCertificates(names=("a", "b"), urgent=False)


def test_jitter_spreads_renewals_of_nodes_created_together() -> None:
    def first_renewal(lateness: float) -> datetime:
        now = NOW
        while isinstance(
            step := plan_renewal(
                (make_certificate("a", valid_for=455 * DAY, issued=NOW, now=now),), now, lateness=lateness
            ),
            WaitForRenewal,
        ):
            now = step.until
        return now

    assert first_renewal(0.9) - first_renewal(0.1) > 10 * DAY


def test_renewal_becomes_urgent_halfway_between_due_date_and_expiry() -> None:
    one = make_certificate("a", valid_for=455 * DAY, issued=NOW, now=NOW + 455 * DAY)

    assert plan_renewal((one,), one.urgent_from - MINUTE, lateness=0.0) == RenewCertificates(names=("a",), urgent=False)
    assert plan_renewal((one,), one.urgent_from, lateness=0.0) == RenewCertificates(names=("a",), urgent=True)
    assert plan_renewal((one,), one.not_after + DAY, lateness=0.9) == RenewCertificates(names=("a",), urgent=True)


def test_renewal_runs_if_a_component_still_uses_an_old_certificate() -> None:
    one = make_certificate("a", valid_for=455 * DAY, issued=NOW, now=NOW)

    assert plan_renewal((one,), NOW, lateness=0.0, stale=True) == RenewCertificates(names=(), urgent=False)


def test_certificate_with_key_mismatch_is_not_renewed() -> None:
    one = make_certificate("a", valid_for=455 * DAY, issued=NOW, now=NOW)
    mismatched = RenewableCertificate(name="a", state="key mismatch", renew_at=one.renew_at, not_after=one.not_after)

    assert plan_renewal((mismatched,), one.not_after + DAY, lateness=0.0) == WaitForRenewal(
        until=one.not_after + DAY + MAX_CHECK_INTERVAL
    )
