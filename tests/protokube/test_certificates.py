from __future__ import annotations

from datetime import timedelta

from agents.errors import TransientError
from agents.pki.expiry import compute_validity_period
from agents.pki.issue import CertificateRequest, create_self_signed_ca, issue_certificate
from agents.pki.keypair import generate_ec_key
from protokube.certificates import MAX_SCAN_INTERVAL, MIN_SCAN_INTERVAL, list_certificate_expiries, next_scan_delay
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost
from tests.fakes.run_context import keypair

NOW = FakeClock().now()
KEY = generate_ec_key()


def make_certificate(valid_for: timedelta) -> bytes:
    begin, end = compute_validity_period(valid_for, NOW)
    return issue_certificate(
        CertificateRequest(common_name="a"), signer=keypair("1"), key=KEY, not_before=begin, not_after=end
    )


def test_expiry_warning_starts_two_weeks_early_or_in_last_sixth_of_short_lifetime() -> None:
    files = {
        "/srv/kubernetes/long.crt": make_certificate(timedelta(days=455)),
        "/srv/kubernetes/short.crt": make_certificate(timedelta(minutes=12)),
    }

    short, long = list_certificate_expiries(FakeHost(files))

    assert (long.not_after - long.warn_from, short.not_after - short.warn_from) == (
        timedelta(days=14),
        timedelta(minutes=4),
    )
    assert not short.is_expiring_soon(NOW + timedelta(minutes=7))
    assert short.is_expiring_soon(NOW + timedelta(minutes=8))


def test_only_newest_rotated_kubelet_certificate_is_monitored() -> None:
    old = make_certificate(timedelta(days=1))
    new = make_certificate(timedelta(days=300))
    pki = "/var/lib/kubelet/pki"
    files = {
        f"{pki}/kubelet-client-2025-12-31-08-00-00.pem": old,
        f"{pki}/kubelet-client-2026-01-01-08-00-00.pem": new,
    }

    expiries = list_certificate_expiries(FakeHost({**files, f"{pki}/kubelet-server-2025-12-31-08-00-00.pem": old}))

    assert [one.path for one in expiries] == [
        f"{pki}/kubelet-server-2025-12-31-08-00-00.pem",
        f"{pki}/kubelet-client-2026-01-01-08-00-00.pem",
    ]


def test_expiry_is_taken_from_last_expiring_ca_of_bundle_and_from_leaf_of_certificate_chain() -> None:
    """During a CA rotation, the old CA is still trusted and comes first in the bundle."""
    old, new = (
        create_self_signed_ca(
            "kubernetes-ca", key=KEY, not_before=NOW - timedelta(days=3650), not_after=NOW + timedelta(days=days)
        )
        for days in (9, 900)
    )
    leaf = make_certificate(timedelta(days=300))

    chain, bundle = list_certificate_expiries(
        FakeHost({"/srv/kubernetes/ca.crt": old + new, "/srv/kubernetes/server.crt": leaf + new})
    )

    assert (chain.path, chain.not_after, chain.is_authority) == (
        "/srv/kubernetes/server.crt",
        NOW + timedelta(days=300),
        False,
    )
    assert (bundle.path, bundle.not_after, bundle.is_authority) == (
        "/srv/kubernetes/ca.crt",
        NOW + timedelta(days=900),
        True,
    )


def test_unreadable_paths_do_not_hide_other_certificates() -> None:
    files = {f"/srv/kubernetes/{name}.crt": make_certificate(timedelta(days=455)) for name in "ab"}
    host = FakeHost({**files, "/etc/kubernetes/pki/c.crt": b""})
    host.unreadable = {
        place: TransientError("Input/output error") for place in ("/srv/kubernetes/a.crt", "/etc/kubernetes/pki")
    }
    assert [one.path for one in list_certificate_expiries(host)] == ["/srv/kubernetes/b.crt"]


def test_next_certificate_scan_is_scheduled_no_later_than_next_expiry_warning() -> None:
    long = list_certificate_expiries(FakeHost({"/srv/kubernetes/a.crt": make_certificate(timedelta(days=455))}))
    short = list_certificate_expiries(FakeHost({"/srv/kubernetes/a.crt": make_certificate(timedelta(minutes=12))}))

    assert next_scan_delay(long, NOW) == MAX_SCAN_INTERVAL
    assert next_scan_delay(short, NOW) == timedelta(minutes=8)
    assert next_scan_delay(short, NOW + timedelta(minutes=9)) == MIN_SCAN_INTERVAL
    assert next_scan_delay((), NOW) == MIN_SCAN_INTERVAL


def test_certificates_are_found_on_container_optimized_os() -> None:
    path = "/etc/srv/kubernetes/kube-apiserver/server.crt"
    host = FakeHost({path: make_certificate(timedelta(days=455))})
    assert [one.path for one in list_certificate_expiries(host)] == [path]
