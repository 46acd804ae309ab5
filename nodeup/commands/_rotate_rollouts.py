"""Run `nodeup rollout` on behalf of `nodeup rotate`."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass

from agents.cli.options import add_common_options
from agents.clock import SystemClock
from agents.errors import AgentError, BusyError
from agents.kube.api import KubeApi
from nodeup.cluster.rollout.client.record import can_be_replaced
from nodeup.cluster.rollout.objects.record import Rollout, RolloutPhase
from nodeup.cluster.rollout.objects.store import read_rollout
from nodeup.cluster.rotation.observe import ClusterLocation
from nodeup.cluster.rotation.retry import retry_transient
from nodeup.commands import rollout

#: One heartbeat of a kubelet. A wrong key fails at once, and the rotation checks every node again afterwards.
_DEFAULT_SOAK = "10s"


@dataclass(frozen=True, slots=True)
class RolloutCommand:
    """Implements `nodeup.cluster.rotation.execute.Rollouts`."""

    arguments: argparse.Namespace
    api: KubeApi
    cluster: ClusterLocation

    def run(self, groups: Sequence[str], *, is_urgent: bool) -> None:
        """Approve a rollout that changes only keys, and follow it to its end."""
        words = ["--yes", f"--cluster={self.cluster.name}", f"--instance-group={','.join(groups)}"]
        words += [f"--soak={self.arguments.soak or _DEFAULT_SOAK}"]
        words += ["--skip-rehearsal"] if self.arguments.skip_rehearsal or is_urgent else []
        before = self._read()
        try:
            self._run_command(*words)
        except AgentError as error:
            if error.code == "rollout-stopped":
                error.hint = "fix the cause and run this command again, or undo the rotation with the action abort"
            raise
        if (after := self._read()) and after != before:
            _require_not_interrupted(after)

    def wait(self, *, abort: bool = False) -> None:
        """Follow or abort the rollout that an interrupted command left in progress."""
        if (last := self._read()) and not can_be_replaced(last):
            self._run_command(*(["abort"] if abort else ["status", "--watch"]))
            if not abort and (last := self._read()):
                _require_not_interrupted(last)

    def require_not_stopped(self) -> None:
        """Raise AgentError if the last rollout left the cluster unhealthy."""
        if (last := self._read()) and last.phase is RolloutPhase.STOPPED:
            raise AgentError(
                f"every node has the stored keys, but rollout {last.id} has stopped",
                code="rollout-stopped",
                hint="check nodeup rollout status, resume or abort that rollout, and run this command again",
            )

    def _read(self) -> Rollout | None:
        stored = retry_transient(SystemClock(), lambda: read_rollout(self.api))
        return stored.rollout if stored else None

    def _run_command(self, *words: str) -> None:
        parser = argparse.ArgumentParser()
        add_common_options(parser)
        rollout.configure(parser)
        parser.set_defaults(rotated_keys=self.arguments.keys)
        parsed = parser.parse_args([f"--name={self.cluster.name}", f"--state={self.cluster.state_store}", *words])
        # The same connection, even if the operator has switched kubectl's context in the meantime.
        for name in ("kubeconfig", "context", "cluster_api", "cluster_login"):
            setattr(parsed, name, getattr(self.arguments, name))
        # Standard output has only the rotation's own result. The caller checks the nodes, whatever the exit code is.
        with redirect_stdout(sys.stderr):
            retry_transient(SystemClock(), lambda: rollout.run(parsed))


def _require_not_interrupted(last: Rollout) -> None:
    if last.phase not in {RolloutPhase.COMPLETE, RolloutPhase.STOPPED}:
        raise BusyError(
            f"the rotation does not continue, because rollout {last.id} is {last.phase.value.lower()}",
            code="rollout-in-progress",
            hint="check nodeup rollout status, and run this command again",
        )
