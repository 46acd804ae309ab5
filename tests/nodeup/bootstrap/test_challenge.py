from __future__ import annotations

import hashlib
import socket
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from agents.errors import BusyError
from agents.pki.keypair import Keypair
from nodeup.bootstrap.challenge import ChallengeServer, run_challenge_server
from tests.fakes.callback import CallbackFailedError, call_back
from tests.fakes.kops_controller import caller_certificate, cluster_ca

pytestmark = pytest.mark.extended

CLUSTER = "c.example.com"
NAME = f"challenge-server.{CLUSTER}"


def now() -> datetime:
    return datetime.now(UTC)


@pytest.fixture
def server() -> Iterator[ChallengeServer]:
    with run_challenge_server(CLUSTER, cluster_ca().certificate_pem, now=now, port=0) as found:
        yield found


def send_challenge(
    server: ChallengeServer,
    challenge_id: str,
    random: bytes = b"random",
    caller: Keypair | None = None,
    ca: bytes = b"",
) -> bytes:
    shown = caller or caller_certificate(CLUSTER)
    certificate = ca or server.new_challenge().ca
    return call_back(
        server.port, ca=certificate, server_name=NAME, caller=shown, challenge_id=challenge_id, random=random
    )


def test_challenge_response_is_hash_of_secret_and_random_value(server: ChallengeServer) -> None:
    challenge = server.new_challenge()

    assert send_challenge(server, challenge.id) == hashlib.sha256(challenge.secret.reveal() + b"random").digest()


@pytest.mark.parametrize("ahead", [timedelta(hours=-3), timedelta(days=800)], ids=["behind", "ahead"])
def test_challenge_server_works_despite_clock_skew(ahead: timedelta) -> None:
    """kops-controller validates the certificate against its own clock, and the retry loop can last 45 minutes."""
    with run_challenge_server(CLUSTER, cluster_ca().certificate_pem, now=lambda: now() + ahead, port=0) as server:
        assert send_challenge(server, server.new_challenge().id)


def test_challenge_can_be_used_only_once(server: ChallengeServer) -> None:
    challenge = server.new_challenge()
    send_challenge(server, challenge.id)

    with pytest.raises(CallbackFailedError, match="NOT_FOUND: the challenge is unknown or has already been used"):
        send_challenge(server, challenge.id)


def test_unknown_challenge_is_rejected(server: ChallengeServer) -> None:
    with pytest.raises(CallbackFailedError, match="NOT_FOUND"):
        send_challenge(server, "00")


def test_empty_random_value_does_not_consume_challenge(server: ChallengeServer) -> None:
    challenge = server.new_challenge()

    with pytest.raises(CallbackFailedError, match="INVALID_ARGUMENT"):
        send_challenge(server, challenge.id, random=b"")
    assert send_challenge(server, challenge.id)


def test_challenge_server_rejects_callers_other_than_kops_controller(server: ChallengeServer) -> None:
    challenge = server.new_challenge()

    with pytest.raises(CallbackFailedError, match="PERMISSION_DENIED: the caller is system:node:evil"):
        send_challenge(server, challenge.id, caller=caller_certificate(CLUSTER, common_name="system:node:evil"))
    assert send_challenge(server, challenge.id)


def test_challenge_server_rejects_certificate_from_another_ca(server: ChallengeServer) -> None:
    with pytest.raises(CallbackFailedError, match="UNAVAILABLE"):
        send_challenge(server, server.new_challenge().id, caller=caller_certificate(CLUSTER, ca="another"))


def test_challenge_server_rejects_caller_without_certificate(server: ChallengeServer) -> None:
    challenge = server.new_challenge()

    with pytest.raises(CallbackFailedError, match="UNAVAILABLE"):
        call_back(server.port, ca=challenge.ca, server_name=NAME, caller=None, challenge_id=challenge.id, random=b"x")


def test_challenge_server_certificate_is_not_signed_by_cluster_ca(server: ChallengeServer) -> None:
    with pytest.raises(CallbackFailedError, match="UNAVAILABLE"):
        send_challenge(server, server.new_challenge().id, ca=cluster_ca().certificate_pem)


def test_challenge_ids_and_secrets_are_unique(server: ChallengeServer) -> None:
    challenges = [server.new_challenge() for _ in range(50)]

    assert len({challenge.id for challenge in challenges}) == 50
    assert len({challenge.secret for challenge in challenges}) == 50
    assert all(len(challenge.id) == 32 and len(challenge.secret.reveal()) == 16 for challenge in challenges)


def test_challenge_server_reports_that_its_port_is_already_in_use() -> None:
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as taken:
        port = taken.getsockname()[1]
        with (
            pytest.raises(BusyError, match=f"port {port} is already in use"),
            run_challenge_server(CLUSTER, cluster_ca().certificate_pem, now=now, port=port),
        ):
            pass


def test_challenge_server_starts_with_long_cluster_name() -> None:
    name = ".".join(["a-long-label"] * 8)

    with run_challenge_server(name, cluster_ca().certificate_pem, now=now, port=0) as server:
        challenge = server.new_challenge()
        caller = caller_certificate(name, common_name=f"kops-controller.{name}"[:64])
        with pytest.raises(CallbackFailedError, match="PERMISSION_DENIED"):
            call_back(
                server.port,
                ca=challenge.ca,
                server_name=f"challenge-server.{name}",
                caller=caller,
                challenge_id="x",
                random=b"x",
            )
