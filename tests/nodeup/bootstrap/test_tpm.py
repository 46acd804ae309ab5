from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import padding
from cryptography.hazmat.primitives.hashes import SHA256
from hypothesis import given
from hypothesis import strategies as st

from agents.errors import AgentError, SpecError, TransientError, VerificationError
from nodeup.bootstrap.tokens import GceAuthenticator, IdentitySources
from nodeup.bootstrap.tpm import TEMPLATE_INDEX, TpmDevice, TpmKey
from tests.fakes.host import FakeHost
from tests.fakes.node_tokens import Inventory
from tests.fakes.tpm_resource_manager import ResourceManager
from tests.support.swtpm import SocketTpm, public_key, store_template, swtpm

pytestmark = pytest.mark.extended

NOW = datetime(2026, 5, 1, tzinfo=UTC)


@pytest.fixture
def tpm(tmp_path: Path) -> Iterator[SocketTpm]:
    with swtpm(tmp_path) as found:
        yield found


@pytest.fixture
def kernel(tpm: SocketTpm) -> ResourceManager:
    return ResourceManager(tpm)


@pytest.fixture
def key(kernel: ResourceManager) -> TpmKey:
    """The attestation key, accessed as on a node: through the kernel's resource manager."""
    return TpmKey(TpmDevice(kernel.open))


@dataclass(slots=True)
class ScriptedTpm:
    """Fake TPM that responds by command code. Commands without a scripted response fail with `result`."""

    result: int = 0x101
    answers: dict[int, bytes] = field(default_factory=dict)

    def exchange(self, command: bytes) -> bytes:
        code = struct.unpack(">I", command[6:10])[0]
        if code in self.answers:
            body = self.answers[code]
            return struct.pack(">HII", 0x8001, 10 + len(body), 0) + body
        return struct.pack(">HII", 0x8001, 10, self.result)


def test_tpm_signs_with_key_derived_from_template(tpm: SocketTpm, key: TpmKey) -> None:
    store_template(tpm, TEMPLATE_INDEX)

    signature = key.sign(b"claim")

    public_key(tpm).verify(signature, b"claim", padding.PKCS1v15(), SHA256())
    with pytest.raises(InvalidSignature):
        public_key(tpm).verify(signature, b"other", padding.PKCS1v15(), SHA256())


def test_device_is_closed_after_success_and_after_failure(tpm: SocketTpm, kernel: ResourceManager, key: TpmKey) -> None:
    with pytest.raises(SpecError):
        key.sign(b"claim")
    store_template(tpm, TEMPLATE_INDEX)
    key.sign(b"claim")

    assert [file.closed for file in kernel.files] == [True, True]


def test_fake_tpm_resource_manager_rejects_key_handle_after_device_is_reopened(
    tpm: SocketTpm, kernel: ResourceManager
) -> None:
    """Check the fake itself: a client that opens the device for each command must fail, as it does on Linux."""
    store_template(tpm, TEMPLATE_INDEX)
    reopening = SimpleNamespace(exchange=TpmDevice(kernel.open).exchange)

    with pytest.raises(TransientError, match="Invalid argument"):
        TpmKey(reopening).sign(b"claim")


def test_signature_is_returned_if_key_cannot_be_flushed(tpm: SocketTpm) -> None:
    store_template(tpm, TEMPLATE_INDEX)

    def exchange(command: bytes) -> bytes:
        return (ScriptedTpm() if command[6:10] == struct.pack(">I", 0x165) else tpm).exchange(command)

    signature = TpmKey(SimpleNamespace(exchange=exchange)).sign(b"claim")

    public_key(tpm).verify(signature, b"claim", padding.PKCS1v15(), SHA256())


def test_repeated_signing_does_not_exhaust_key_slots_of_raw_device(tpm: SocketTpm) -> None:
    store_template(tpm, TEMPLATE_INDEX)

    for number in range(8):
        public_key(tpm).verify(TpmKey(tpm).sign(bytes([number])), bytes([number]), padding.PKCS1v15(), SHA256())


def test_kops_controller_accepts_tpm_signed_token(tpm: SocketTpm, key: TpmKey) -> None:
    store_template(tpm, TEMPLATE_INDEX)
    inventory = Inventory(now=lambda: NOW)
    inventory.shielded["node-a"] = public_key(tpm)

    @dataclass(frozen=True, slots=True)
    class Metadata:
        def get(self, path: str) -> str | None:
            return {"project/project-id": "p", "instance/zone": "projects/1/zones/z", "instance/name": "node-a"}.get(
                path
            )

    machine = IdentitySources(host=FakeHost(), metadata=Metadata(), now=lambda: NOW, hostname="", environment={})
    token = GceAuthenticator(machine, key).token(b"body")

    assert inventory.identify(token.reveal().decode(), b"body").node_name == "node-a"


def test_signing_fails_if_tpm_has_no_gce_key_template(key: TpmKey) -> None:
    with pytest.raises(SpecError, match="no Google attestation key"):
        key.sign(b"claim")


def test_tpm_refuses_to_sign_forged_quote(tpm: SocketTpm, key: TpmKey) -> None:
    """A restricted key must not sign a forged quote. Quotes start with TPM_GENERATED_VALUE."""
    store_template(tpm, TEMPLATE_INDEX)

    with pytest.raises(VerificationError, match="TPM command 0x15d failed"):
        key.sign(b"\xffTCG" + b"forged")


def test_missing_tpm_error_hints_at_shielded_vm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nodeup.bootstrap.tpm.DEVICES", ("/nonexistent/tpm",))

    with pytest.raises(SpecError, match="this instance has no TPM") as caught:
        TpmKey(TpmDevice()).sign(b"claim")

    assert "shielded VM" in caught.value.hint


@pytest.mark.parametrize("result", [0x908, 0x922, 0x902])
def test_busy_tpm_raises_transient_error(result: int) -> None:
    with pytest.raises(TransientError, match="failed with 0x9"):
        TpmKey(ScriptedTpm(result)).sign(b"claim")


def test_signing_rejects_message_over_1024_bytes() -> None:
    empty_index = struct.pack(">H", 14) + bytes(14)
    answers = {0x169: empty_index, 0x131: struct.pack(">I", 0x80000000), 0x165: b""}

    with pytest.raises(SpecError, match="the limit is 1024 bytes"):
        TpmKey(ScriptedTpm(answers=answers)).sign(bytes(1025))


@given(st.dictionaries(st.sampled_from([0x169, 0x14E, 0x131, 0x17D, 0x15D, 0x165]), st.binary(max_size=80)))
def test_arbitrary_tpm_response_yields_signature_or_agent_error(answers: dict[int, bytes]) -> None:
    try:
        assert isinstance(TpmKey(ScriptedTpm(answers=answers)).sign(b"claim"), bytes)
    except AgentError:
        return
