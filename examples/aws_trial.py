#!/usr/bin/env python3
"""Try these agents in your AWS account: create a small kops cluster, test it, write a report and delete everything.

This costs money. The trial shows what it will create, and asks first. It needs kops, kubectl and AWS credentials, and
uses its own buckets and kubeconfig. It cleans up after a failure, Ctrl-C, SIGTERM and SIGHUP. After a kill, use
--clean-up. The exit code is 0 only if every step passed and nothing is left.

This script has been tested only against the mock region in tests/aws, not on AWS or Ubuntu.
"""

from __future__ import annotations

import argparse
import logging
import os
import re
import secrets
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import FrameType

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))  # Allows running from a checkout without installing.

import boto3
from botocore.exceptions import BotoCoreError, ClientError

from agents.cli.confirm import prompt_for_confirmation
from agents.clock import SystemClock
from agents.codec.documents import as_mapping, load_yaml
from agents.errors import AgentError, RefusedError, SpecError
from agents.exit_codes import ExitCode
from agents.host.command import run_command
from agents.project_version import get_project_version
from examples.aws_trial_kit.buckets import Buckets
from examples.aws_trial_kit.clean_up import clean_up
from examples.aws_trial_kit.diagnostics import collect_diagnostics
from examples.aws_trial_kit.inventory import Inventory
from examples.aws_trial_kit.life_cycle import NODEUP_HASH, LifeCycle, Settings
from examples.aws_trial_kit.programs import Programs
from examples.aws_trial_kit.report import Report, describe_error
from examples.aws_trial_kit.trial import PREFIX, RANDOM_BYTES, Trial

log = logging.getLogger("examples.aws_trial")

#: The flags of `kops create cluster` that a user can set. Others could make kops change existing resources.
_KOPS_FLAGS = (
    "image", "networking", "kubernetes-version", "channel", "control-plane-size", "node-size", "network-cidr",
    "admin-access",
)  # fmt: skip
_PLAN = """\
This trial creates the cluster {trial.cluster} in the account {trial.account}, zone {settings.zone}:
  - two EC2 instances ({flags}), their root volumes and two etcd volumes
  - a Network Load Balancer for the Kubernetes API, a VPC and public IP addresses
  - autoscaling groups, IAM roles, an SQS queue and EventBridge rules
  - the private bucket {trial.state_bucket}
  - the {access} bucket {trial.release_bucket}, with the release in {settings.release}
AWS charges for these until the trial deletes them. If the trial is killed, run:
  {clean_up}"""


def main() -> int:
    """Run a trial or clean up after one, and return the exit code."""
    arguments = _parse_arguments()
    # Unlike print, logging does not raise an error after the terminal has closed.
    logging.basicConfig(format="%(message)s", stream=sys.stdout)
    logging.getLogger("examples").setLevel(logging.INFO)
    try:
        return _clean_up_earlier_trial(arguments) if arguments.clean_up else _start_trial(arguments)
    except (AgentError, BotoCoreError, ClientError, OSError) as error:
        print(f"error: {describe_error(error)}", file=sys.stderr)
        return ExitCode.ERROR
    except KeyboardInterrupt:
        return ExitCode.INTERRUPTED


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("--release", type=Path, metavar="DIR", help="try the output of `make release`")
    action.add_argument("--clean-up", metavar="ID", help="only delete what is left of the trial with this ID")
    parser.add_argument("--yes", action="store_true", help="skip the confirmation prompt")
    parser.add_argument("--region", default=os.environ.get("AWS_REGION"), help="default: AWS_REGION, or the profile's")
    parser.add_argument("--zone", help="default: the region's first availability zone")
    parser.add_argument(
        "--private-release",
        action="store_true",
        help="keep the release bucket private; needs an image with a recent curl, such as Ubuntu 24.04",
    )
    parser.add_argument(
        "--out", type=Path, default=Path("build"), metavar="DIR", help="write the report to DIR/NAME (default: build)"
    )
    cluster = parser.add_argument_group("changes to kops' default cluster")
    cluster.add_argument("--spec", type=Path, metavar="FILE", help="replace fields of the cluster spec with this YAML")
    for flag in _KOPS_FLAGS:
        cluster.add_argument(f"--{flag}", dest=flag, metavar="VALUE", help="as in `kops create cluster`")
    return parser.parse_args()


