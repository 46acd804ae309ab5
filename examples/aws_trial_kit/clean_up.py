"""Delete everything that a trial created, and check that nothing is left. Safe to repeat."""

from __future__ import annotations

from collections.abc import Callable

import boto3

from agents.clock import Clock
from agents.errors import AgentError
from examples.aws_trial_kit.buckets import Buckets
from examples.aws_trial_kit.inventory import Inventory
from examples.aws_trial_kit.programs import Programs, retry_until_passes
from examples.aws_trial_kit.report import Report
from examples.aws_trial_kit.trial import Trial


def clean_up(trial: Trial, session: boto3.Session, programs: Programs, report: Report, clock: Clock) -> bool:
    """Return True if nothing is left.

    The state bucket stays while the cluster has resources, because another `kops delete cluster` needs it.
    """
    buckets = Buckets(session, trial)
    inventory = Inventory(session, trial)

    def delete_cluster() -> None:
        if buckets.has_cluster():
            programs.run("kops", "delete", "cluster", f"--name={trial.cluster}", "--yes", minutes=30)

    def wait_until_empty(list_resources: Callable[[], list[str]]) -> None:
        # AWS can list a resource for a short time after its deletion.
        retry_until_passes(lambda: _require_empty(list_resources()), clock, minutes=3)

    def delete_state_bucket() -> None:
        wait_until_empty(inventory.list_resources)
        buckets.delete(trial.state_bucket)

    def check_account() -> None:
        wait_until_empty(lambda: [*inventory.list_resources(), *(f"bucket {name}" for name in buckets.list_existing())])

    report.run_step("delete the cluster", delete_cluster)
    report.run_step("delete the release bucket", lambda: buckets.delete(trial.release_bucket))
    report.run_step("delete the state bucket", delete_state_bucket)
    return report.run_step("check that nothing is left", check_account)


def _require_empty(resources: list[str]) -> None:
    if resources:
        raise AgentError(
            f"these resources still exist: {', '.join(resources)}",
            hint="run --clean-up again; if that fails too, delete them in the AWS console first",
        )
