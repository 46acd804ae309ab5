"""Rehearse a configuration on a control-plane node, without changing the node or the cluster.

    etcd-manager backup-now ─────────────────────────────┐
    plan ──▶ changed files ──▶ binaries of the new images ┴──▶ etcd-manager rehearse

etcd-manager does the isolated part (`etcdmanager.object_history.apiserver.rehearsal`).
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from agents.errors import AgentError, SpecError
from agents.exit_codes import ExitCode
from agents.host.child import build_parent_death_prefix
from agents.host.local import LocalHost
from agents.host.os_errors import translate_os_errors
from agents.kube.options import NODE_ADMIN_KUBECONFIG
from nodeup.bootstrap.messages import NodeConfig
from nodeup.cluster.etcd_manager_cli import INSTALLED_COMMAND, run_on_node
from nodeup.cluster.rollout.objects.record import format_backup_label
from nodeup.cluster.rollout.objects.task import DataFindings, Task
from nodeup.cluster.rollout.rehearsal._internal.binaries import fetch_binary
from nodeup.cluster.rollout.rehearsal._internal.components import API_SERVER, find_components
from nodeup.cluster.rollout.rehearsal._internal.files import stage_changed_files
from nodeup.paths import STATE_DIRECTORY
from nodeup.session.load_and_plan import open_session
from nodeup.session.model import NodeSession
from nodeup.session.options import SessionOptions, open_host

#: The directory for the new files, which include keys, and for the copy of the backup.
WORK_DIRECTORY = f"{STATE_DIRECTORY}/rehearsal"
#: The retention period of the backup, which is the operator's restore point.
_KEEP_BACKUP = "7d"
#: etcd-manager has shorter timeouts for each step that makes no progress.
_COMMAND_TIMEOUT = timedelta(hours=1)
_SKIP_HINT = "to roll out without a rehearsal, pass --skip-rehearsal"


@dataclass(frozen=True, slots=True)
class RehearsalOutcome:
    """The result of a rehearsal, as lines for the operator."""

    #: Reasons to stop the rollout. Empty if the rehearsal passed.
    problems: tuple[str, ...]
    #: The name of the backup, and what was and was not checked.
    report: tuple[str, ...]
    #: None unless the rehearsal of a downgrade has run.
    findings: DataFindings | None = None


def rehearse(
    options: SessionOptions,
    task: Task,
    config: NodeConfig,
    report: Callable[[str], None],
    *,
    etcd_manager: Sequence[str] = INSTALLED_COMMAND,
) -> RehearsalOutcome:
    """Take a backup, and start the control plane of `config` on a copy of it. `report` receives the current step.

    A rehearsal that cannot run has the reason as its problem.
    """
    lines: list[str] = []
    is_downgrade = task.accepted_losses is not None
    try:
        with _create_work_directory(options) as work_dir, ThreadPoolExecutor(1) as pool:
            report("taking a backup")
            pin = (f"--label={format_backup_label(task.rollout)}", f"--keep={_KEEP_BACKUP}") if task.rollout else ()
            backup = pool.submit(_run_etcd_manager, etcd_manager, "backup-now", *pin)
            try:
                session = open_session(replace(options, candidate=config))
            except SpecError as error:
                return RehearsalOutcome((_describe("the configuration is invalid", str(error), error.hint),), ())
            arguments = _prepare_arguments(session, work_dir, even_if_unchanged=is_downgrade)
            name = backup.result()["name"]
            lines.append(f"took backup {name}" + (f", which is kept for {_KEEP_BACKUP}" if pin else ""))
            if not arguments:
                return RehearsalOutcome((), (*lines, "no control plane component changes, so none was started"))
            report(f"starting the new {API_SERVER} on a copy of backup {name}")
            result = _run_etcd_manager(etcd_manager, "rehearse", name, *arguments)
    except AgentError as error:
        # The hint for a full disk names an option of etcd-manager.
        hints = ("" if "--scratch" in error.hint else error.hint, "" if is_downgrade else _SKIP_HINT)
        return RehearsalOutcome((_describe("cannot rehearse", str(error), *hints),), tuple(lines))
    lines += [*result["passed"], *(f"warning: {line}" for line in result["warnings"])]
    lines += [f"not checked: {line}" for line in result["notChecked"]]
    if not is_downgrade:
        return RehearsalOutcome(tuple(result["problems"]), tuple(lines))
    findings = DataFindings(
        unreadable=tuple(result["unreadable"]), losses=result["losses"], removed_types=tuple(result["removedTypes"])
    )
    return RehearsalOutcome(tuple(result["problems"] or _find_downgrade_problems(task, result)), tuple(lines), findings)


def _find_downgrade_problems(task: Task, result: dict[str, Any]) -> Iterator[str]:
    """Yield the losses that the operator has not seen in the plan. A plan's own rehearsal only collects them."""
    if not result["isCompared"]:
        yield f"cannot compare the older {API_SERVER} with the live one; not checked: {'; '.join(result['notChecked'])}"
    for name, objects in result["losses"].items():
        if task.rollout and name not in (task.accepted_losses or ()):
            yield f"written since the plan, and unknown to the older {API_SERVER}: {name} ({objects})"


def _prepare_arguments(session: NodeSession, work_dir: Path, *, even_if_unchanged: bool = False) -> list[str]:
    """Write the new files and binaries. Return the options for `etcd-manager rehearse`, or none if nothing changes."""
    root = work_dir / "root"
    components = find_components(session.planned)
    changed = stage_changed_files(session, components, root)
    if not (changed or even_if_unchanged):
        return []
    kubeconfig = session.host.local_path(NODE_ADMIN_KUBECONFIG)
    arguments = [f"--root={root}", f"--scratch={work_dir}", f"--kubeconfig={kubeconfig}"]
    for component in components:
        # The other components need an API server to start.
        if component.program == API_SERVER or any(map(component.depends_on, changed)):
            staged = f"{root}{component.manifest}"
            current = session.host.local_path(component.manifest)
            arguments.append(f"--manifest={staged if component.manifest in changed else current}")
            if binary := fetch_binary(session, component, work_dir / "bin"):
                arguments.append(f"--{component.program}={binary}")
    return arguments


@contextmanager
def _create_work_directory(options: SessionOptions) -> Iterator[Path]:
    """Yield an empty private directory, after deleting what a killed rehearsal left in it."""
    directory = Path(open_host(options).local_path(WORK_DIRECTORY))
    shutil.rmtree(directory, ignore_errors=True)
    try:
        with translate_os_errors("write", str(directory)):
            directory.mkdir(mode=0o700, parents=True)
            yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _run_etcd_manager(program: Sequence[str], subcommand: str, *arguments: str) -> dict[str, Any]:
    """Run a subcommand for the main etcd cluster, and return its JSON document. Raise AgentError if it fails."""
    program = (*build_parent_death_prefix(), *program)
    output = run_on_node(LocalHost(), subcommand, *arguments, "--quiet", timeout=_COMMAND_TIMEOUT, program=program)
    if output.exit_code in {ExitCode.OK, ExitCode.FINDING} and output.result:
        return output.result
    raise output.build_error()


def _describe(what: str, cause: str, *hints: str) -> str:
    return "; ".join(filter(None, (f"{what}: {cause}", *hints)))