def _start_trial(arguments: argparse.Namespace) -> ExitCode:
    session = boto3.Session(region_name=arguments.region)
    if not session.region_name:
        raise SpecError("no region is configured", hint="set AWS_REGION, or use --region")
    settings = _read_settings(arguments, session)
    trial = Trial(
        account=_get_account(session), region=session.region_name, name=PREFIX + secrets.token_hex(RANDOM_BYTES)
    )
    # This also proves, before anything is created, that the credentials can check for leftovers.
    if existing := [*Inventory(session, trial).list_resources(), *Buckets(session, trial).list_existing()]:
        raise RefusedError(f"the name {trial.name} is already used by {existing[0]}", hint="run the trial again")
    plan = _PLAN.format(
        trial=trial,
        settings=settings,
        flags=" ".join(settings.kops_flags) or "kops' default type and image",
        access="private" if settings.private_release else "PUBLICLY READABLE",
        clean_up=_format_clean_up_command(trial),
    )
    _confirm(plan, is_confirmed=arguments.yes)

    def run_steps(programs: Programs, report: Report) -> None:
        report.facts |= {
            "agents": f"{get_project_version()}, nodeup {(settings.release / NODEUP_HASH).read_text().strip()}",
            "kops": settings.kops_version,
        }
        steps = LifeCycle(trial, settings, session, programs, report).list_steps()
        for title, step in steps.items():
            if not report.run_step(title, step):
                break
        if skipped := list(steps)[len(report.steps) :]:
            report.facts["skipped steps"] = ", ".join(skipped)
        if Buckets(session, trial).has_cluster():
            collect_diagnostics(Inventory(session, trial), session, programs, report)

    return _run_then_clean_up(trial, session, arguments.out / trial.name, run_steps)


def _clean_up_earlier_trial(arguments: argparse.Namespace) -> ExitCode:
    trial = Trial.parse(arguments.clean_up)
    session = boto3.Session(region_name=trial.region)
    if (account := _get_account(session)) != trial.account:
        raise RefusedError(f"the trial ran in the account {trial.account}, but the credentials are for {account}")
    found = [*Inventory(session, trial).list_resources(), *Buckets(session, trial).list_existing()]
    _confirm("\n  - ".join([f"Deleting {len(found)} resources of {trial.id}", *found]), is_confirmed=arguments.yes)
    return _run_then_clean_up(trial, session, arguments.out / f"{trial.name}-clean-up", lambda _programs, _report: None)


def _read_settings(arguments: argparse.Namespace, session: boto3.Session) -> Settings:
    for program in ("kops", "kubectl"):
        if not shutil.which(program):
            raise SpecError(f"{program} is not in PATH")
    if not (arguments.release / NODEUP_HASH).is_file():
        raise SpecError(f"{arguments.release} is not a release", hint=f"run `make release RELEASE={arguments.release}`")
    output = run_command(("kops", "version", "--short"), timeout=timedelta(minutes=1), environment=os.environ)
    version = re.fullmatch(r"1\.\d+\.\S+", output.stdout.strip())
    if version is None:
        raise SpecError(f"cannot read the version of kops: {output.stdout}{output.stderr}")
    where = str(arguments.spec)
    fields = as_mapping(load_yaml(arguments.spec.read_bytes(), where=where), where=where) if arguments.spec else {}
    return Settings(
        zone=arguments.zone or _find_first_zone(session),
        release=arguments.release,
        private_release=arguments.private_release,
        kops_version=version[0],
        kops_flags=tuple(f"--{flag}={value}" for flag in _KOPS_FLAGS if (value := getattr(arguments, flag))),
        spec_fields=fields,
    )


def _find_first_zone(session: boto3.Session) -> str:
    zones = session.client("ec2").describe_availability_zones()["AvailabilityZones"]
    return str(min(zone["ZoneName"] for zone in zones if zone["ZoneType"] == "availability-zone"))


def _get_account(session: boto3.Session) -> str:
    return str(session.client("sts").get_caller_identity()["Account"])


def _confirm(plan: str, *, is_confirmed: bool) -> None:
    log.info("%s\n", plan)
    if not is_confirmed:
        prompt_for_confirmation()


def _format_clean_up_command(trial: Trial) -> str:
    return shlex.join((sys.executable, __file__, "--clean-up", trial.id))


def _run_then_clean_up(
    trial: Trial, session: boto3.Session, directory: Path, run_steps: Callable[[Programs, Report], None]
) -> ExitCode:
    """Run the steps, then clean up however they ended, and write the report."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    report = Report(directory.resolve())
    report.facts |= {"ID": trial.id, "started": f"{datetime.now(UTC):%F %T} UTC"}
    report.append("commands.log", f"To clean up: {_format_clean_up_command(trial)}\n")
    is_interrupted = False
    # The admin kubeconfig is kept out of the report.
    with tempfile.TemporaryDirectory(prefix=f"{trial.name}-") as scratch:
        programs = Programs(trial.build_environment(os.environ, Path(scratch)), report)
        try:
            try:
                _handle_signals(_interrupt)
                run_steps(programs, report)
            finally:
                _handle_signals(_keep_cleaning_up)
        except KeyboardInterrupt:
            is_interrupted = True
        finally:
            if not clean_up(trial, session, programs, report, SystemClock()):
                log.error("RESOURCES MAY BE LEFT, AND MAY COST MONEY. Run: %s", _format_clean_up_command(trial))
            log.info("The report is in %s", report.write())
    if is_interrupted:
        return ExitCode.INTERRUPTED
    return ExitCode.ERROR if report.has_failures else ExitCode.OK


def _handle_signals(handler: Callable[[int, FrameType | None], None]) -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # nohup must keep working.
            signal.signal(number, handler)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    _handle_signals(_keep_cleaning_up)
    raise KeyboardInterrupt


def _keep_cleaning_up(number: int, _frame: FrameType | None) -> None:
    log.warning("ignoring %s until everything is deleted", signal.Signals(number).name)


if __name__ == "__main__":
    sys.exit(main())
