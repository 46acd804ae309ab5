"""Run child processes that are killed if the calling task is canceled or the parent process dies."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import IO

from agents.host.command import build_clean_environment, run_command
from agents.host.exit_reason import extract_exit_reason


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessResult:
    """The result of a child process.

    `code` is the exit code and `output` is stdout. The field `said` holds the error text: the Go panic message if there
    is one, or else the end of stderr.
    """

    code: int
    output: bytes
    said: str


def build_parent_death_prefix() -> tuple[str, ...]:
    """Return a command prefix that makes the kernel kill the command when this process dies.

    The prefix is empty if setpriv is not installed, or is older than util-linux 2.33, as on RHEL 8.
    """
    setpriv = shutil.which("setpriv")
    return (setpriv, "--pdeathsig=KILL", "--") if setpriv and _supports_pdeathsig(setpriv) else ()


async def start_child(
    argv: Sequence[str],
    *,
    output: int | IO[bytes],
    errors: int = asyncio.subprocess.STDOUT,
    environment: Mapping[str, str] | None = None,
    directory: Path | None = None,
) -> asyncio.subprocess.Process:
    """Start a child process that the kernel kills when this process dies.

    The caller is responsible for stopping it. `output` and `errors` take the same values as `stdout` and `stderr` in
    `subprocess`.
    """
    return await asyncio.create_subprocess_exec(
        *build_parent_death_prefix(),
        *argv,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=output,
        stderr=errors,
        env=build_clean_environment(environment),
        cwd=directory,
        start_new_session=True,
    )


async def run_child(
    argv: Sequence[str],
    *,
    environment: Mapping[str, str] | None = None,
    watch: Callable[[int], AbstractAsyncContextManager[object]] = nullcontext,
) -> ProcessResult:
    """Run a child process to completion. On cancellation, kill the child and wait for it to exit.

    `watch` receives the child's PID and returns a context that is active while the child runs.
    """
    pipe = asyncio.subprocess.PIPE
    process = await start_child(argv, output=pipe, errors=pipe, environment=environment)
    try:
        async with watch(process.pid):
            output, stderr = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return ProcessResult(
        code=process.returncode or 0, output=output, said=extract_exit_reason(stderr.decode(errors="replace"))
    )


@cache
def _supports_pdeathsig(setpriv: str) -> bool:
    return "--pdeathsig" in run_command([setpriv, "--help"], timeout=timedelta(seconds=10)).stdout
