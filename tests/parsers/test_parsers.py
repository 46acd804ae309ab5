"""Check that every parser accepts its input or raises a descriptive `AgentError`, in time proportional to its size."""

from __future__ import annotations

import random
import time
from collections.abc import Mapping

import pytest

from agents.errors import SpecError
from agents.host.hosts_file import KOPS_BEGIN, KOPS_END
from tests.parsers.mutation import extract_repeatable_units, mutate
from tests.parsers.parsing import try_parse
from tests.parsers.table import MESSAGES, PARSERS, ParserCase, fill_message
from tests.support.examples import examples

#: Size of the smaller of the two inputs whose parse times are compared.
SMALL_INPUT_BYTES = 20_000
#: Fragments that can make a parser rescan the rest of its input repeatedly: unterminated openers and open-ended tokens.
WORST_CASE_UNITS: Mapping[str, tuple[bytes, ...]] = {
    "certificates": (b"-----BEGIN CERTIFICATE-----\n",),
    "private key": (b"-----BEGIN PRIVATE KEY-----\n", b"-----BEGIN EC PRIVATE KEY-----\n"),
    "hosts": (f"{KOPS_BEGIN}\n".encode(), f"{KOPS_END}\n".encode()),
    "redaction": (b"a", b"secret", b"eyJ", b"name: secret ", b"://a:", b"authorization: ", b"-----BEGIN "),
    "duration": (b"1", b"1 "),
    "etcd's log": (b"\x80", b"\x08\0\0\0\0\0\0\0\x08\x80\x80\x80\x80\x80\x80\x80"),
    "delta's changes": (b"\x80", b"\0"),
    "yaml": (b"%TAG ! x\n", b"? ", b"&a ", b"!a ", b"a: ", b"'", b"\\"),
}


@pytest.mark.parametrize("name", PARSERS)
def test_parser_accepts_its_valid_sample(name: str) -> None:
    PARSERS[name].read(PARSERS[name].sample())


@pytest.mark.generated
@pytest.mark.parametrize("name", PARSERS)
def test_parser_raises_only_agent_errors_on_mutated_input(name: str) -> None:
    sample = PARSERS[name].sample()
    for number in range(examples(150)):
        content = mutate(sample, random.Random(f"{name} {number}"))
        try:
            try_parse(PARSERS[name], content)
        except Exception as error:
            error.add_note(f"{name}, example {number}: {content[:500]!r}")
            raise


@pytest.mark.extended
@pytest.mark.parametrize("name", PARSERS)
def test_parse_time_is_not_quadratic_in_input_size(name: str) -> None:
    for unit in (*extract_repeatable_units(PARSERS[name].sample(), most=6), *WORST_CASE_UNITS.get(name, ())):
        once, tenfold = (
            measure_parse_seconds(PARSERS[name], (unit * (size // len(unit) + 1))[:size])
            for size in (SMALL_INPUT_BYTES, 10 * SMALL_INPUT_BYTES)
        )
        # CPU time is measured, so other processes have no effect. A quadratic parser would take 100 times as long.
        assert tenfold < 40 * once + 0.5, (unit[:80], once, tenfold)


def measure_parse_seconds(parser: ParserCase, content: bytes) -> float:
    started = time.process_time()
    try_parse(parser, content)
    return time.process_time() - started


@pytest.mark.parametrize("number", [0, -1, 2**31 - 1, 2**63 - 1, -(2**63), 2**64 - 1])
@pytest.mark.parametrize("name", MESSAGES)
def test_extreme_numbers_in_peer_messages_raise_only_agent_errors(name: str, number: int) -> None:
    kind, _ = MESSAGES[name]

    try_parse(PARSERS[f"message: {name}"], fill_message(kind(), number).SerializeToString())


def test_non_ascii_base64_raises_spec_error() -> None:
    """Python raises a different exception for non-ASCII characters than for other invalid base64."""
    sample = PARSERS["kubeconfig"].sample().replace(b"YQ==", "é===".encode())

    with pytest.raises(SpecError, match="certificate-authority-data is not valid base64"):
        PARSERS["kubeconfig"].read(sample)
