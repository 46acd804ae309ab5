"""`nodeup rotate encryption-key`, which shows the plan of a rotation and performs it after a confirmation."""

from __future__ import annotations

import argparse
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout
from datetime import UTC, datetime
from functools import partial

from agents.cli.confirm import CommandPlan, require_confirmed_cluster, show_plan_or_confirm
from agents.cli.options import add_common_options, get_common_options
from agents.cli.output import print_result
from agents.errors import RefusedError, SpecError, TransientError
from agents.exit_codes import ExitCode
from agents.kube.api import KubeApi
from agents.kube.options import open_cluster_api
from agents.values.durations import parse_human_duration
from nodeup.cluster.rollout.client.record import can_be_replaced
from nodeup.cluster.rollout.objects.store import read_rollout
from nodeup.cluster.rotation.execute import KeyRotator
from nodeup.cluster.rotation.inventory import read_retired_configs
from nodeup.cluster.rotation.kops import Kops
from nodeup.cluster.rotation.observe import ClusterLocation, Distribution, observe_distribution
from nodeup.cluster.rotation.steps import (
    Rotation,
    Step,
    StoredConfig,
    choose_abort,
    choose_rotation,
    list_retiring_keys,
    list_steps,
)
from nodeup.commands import rollout
from nodeup.commands._rotate_status import find_cluster


def rotate_encryption_key(arguments: argparse.Namespace) -> ExitCode:
    """Show the plan, or perform it. The exit code is 0 only once every API server has the result."""
    if arguments.key and arguments.action != "start":
        raise SpecError(f"--key cannot be used with {arguments.action}", code="usage")
    if arguments.soak:
        parse_human_duration(arguments.soak, where="--soak")
    cluster = find_cluster(arguments)
    require_confirmed_cluster(arguments, cluster.name)
    stored = cluster.read_stored_config()
    with open_cluster_api(arguments) as api:
        rotator = KeyRotator(
            cluster=cluster,
            api=api,
            kops=Kops(cluster=cluster.name, state=cluster.state_store),
            is_update_manual=arguments.manual_update,
            accepts_kops_changes=arguments.accept_kops_changes,
            roll_out=partial(_roll_out, arguments, api, cluster),
            report=lambda text: print(f"\n== {text}", file=sys.stderr, flush=True),
        )
        return (_reinstate if arguments.action == "reinstate" else _rotate)(arguments, rotator, stored)


def _rotate(arguments: argparse.Namespace, rotator: KeyRotator, stored: StoredConfig) -> ExitCode:
    distribution = observe_distribution(rotator.api, rotator.cluster, stored)
    if arguments.action == "abort":
        rotation = choose_abort(stored)
    else:
        rotation = choose_rotation(stored, is_applied=distribution.is_applied, key=arguments.key, now=datetime.now(UTC))
    steps = list(_describe_steps(stored, rotation, distribution))
    if (code := _confirm(arguments, rotator, steps)) is not None:
        return code
    rotator.rotate(stored, rotation)
    outcome = "The rotation is undone" if rotation.is_aborted else "The rotation is complete"
    _print_outcome(arguments, rotator, outcome)
    # The operator asked for a new key, but the command only finished an earlier abort.
    return ExitCode.FINDING if rotation.is_aborted and arguments.action != "abort" else ExitCode.OK


def _reinstate(arguments: argparse.Namespace, rotator: KeyRotator, stored: StoredConfig) -> ExitCode:
    if not (retired := read_retired_configs(rotator.cluster)):
        raise RefusedError(f"cluster {rotator.cluster.name} has no retired encryption key", code="nothing-to-rotate")
    config = stored.config.add_readers(retired)
    readers = ", ".join(str(key) for key in config.keys if key not in config.writers)
    if (code := _confirm(arguments, rotator, [f"Let every API server decrypt with {readers}."])) is not None:
        return code
    try:
        rotator.reinstate(stored, config)
    except TransientError as error:
        error.hint = (
            "run this command again; if the API stays down and nodeup rotate lists the keys as trusted, see "
            '"Apply a change while the cluster is down" in docs/incidents.md'
        )
        raise
    _print_outcome(arguments, rotator, "The retired keys decrypt again, until the next rotation")
    return ExitCode.OK


