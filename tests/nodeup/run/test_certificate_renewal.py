from __future__ import annotations

from pathlib import Path

import pytest

from agents.clock import SystemClock
from agents.errors import NotFoundError, TransientError
from agents.host.rooted import RootedHost
from nodeup.certificates.inventory import stored_certificate_path
from nodeup.run.certificate_renewal import CertificateRenewalRequest, renew_certificates
from nodeup.session.options import SessionOptions
from nodeup.status.latest import read_status_view
from nodeup.status.progress import ProgressReporter


def test_renewal_keeps_certificate_if_config_cannot_be_read(tmp_path: Path) -> None:
    host = RootedHost(tmp_path)
    host.write(stored_certificate_path("kubelet"), b"the present one")

    with pytest.raises(NotFoundError):
        renew_certificates(
            CertificateRenewalRequest(names=frozenset({"kubelet"}), ids=frozenset({"certificate:kubelet"})),
            SessionOptions(conf=str(tmp_path / "away.yaml"), environment={}, root=tmp_path),
        )

    assert host.read(stored_certificate_path("kubelet")) == b"the present one"


def test_renewal_does_not_overwrite_status_of_last_apply(tmp_path: Path) -> None:
    host = RootedHost(tmp_path)
    clock = SystemClock()
    ProgressReporter(host, clock).report_failure(TransientError("no mirror delivered kubelet"))

    with pytest.raises(NotFoundError):
        renew_certificates(
            CertificateRenewalRequest(names=frozenset(), ids=frozenset()),
            SessionOptions(conf=str(tmp_path / "away.yaml"), environment={}, root=tmp_path),
        )

    assert read_status_view(host, clock).state == "failed"
