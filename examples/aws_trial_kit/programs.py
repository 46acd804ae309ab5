"""Run kops, kubectl and the agents' commands, and wait for their effects."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from agents.clock import Clock
from agents.errors import AgentError, DeadlineError
from agents.host.command import run_command
from examples.aws_trial_kit.report import Report

#: The agents' commands run from this checkout.
_MODULES = {"nodeup": "nodeup.cli", "etcd-manager": "etcdmanager.cli"}
_ROOT = Path(__file__).resolve().parents[2]
_POLL_INTERVAL = timedelta(seconds=5)


class Programs:
    """Runs programs in a trial's environment, and copies their output to the report's `commands.log`."""

    def __init__(self, environment: Mapping[str, str], report: Report) -> None:
        #: The variables of all later commands.
        self.environment = {**environment, "PYTHONPATH": str(_ROOT)}
        self._report = report

    def run(
        self, *words: str, minutes: float = 5, stdin: object = None, log_stdout: bool = True, accepts: int = 0
    ) -> str:
        """Run a program and return its stdout. `stdin` is sent as JSON. `accepts` is another exit code to allow.

        The program runs in its own session, so Ctrl-C and a closed terminal reach only this process.

        Raises:
            AgentError: If the program fails or times out.
        """
        program, *arguments = words
        if program == "kubectl":
            # Until kops writes the kubeconfig, kubectl would fall back to localhost:8080 or the pod's own cluster.
            arguments.append(f"--context={self.environment['KOPS_CLUSTER_NAME']}")
        argv = (sys.executable, "-P", "-m", _MODULES[program]) if program in _MODULES else (program,)
        self._report.append("commands.log", f"\n{datetime.now(UTC):%T} $ {shlex.join(words)}\n")
        result = run_command(
            (*argv, *arguments),
            timeout=timedelta(minutes=minutes),
            stdin=None if stdin is None else json.dumps(stdin).encode(),
            environment=self.environment,
        )
        output = (result.stdout if log_stdout else "") + result.stderr
        self._report.append("commands.log", output)
        if result.exit_code not in {0, accepts}:
            # kops prints its usage after some errors.
            last_lines = "\n".join(output.partition("\nUsage:")[0].strip().splitlines()[-15:])
            raise AgentError(f"`{shlex.join(words)}` exited with {result.exit_code}:\n{last_lines}")
        return result.stdout

    def get(self, program: str, *words: str) -> Any:
        """Return the result of `kubectl get` or `kops get`."""
        return json.loads(self.run(program, "get", *words, "--output=json", log_stdout=False))


def retry_until_passes(check: Callable[[], object], clock: Clock, *, minutes: float) -> None:
    """Call `check` until it raises no AgentError.

    Raises:
        DeadlineError: With the last error, if the check still fails after this time.
    """
    deadline = clock.monotonic() + 60 * minutes
    while True:
        try:
            check()
        except AgentError as error:
            if clock.monotonic() >= deadline:
                raise DeadlineError(f"timed out after {minutes:g} minutes: {error}", hint=error.hint) from error
            clock.sleep(_POLL_INTERVAL)
        else:
            return
