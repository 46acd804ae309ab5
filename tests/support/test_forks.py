"""Tests that a forked command behaves like a new process, and that the quick RSA keys are valid and distinct."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.support.forks import ForkedProcess, run_process, start_process

NODEUP = (sys.executable, "-m", "nodeup.cli")


@pytest.mark.parametrize("words", [("--version",), ("plan", "--conf", "missing.yaml", "--root", "."), ("unknown",)])
def test_fork_has_the_output_and_exit_status_of_a_new_process(tmp_path: Path, words: tuple[str, ...]) -> None:
    expected = subprocess.run([*NODEUP, *words], cwd=tmp_path, capture_output=True, text=True, check=False)

    result = run_process([*NODEUP, *words], cwd=tmp_path)

    assert (result.returncode, result.stdout, result.stderr) == (expected.returncode, expected.stdout, expected.stderr)


@pytest.mark.parametrize(("variable", "is_forked"), [("KOPS_STATE_STORE", True), ("LC_ALL", False), ("TZ", False)])
def test_variable_that_an_interpreter_reads_at_startup_prevents_a_fork(variable: str, is_forked: bool) -> None:
    with Path(os.devnull).open("wb") as output:
        process = start_process([*NODEUP, "--version"], stdout=output, env={variable: "other"})

    assert (process.wait(60), isinstance(process, ForkedProcess)) == (0, is_forked)


def test_rsa_keys_are_distinct_and_valid() -> None:
    keys = [rsa.generate_private_key(65537, 2048) for _ in range(30)]

    assert len({key.public_key().public_numbers().n for key in keys}) == len(keys)
    assert {key.key_size for key in keys} == {2048}
    # Without the flag that skips it, this runs OpenSSL's own validation.
    assert keys[-1].private_numbers().private_key().key_size == 2048