def _describe_steps(stored: StoredConfig, rotation: Rotation, distribution: Distribution) -> Iterator[str]:
    kept = "the previous key" if rotation.is_aborted else "the new key" if rotation != stored.rotation else rotation.new
    steps = list_steps(stored.config, rotation)
    if not distribution.is_applied and not (rotation.is_aborted and Step.PROMOTE in steps):
        yield "Roll out the secret encryptionconfig as it is stored now."
    if Step.ADD in steps:
        yield "Add a new key, which only decrypts."
    if Step.PROMOTE in steps:
        yield f"Make {kept} encrypt."
    if Step.RETIRE in steps:
        resources = ", ".join(name for name, is_encrypted in stored.config.resources.items() if is_encrypted)
        retiring = ", ".join(map(str, list_retiring_keys(stored.config, rotation)))
        yield f"Rewrite all {resources}, and check in a new backup that no value needs {retiring}."
        yield f"Retire {retiring}. The state store keeps a copy for old backups."


def _confirm(arguments: argparse.Namespace, rotator: KeyRotator, steps: Sequence[str]) -> ExitCode | None:
    name = rotator.cluster.name
    update = "stops for you to run kops update cluster" if arguments.manual_update else "runs kops update cluster --yes"
    lines = [
        f"Change the encryption keys of cluster {name}:",
        *(f"  {number}. {step}" for number, step in enumerate(steps, start=1)),
        f"Each change of the keys {update}, and then restarts one API server at a time.",
    ]
    repeated = {"--key": arguments.key, "--soak": arguments.soak}
    switches = {
        "--accept-kops-changes": arguments.accept_kops_changes,
        "--manual-update": arguments.manual_update,
        "--skip-rehearsal": arguments.skip_rehearsal,
    }
    plan = CommandPlan(
        kind="KeyRotationPlan",
        document={"cluster": name, "steps": steps},
        text="\n".join(lines) if steps else f"The encryption keys of cluster {name} need no change.",
        is_empty=not steps,
        confirm_options=(
            *(f"{option} {shlex.quote(value)}" for option, value in repeated.items() if value),
            *(option for option, is_given in switches.items() if is_given),
        ),
    )
    return show_plan_or_confirm(arguments, name, plan)


def _print_outcome(arguments: argparse.Namespace, rotator: KeyRotator, outcome: str) -> None:
    writers = [str(key) for key in rotator.cluster.read_stored_config().config.writers]
    text = f"{outcome}. Every API server encrypts with {', '.join(writers)}."
    document = {"cluster": rotator.cluster.name, "primary": writers}
    print_result(get_common_options(arguments), "KeyRotation", document, text)


def _roll_out(arguments: argparse.Namespace, api: KubeApi, cluster: ClusterLocation, groups: Sequence[str]) -> None:
    """Follow the rollout that an interrupted run left in progress, then update the API servers that still lag."""

    def run(*words: str) -> None:
        parser = argparse.ArgumentParser()
        add_common_options(parser)
        rollout.configure(parser)
        parsed = parser.parse_args([f"--name={cluster.name}", f"--state={cluster.state_store}", *words])
        # The same connection, even if the operator has switched kubectl's context in the meantime.
        for name in ("kubeconfig", "context", "cluster_api", "cluster_login"):
            setattr(parsed, name, getattr(arguments, name))
        # Standard output has only the rotation's own result. The caller checks the nodes, whatever the exit code is.
        with redirect_stdout(sys.stderr):
            rollout.run(parsed)

    if (previous := read_rollout(api)) is not None and not can_be_replaced(previous.rollout):
        run("status", "--watch")
    run(
        *("--yes", f"--cluster={cluster.name}", f"--instance-group={','.join(groups)}"),
        *([f"--soak={arguments.soak}"] if arguments.soak else []),
        *(["--skip-rehearsal"] if arguments.skip_rehearsal else []),
    )
