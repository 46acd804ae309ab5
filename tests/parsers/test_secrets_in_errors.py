"""Check that a typo in a file with a secret never leaks the secret into the error or its causes."""

from __future__ import annotations

import random
import traceback
from collections.abc import Iterator

import pytest

from agents.errors import AgentError
from tests.parsers.table import PARSERS, load_example_ca

pytestmark = pytest.mark.extended

CANARY = "canaryQ7xR2mZ9kLp4vT8wB3n"
#: A substring of the secret of this length counts as a leak.
LEAK_LENGTH = 10


def iter_samples() -> Iterator[tuple[str, bytes, str]]:
    """Yield a parser's name, a sample, and the secret in it."""
    variable = f"S3_SECRET_ACCESS_KEY={CANARY}\n"
    yield "env-file", PARSERS["env-file"].sample() + variable.encode(), CANARY
    for name in ("protokube's file", "etcd-manager's file"):
        sample = PARSERS[name].sample().decode()
        yield name, sample.replace("env:\n", f"env:\n  S3_SECRET_ACCESS_KEY: {CANARY}\n").encode(), CANARY
    yield "kubeconfig", PARSERS["kubeconfig"].sample(), "Y2FuYXJ5LWNhbmFyeS1jYW5hcnkh"
    yield "backup keys", PARSERS["backup keys"].sample(), "MTIzNDU2Nzg5MGFiY2RlZjEyMzQ1Njc4OTBhYmNkZWY="
    key = load_example_ca().key.reveal()
    yield "private key", key, key.splitlines()[3].decode()
    keyset = PARSERS["keyset"].sample()
    yield "keyset", keyset, keyset.split(b"privateMaterial: ")[1][200:260].decode()
    secret = PARSERS["secret"].sample()
    yield "secret", secret, secret.split(b'"')[3].decode()


def add_typos(sample: bytes, secret: str, chance: random.Random) -> bytes:
    """Return the sample with one or two characters replaced or deleted somewhere before the secret."""
    begin = sample.index(secret.encode())
    content = sample
    for _ in range(chance.randint(1, 2)):
        at = chance.choice((chance.randint(0, begin), max(0, begin - chance.randint(0, 30))))
        content = (
            content[:at]
            + chance.choice((b"", b" ", b"\t", b":", b"'", b'"', b"-", b"#", b"=", b"\n", b"{", b"["))
            + content[at + 1 :]
        )
    return content


def format_parse_error(name: str, content: bytes) -> str:
    """Return the full traceback of the parse error, or "" if the content is accepted."""
    try:
        PARSERS[name].read(content)
    except AgentError as error:
        return "".join(traceback.format_exception(error))
    return ""


@pytest.mark.parametrize(
    "name",
    [
        "env-file",
        "protokube's file",
        "etcd-manager's file",
        "kubeconfig",
        "backup keys",
        "private key",
        "keyset",
        "secret",
    ],
)
def test_parse_errors_never_contain_secrets(name: str) -> None:
    sample, secret = next((sample, secret) for known, sample, secret in iter_samples() if known == name)
    fragments = [secret[start : start + LEAK_LENGTH] for start in range(len(secret) - LEAK_LENGTH + 1)]
    typos = [add_typos(sample, secret, random.Random(f"{name} {number}")) for number in range(300)]
    errors = [text for typo in typos if (text := format_parse_error(name, typo))]

    assert len(errors) > 10
    assert [text[-600:] for text in errors if any(fragment in text for fragment in fragments)] == []
