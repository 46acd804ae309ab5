"""Tests for issuing certificates and for deciding whether an existing certificate must be reissued."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from agents.errors import InvariantError, SpecError, VerificationError
from agents.pki.expiry import compute_renewal_time, find_reason_to_reissue, get_not_after
from agents.pki.issue import CertificateRequest, CertificateUsage, create_self_signed_ca, issue_certificate
from agents.pki.keypair import (
    Keypair,
    export_public_key_pem,
    generate_ec_key,
    generate_rsa_key,
    is_matching_key,
    load_certificates,
    load_private_key,
)
from agents.secret import Secret

NOW = datetime(2026, 8, 22, 12, tzinfo=UTC)
YEAR = timedelta(days=365)
REQUEST = CertificateRequest(
    common_name="kubelet-api",
    organization=("system:masters",),
    alternate_names=("api.internal.example.com", "10.0.0.1", "2001:db8::0:1"),
    usage=CertificateUsage.CLIENT_SERVER,
)


def _make_ca(name: str = "kubernetes-ca") -> Keypair:
    key = generate_ec_key()
    return Keypair(
        certificate_pem=create_self_signed_ca(name, key=key, not_before=NOW - YEAR, not_after=NOW + 10 * YEAR), key=key
    )


@pytest.fixture(scope="module")
def ca() -> Keypair:
    return _make_ca()


@pytest.fixture(scope="module")
def leaf(ca: Keypair) -> Keypair:
    key = generate_ec_key()
    return Keypair(certificate_pem=_issue(REQUEST, ca, key), key=key)


def _issue(request: CertificateRequest, ca: Keypair, key: Secret) -> bytes:
    return issue_certificate(request, signer=ca, key=key, not_before=NOW - timedelta(hours=48), not_after=NOW + YEAR)


def _reissue_reason(
    leaf: Keypair, ca: Keypair, request: CertificateRequest = REQUEST, *, now: datetime = NOW
) -> str | None:
    return find_reason_to_reissue(
        leaf.certificate_pem, leaf.key, request, signer=ca, now=now, renew_before=timedelta(days=30)
    )


def test_rsa_key_is_pkcs1_and_ec_key_is_sec1() -> None:
    assert generate_rsa_key(2048).reveal().startswith(b"-----BEGIN RSA PRIVATE KEY-----\n")
    assert generate_ec_key().reveal().startswith(b"-----BEGIN EC PRIVATE KEY-----\n")


def test_pem_blocks_before_private_key_are_skipped() -> None:
    key = generate_ec_key()
    prefixed = Secret(b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n" + key.reveal())
    assert export_public_key_pem(prefixed) == export_public_key_pem(key)


@pytest.mark.parametrize(
    "damaged",
    [b"", b"text", b"-----BEGIN RSA PRIVATE KEY-----\nAAAA\n-----END RSA PRIVATE KEY-----\n"],
    ids=["empty", "text", "broken"],
)
def test_corrupt_key_raises_verification_error_without_key_material(damaged: bytes) -> None:
    with pytest.raises(VerificationError) as caught:
        load_private_key(Secret(damaged))
    assert "AAAA" not in str(caught.value)


def test_common_name_may_contain_maximum_length_dns_label(ca: Keypair, tmp_path: Path) -> None:
    key = generate_ec_key()
    request = CertificateRequest(common_name=f"system:node:{'a' * 63}", organization=("system:nodes",))
    leaf = Keypair(certificate_pem=_issue(request, ca, key), key=key)
    for name, one in (("ca.pem", ca), ("leaf.pem", leaf)):
        (tmp_path / name).write_bytes(one.certificate_pem)

    assert _reissue_reason(leaf, ca, request) is None
    argv = ["openssl", "verify", "-attime", str(int(NOW.timestamp())), "-CAfile", "ca.pem", "leaf.pem"]
    subprocess.run(argv, cwd=tmp_path, check=True, capture_output=True)


def test_openssl_verifies_certificate_for_every_alternate_name(ca: Keypair, leaf: Keypair, tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes(ca.certificate_pem)
    (tmp_path / "leaf.pem").write_bytes(leaf.certificate_pem)
    at = str(int(NOW.timestamp()))
    for check in (
        ["-verify_hostname", "api.internal.example.com"],
        ["-verify_ip", "10.0.0.1"],
        ["-verify_ip", "2001:db8::1"],
    ):
        for purpose in ("sslclient", "sslserver"):
            argv = ["openssl", "verify", "-attime", at, "-purpose", purpose, *check, "-CAfile", "ca.pem", "leaf.pem"]
            assert subprocess.run(argv, cwd=tmp_path, capture_output=True, check=False).returncode == 0, argv


@pytest.mark.parametrize("usage", list(CertificateUsage), ids=lambda usage: usage.value)
def test_certificate_is_reissued_only_if_requested_usage_differs(ca: Keypair, usage: CertificateUsage) -> None:
    key = generate_ec_key()
    request = replace(REQUEST, usage=usage)
    leaf = Keypair(certificate_pem=_issue(request, ca, key), key=key)
    assert _reissue_reason(leaf, ca, request) is None
    for other in set(CertificateUsage) - {usage}:
        assert _reissue_reason(leaf, ca, replace(request, usage=other)) is not None


def test_serial_numbers_are_unique(ca: Keypair) -> None:
    key = generate_ec_key()
    assert len({x509.load_pem_x509_certificate(_issue(REQUEST, ca, key)).serial_number for _ in range(5)}) == 5


def test_issue_fails_if_signer_key_does_not_match_its_certificate(ca: Keypair) -> None:
    with pytest.raises(VerificationError, match="does not match its certificate"):
        _issue(REQUEST, replace(ca, key=generate_ec_key()), generate_ec_key())


def test_empty_validity_period_raises_invariant_error(ca: Keypair) -> None:
    with pytest.raises(InvariantError):
        issue_certificate(REQUEST, signer=ca, key=generate_ec_key(), not_before=NOW, not_after=NOW)


@pytest.mark.parametrize(
    "request_",
    [replace(REQUEST, common_name=""), replace(REQUEST, alternate_names=("bücher.example",))],
    ids=["empty", "umlaut"],
)
def test_certificate_request_with_empty_or_non_ascii_name_raises_spec_error(
    ca: Keypair, request_: CertificateRequest
) -> None:
    with pytest.raises(SpecError):
        _issue(request_, ca, generate_ec_key())


def test_matching_valid_certificate_is_not_reissued(ca: Keypair, leaf: Keypair) -> None:
    assert _reissue_reason(leaf, ca) is None


def test_order_and_notation_of_alternate_names_do_not_cause_reissue(ca: Keypair, leaf: Keypair) -> None:
    assert (
        _reissue_reason(
            leaf,
            ca,
            replace(REQUEST, alternate_names=("2001:db8::1", "10.0.0.1", "api.internal.example.com", "10.0.0.1")),
        )
        is None
    )


def test_reissue_check_uses_only_first_certificate_of_chain(ca: Keypair, leaf: Keypair) -> None:
    chain = replace(leaf, certificate_pem=leaf.certificate_pem + b"\n" + ca.certificate_pem)
    assert len(load_certificates(chain.certificate_pem)) == 2
    assert _reissue_reason(chain, ca) is None


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (replace(REQUEST, common_name="kubelet"), "common name"),
        (replace(REQUEST, organization=()), "organizations"),
        (replace(REQUEST, alternate_names=(*REQUEST.alternate_names, "10.0.0.2")), "alternative names"),
        (replace(REQUEST, alternate_names=REQUEST.alternate_names[1:]), "alternative names"),
    ],
    ids=["common-name", "organization", "name-missing", "name-too-many"],
)
def test_certificate_is_reissued_if_subject_or_alternate_names_differ(
    ca: Keypair, leaf: Keypair, request_: CertificateRequest, expected: str
) -> None:
    assert expected in (_reissue_reason(leaf, ca, request_) or "")


def test_certificate_from_different_ca_with_same_name_is_reissued(leaf: Keypair) -> None:
    assert "not signed by" in (_reissue_reason(leaf, _make_ca()) or "")


def test_certificate_is_reissued_only_if_expiring_expired_or_not_yet_valid(ca: Keypair, leaf: Keypair) -> None:
    end = get_not_after(leaf.certificate_pem)
    assert _reissue_reason(leaf, ca, now=end - timedelta(days=30, seconds=1)) is None
    assert "expires at" in (_reissue_reason(leaf, ca, now=end - timedelta(days=30)) or "")
    assert "expired at" in (_reissue_reason(leaf, ca, now=end) or "")
    assert "not valid before" in (_reissue_reason(leaf, ca, now=NOW - timedelta(days=3)) or "")


def test_certificate_is_reissued_if_key_is_missing_corrupt_or_mismatched(ca: Keypair, leaf: Keypair) -> None:
    assert _reissue_reason(replace(leaf, key=generate_ec_key()), ca) == "the certificate does not match its private key"
    assert "cannot be parsed" in (_reissue_reason(replace(leaf, key=Secret(b"x")), ca) or "")
    assert "cannot be parsed" in (_reissue_reason(replace(leaf, certificate_pem=b"x"), ca) or "")
    assert (
        find_reason_to_reissue(leaf.certificate_pem, None, REQUEST, signer=ca, now=NOW, renew_before=YEAR)
        == "the certificate's private key is missing"
    )
    assert (
        find_reason_to_reissue(b"", leaf.key, REQUEST, signer=ca, now=NOW, renew_before=YEAR)
        == "the certificate is missing"
    )


def test_renewal_time_is_two_thirds_of_lifetime(leaf: Keypair) -> None:
    begin = NOW - timedelta(hours=48)
    end = NOW + YEAR
    assert abs(compute_renewal_time(leaf.certificate_pem) - (begin + (end - begin) * 2 / 3)) < timedelta(seconds=1)


def test_key_matches_only_its_own_certificate(ca: Keypair, leaf: Keypair) -> None:
    assert is_matching_key(leaf.certificate_pem, leaf.key)
    assert not is_matching_key(leaf.certificate_pem, ca.key)
