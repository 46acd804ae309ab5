"""An operator who reads `status`, and does only what it prints."""

from __future__ import annotations

import re
import shlex
import time

from tests.incidents.advice import (
    Advice,
    find_advice,
    find_old_command,
    find_quota,
    find_shell_command,
    list_problems,
    list_repairs,
    names_cause,
)
from tests.incidents.cluster import ROOT_PASSWORD, Cluster
from tests.incidents.faults import grow_volume
from tests.incidents.machine import CLUSTER
from tests.incidents.staging import Incident
from tests.incidents.verdict import MAX_COMMANDS, SERVE_SECONDS, are_metrics_calm, require

#: How long the operator tries a printed repair before concluding that it is impossible.
_REPAIR_SECONDS = 20
#: In 0.7.0, a recovery is only for volumes that do not come back, so the operator waits first.
_OLD_HINT_SECONDS = 30
_REFUSED = 4


class Operator:
    def __init__(self, cluster: Cluster, incident: Incident, *, old_hints: bool) -> None:
        self.commands: list[str] = []
        self.repaired: list[str] = []
        #: For each successful command that stated a loss, the last revision that it had to keep.
        self.stated_losses: list[int] = []
        self.missed_by_doctor: set[str] = set()
        self._cluster = cluster
        self._incident = incident
        self._old_hints = old_hints
        self._started = time.monotonic()
        self._repaired_at = 0.0
        self._shell_commands: set[tuple[str, str]] = set()
        self._compared: set[frozenset[str]] = set()

    @property
    def seconds(self) -> float:
        """The time since the faults."""
        return time.monotonic() - self._started

    def act(self) -> bool:
        """Read `status` once and follow it. Return whether there was anything to do."""
        status, text = self._run("status")
        self._compare_with_doctor(_list_alarms(status, text))
        advice = find_advice(text) or self._find_old_advice(text)
        if advice and self._incident.case.only_disconnects:
            require(" resume" in advice.command, f"members are only disconnected, but advised: {advice.command}")
        if self._repair(text) or self._run_shell_command(text) or self._raise_quota(text):
            return True
        if not advice or (list_repairs(text) and self.seconds < self._repaired_at + _REPAIR_SECONDS):
            return False
        while advice:
            advice = self._obey(advice)
        return True

    def list_calm_views(self) -> list[str]:
        """Return the views that show no problem."""
        calm = [command for command in ("status", "doctor", "check") if self._run(command)[0] == 0]
        scrapes = [machine.read_metrics() for machine in self._cluster.running]
        return [*calm, "the metrics"] if are_metrics_calm(scrapes) else calm

    def check_trash(self) -> None:
        if self.commands:
            return
        for machine, data in self._incident.intact.items():
            is_kept = (data / "member").exists() and self._incident.trashed.issuperset(machine.list_trash())
            require(is_kept, f"the intact data of {machine.name} was discarded before any command")

    def _compare_with_doctor(self, alarms: frozenset[str]) -> None:
        if not alarms or alarms in self._compared:
            return
        status, text = self._run("doctor")
        if status == 0:
            # The problem may have ended between the two commands.
            lasting = alarms & _list_alarms(*self._run("status"))
            self.missed_by_doctor |= {alarm for alarm in lasting if alarm not in text}
        self._compared.add(alarms)

    def _repair(self, text: str) -> bool:
        running = self._cluster.running
        urls = [machine.peer_url for machine in running]
        for fault, machines in self._incident.victims.items():
            if fault.undo and fault.name not in self.repaired and names_cause(text, fault.named_by, urls):
                print(f"[{self.seconds:.0f} s] undoing {fault.name}")
                for machine in (machine for machine in machines if machine in running):
                    fault.undo(self._cluster, machine)
                self.repaired.append(fault.name)
                self._repaired_at = self.seconds
                return True
        return False

    def _run_shell_command(self, text: str) -> bool:
        advised = find_shell_command(text)
        if advised is None:
            return False
        name, line = advised
        if "--user root" in line and not all(fault.knows_password for fault in self._incident.victims):
            return False
        if advised in self._shell_commands:
            return True
        self._shell_commands.add(advised)
        self._count_command(line)
        self.commands.append(line.split()[0].rpartition("/")[2])
        # The client's files stand in for the API server's.
        for file, own in {"etcd-ca.crt": "cafile", "etcd-client.crt": "certfile", "etcd-client.key": "keyfile"}.items():
            line = line.replace(f"/srv/kubernetes/kube-apiserver/{file}", str(self._cluster.directory / own))
        machine = next(machine for machine in self._cluster.running if machine.name == name)
        status, output = machine.shell(f"ETCDCTL_PASSWORD={ROOT_PASSWORD} {line}")
        print(f"[{self.seconds:.0f} s] {name}$ {line}\n{output}(exit {status})\n")
        require(status == 0, f"failed: {line}")
        return True

    def _raise_quota(self, text: str) -> bool:
        quota = find_quota(text)
        if not quota or "raise the quota" in self.commands:
            return False
        self.commands.append("raise the quota")
        for machine in self._cluster.running:
            machine.configure(f"file://{self._cluster.store}", ETCD_QUOTA_BACKEND_BYTES=quota)
            machine.restart_manager()
        return True

    def _count_command(self, command: str) -> None:
        limit = self._incident.case.exact_commands or MAX_COMMANDS
        require(len(self.commands) < limit, f"command number {limit + 1} is needed: {command}")

    def _obey(self, advice: Advice) -> Advice | None:
        """Run a command. If it fails, return the advice in its output."""
        self.check_trash()
        self._count_command(advice.command)
        words = shlex.split(advice.command)[1:]
        confirmation = () if words[0] == "resume" else ("--yes", "--cluster", CLUSTER)
        status, text = self._run(*words, *confirmation)
        if self._old_hints and status == _REFUSED and (more := re.search(r"(?m)^hint: .*add: (.*)", text)):
            status, text = self._run(*words, *shlex.split(more[1]), *confirmation)
        self.commands.append(f"{words[0]} (exit {status})" if status else words[0])
        require(status >= 0, f"did not finish: {advice.command}")
        if status and "grow the volume" in text:
            for machine in self._cluster.running:
                grow_volume(machine)
        if status:
            return find_advice(text) or self._find_old_advice(text)
        if advice.loses_after is not None:
            self.stated_losses.append(advice.loses_after)
        return None

    def _find_old_advice(self, text: str) -> Advice | None:
        if not self._old_hints or self.seconds < _OLD_HINT_SECONDS:
            return None
        command = find_old_command(text)
        if not command and "etcd-manager recover-from-member" in text:
            command = find_old_command(self._run("recover-from-member")[1])
        # The runbook of 0.7.0 states that a recovery may lose the writes after the last delta.
        return Advice(command=command, loses_after=self._incident.stored_revision) if command else None

    def _run(self, *words: str) -> tuple[int, str]:
        machine = self._cluster.running[0]
        print(f"[{self.seconds:.0f} s, {time.strftime('%T')}] {machine.name}$ etcd-manager {shlex.join(words)}")
        status, text = machine.command(*words, timeout_seconds=SERVE_SECONDS)
        print(f"{text}(exit {status})\n")
        require("Traceback (most recent call last)" not in text, f"{words[0]} crashed")
        return status, text


def _list_alarms(status: int, text: str) -> frozenset[str]:
    codes = [problem.partition(":")[0] for problem in list_problems(text)]
    return frozenset([*codes, f"exit code {status}"] if status else codes)
