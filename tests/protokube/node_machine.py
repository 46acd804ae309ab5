"""A machine for the rollout and health components, with scripted systemd and nodeup commands."""

from __future__ import annotations

import json

from agents.exit_codes import ExitCode
from agents.host.protocol import CommandResult
from protokube.renewal.nodeup_client import DEFAULT_NODEUP_PATH
from tests.fakes.host import FakeHost

NODEUP = ("nice", "-n", "10", DEFAULT_NODEUP_PATH)
DOCTOR = (*NODEUP, "doctor", "--skip=store", "--skip=registry", "--skip=network", "--json")
FULL_DISK = {
    "rule": "ND002",
    "area": "disk",
    "severity": "critical",
    "message": "/var is full",
    "evidence": "df: /var has 1 MiB left",
    "fix": "du -xh /var",
}


class NodeMachine:
    """A host whose systemd, as systemd-run(1) describes, refuses the name of a unit that is still loaded."""

    def __init__(self) -> None:
        self.host = FakeHost()
        #: The ActiveState of each loaded unit.
        self.states: dict[str, str] = {}
        self.starts: list[str] = []
        self.findings: list[dict[str, str]] = []
        self.changed_files: list[str] = []
        #: The number of times that `nodeup doctor` ran.
        self.checks = 0
        self.host.answer(["systemctl", "show"], effect=self._show)
        self.host.answer(["systemd-run"], effect=self._start)
        self.host.answer(DOCTOR, effect=self._diagnose)
        self.host.answer([*NODEUP, "verify", "--quick", "--json"], effect=self._verify)

    def _show(self, argv: tuple[str, ...]) -> CommandResult:
        return CommandResult(argv=argv, exit_code=0, stdout=f"{self.states.get(argv[-1], 'inactive')}\n", stderr="")

    def _start(self, argv: tuple[str, ...]) -> None:
        name = argv[1].removeprefix("--unit=")
        assert name not in self.states, f"Unit {name} already exists"
        self.states[name] = "active"
        self.starts.append(name)

    def _diagnose(self, argv: tuple[str, ...]) -> CommandResult:
        self.checks += 1
        return _build_result(argv, "items", self.findings)

    def _verify(self, argv: tuple[str, ...]) -> CommandResult:
        return _build_result(argv, "paths", self.changed_files)


def _build_result(argv: tuple[str, ...], key: str, values: list[str] | list[dict[str, str]]) -> CommandResult:
    exit_code = ExitCode.FINDING if values else ExitCode.OK
    return CommandResult(argv=argv, exit_code=exit_code, stdout=json.dumps({key: values}), stderr="")
