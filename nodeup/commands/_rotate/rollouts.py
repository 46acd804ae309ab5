"""Start and follow the rollouts of `nodeup rotate`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass, replace
from functools import partial

from agents.cli.options import CommonOptions
from agents.clock import SystemClock
from agents.errors import AgentError, BusyError
from agents.exit_codes import ExitCode
from agents.kube.api import KubeApi
from nodeup.cluster.rollout.client._start.request import RolloutRequest
from nodeup.cluster.rollout.client.record import can_be_replaced
from nodeup.cluster.rollout.objects.record import Rollout, RolloutPhase
from nodeup.cluster.rollout.objects.store import read_rollout
from nodeup.cluster.rotation.observe import ClusterLocation
from nodeup.cluster.rotation.retry import retry_transient
from nodeup.cluster.rotation.scope import restrict_to_keys
from nodeup.commands._internal.cluster_options import ClusterSelection, Confirmation, get_default_output
from nodeup.commands._rollout.control import show_or_control
from nodeup.commands._rollout.request import ControlRequest
from nodeup.commands._rollout.start import StartRequest, roll_out
from nodeup.commands._rotate.request import RotateRequest

#: One heartbeat of a kubelet. A wrong key fails at once, and the rotation checks every node again afterwards.
_DEFAULT_SOAK = "10s"


@dataclass(frozen=True, slots=True)
class RotationRollouts:
    """Implements `nodeup.cluster.rotation.execute.Rollouts`."""

    request: RotateRequest
    api: KubeApi
    cluster: ClusterLocation

    def run(self, groups: Sequence[str], *, is_urgent: bool) -> None:
        """Approve a rollout that changes only keys, and follow it to its end."""
        rollout = RolloutRequest(
            instance_groups=tuple(groups),
            soak=self.request.soak or _DEFAULT_SOAK,
            skip_rehearsal=self.request.skip_rehearsal or is_urgent,
            restrict_to_keys=partial(restrict_to_keys, selector=self.request.keys),
        )
        before = self._read()
        try:
            _run_on_stderr(partial(self._start, rollout))
        except AgentError as error:
            if error.code == "rollout-stopped":
                error.hint = "fix the cause and run this command again, or undo the rotation with the action abort"
            raise
        if (after := self._read()) and after != before:
            _require_not_interrupted(after)

    def wait(self, *, abort: bool = False) -> None:
        """Follow or abort the rollout that an interrupted command left in progress."""
        if (last := self._read()) and not can_be_replaced(last):
            _run_on_stderr(self._abort if abort else self._watch)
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

    def _start(self, rollout: RolloutRequest, output: CommonOptions) -> ExitCode:
        approval = Confirmation(yes=True, cluster=self.cluster.name, output=output)
        return roll_out(StartRequest(selection=self._select_cluster(), options=rollout, confirmation=approval))

    def _watch(self, output: CommonOptions) -> ExitCode:
        request = ControlRequest(action="status", cluster=self._select_cluster(), output=output, watch=True)
        return show_or_control(request)

    def _abort(self, output: CommonOptions) -> ExitCode:
        return show_or_control(ControlRequest(action="abort", cluster=self._select_cluster(), output=output))

    def _select_cluster(self) -> ClusterSelection:
        """Return the rotation's own connection, with the name and the state store that the rotation has found."""
        return replace(self.request.cluster, name=self.cluster.name, confirmed_name="", state=self.cluster.state_store)


def _run_on_stderr(command: Callable[[CommonOptions], ExitCode]) -> None:
    """Run a rollout command, and retry it after a transient error.

    Standard output has only the rotation's own result. The caller checks the nodes, whatever the exit code is.
    """
    with redirect_stdout(sys.stderr):
        retry_transient(SystemClock(), lambda: command(get_default_output()))


def _require_not_interrupted(last: Rollout) -> None:
    if last.phase not in {RolloutPhase.COMPLETE, RolloutPhase.STOPPED}:
        raise BusyError(
            f"the rotation does not continue, because rollout {last.id} is {last.phase.value.lower()}",
            code="rollout-in-progress",
            hint="check nodeup rollout status, and run this command again",
        )
