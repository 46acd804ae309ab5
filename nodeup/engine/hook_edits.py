"""Let hooks make their edits again after a run has overwritten the files.

Upstream rewrites every file and then starts every hook that is not active. nodeup does so if it overwrites a file that
may have been edited. Hooks therefore always start from the planned files, and an edit that appends is made only once.

    rewrite the files ──► start the hooks ──► wait for them ──► restart a service if its files now differ
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from itertools import product

from agents.errors import AgentError, none_on_error
from agents.host.protocol import FileKind, Host
from nodeup.engine.edits import EditOrigin, Overwrite
from nodeup.engine.graph import Step, StepDependency, StepGraph
from nodeup.resources.content import LiteralContent
from nodeup.resources.file import MAX_DIFF_BYTES, File
from nodeup.resources.protocol import RunContext
from nodeup.resources.systemctl import START_DEADLINE
from nodeup.resources.unit import Unit, has_job, is_starting

#: The services that start after the hooks, unless a hook depends on them.
NODE_SERVICES = frozenset({"containerd.service", "kubelet.service"})
#: Time for a hook to repeat its edit if the hook does not order itself before the service. Such a hook may never end.
_UNORDERED_HOOK_TIMEOUT = timedelta(minutes=1)
_ABSOLUTE_PATH = re.compile(r"/[\w./+@-]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class _ObservedHook:
    unit: Unit
    properties: Mapping[str, str]
    #: The unit file, followed by the scripts that it starts.
    text: str
    #: False if the run is about to start the hook for the first time.
    is_installed: bool


def list_hooks(steps: Iterable[Step]) -> tuple[Unit, ...]:
    """Return the service hooks that nodeup starts."""
    return tuple(
        step
        for step in steps
        if isinstance(step, Unit) and step.is_hook and step.running and step.full_name.endswith(".service")
    )


def assign_hooks(
    overwrites: Sequence[Overwrite], steps: Iterable[Step], host: Host, context: RunContext
) -> tuple[Overwrite, ...]:
    """Return the overwrites, each with the hooks that must run again because of it."""
    hooks = [_observe_hook(hook, host, context) for hook in list_hooks(steps)] if overwrites else []
    return tuple(
        replace(one, hooks=tuple(hook.unit.full_name for hook in hooks if _must_run_again(hook, one)))
        for one in overwrites
    )


def request_hook_runs(overwrites: Iterable[Overwrite], context: RunContext) -> None:
    """Record that the hooks must run again. Call this before any file is written, so that a crash loses no edit."""
    for name in {name for one in overwrites for name in one.hooks}:
        context.begin(Unit(name=name).rerun_journal_key, "a hook that must run again because files were rewritten")


def write_files_before_hooks(graph: StepGraph, context: RunContext) -> StepGraph:
    """Return a graph in which the hooks also wait for the configuration and unit files of kubelet and containerd.

    The unit files become steps of their own, because the services themselves start after the hooks.
    """
    if not (hooks := list_hooks(graph.steps)):
        return graph
    services = {
        step.id: File(path=step.path(context), content=LiteralContent(step.definition.encode()))
        for step in graph.steps
        if isinstance(step, Unit) and step.full_name in NODE_SERVICES and step.definition is not None
    }
    # These files may wait only for what every hook waits for. Certificates, for example, may depend on a hook.
    shared = set.intersection(*({needed.on for needed in graph.dependencies[hook.id]} for hook in hooks))
    shared -= {step.id for step in graph.steps if isinstance(step, Unit)}
    dependencies = dict(graph.dependencies)
    for service, file in services.items():
        dependencies[file.id] = tuple(needed for needed in graph.dependencies[service] if needed.on in shared)
        dependencies[service] += (StepDependency(on=file.id, rule="the unit file is written first"),)
    configuration = (
        step
        for step in graph.steps
        if isinstance(step, File)
        and NODE_SERVICES.intersection(step.before_services)
        and shared.issuperset(needed.on for needed in graph.dependencies[step.id])
    )
    for file, hook in product((*services.values(), *configuration), hooks):
        dependencies[hook.id] += (StepDependency(on=file.id, rule="the hook may edit the file"),)
    steps: list[Step] = []
    for step in graph.steps:
        if isinstance(step, Unit) and step.id in services:
            steps += (services[step.id], replace(step, definition=None))
        else:
            steps.append(step)
    return StepGraph(steps=tuple(steps), dependencies=dependencies)


def keep_files(graph: StepGraph, paths: Collection[str], context: RunContext) -> StepGraph:
    """Return the graph without the writes to these paths, so that their edits stay."""
    steps = tuple(
        replace(step, definition=None) if isinstance(step, Unit) and step.path(context) in paths else step
        for step in graph.steps
        if not (isinstance(step, File) and step.path in paths)
    )
    ids = {step.id for step in steps}
    return StepGraph(
        steps=steps,
        dependencies={name: tuple(needed for needed in graph.dependencies[name] if needed.on in ids) for name in ids},
    )


def await_hooks(
    service: Unit, earlier: Iterable[Step], overwrites: Iterable[Overwrite], host: Host, context: RunContext
) -> Unit:
    """Wait for the hooks among the `earlier` steps that may still edit the service's files, and return the service.

    Only then can nodeup tell whether the service needs a restart. A timeout is not an error, because a hook that hangs
    must not fail the run. If a hook has failed, the loss of its edit is no reason for a restart, so the running service
    keeps the edit, as it does with upstream.
    """
    hooks = list_hooks(earlier)
    if not hooks or not service.running:
        return service
    path = service.path(context)
    definition = none_on_error(AgentError, lambda: host.read(path)) or b""
    inputs = service.list_input_paths(definition.decode(errors="replace"), path)
    undone = [one for one in overwrites if one.is_edit and one.path in inputs]
    started = [hook for hook in hooks if context.is_pending(hook.stability_journal_key)]
    ordered = [hook for hook in hooks if service.full_name in hook.get_setting_values("Before")]

    def find_busy(hooks: Iterable[Unit], *, until_exit: bool) -> str:
        for hook in hooks:
            shown = context.show_unit(host, hook.full_name) or {}
            if is_starting(shown) or has_job(shown) or (until_exit and hook.may_exit and _has_process(shown)):
                return f"{hook.full_name} is still running"
        return ""

    reason, hint = f"the hooks before {service.full_name}", "systemctl list-jobs"
    context.wait(lambda: find_busy(ordered, until_exit=False), reason=reason, hint=hint, limit=START_DEADLINE)
    if not undone:
        return service
    context.wait(lambda: find_busy(started, until_exit=True), reason=reason, hint=hint, limit=_UNORDERED_HOOK_TIMEOUT)
    if all((context.show_unit(host, hook.full_name) or {}).get("ActiveState") != "failed" for hook in started):
        return service
    return replace(service, ignored_inputs=tuple(one.path for one in undone if one.is_repeated))


def _must_run_again(hook: _ObservedHook, overwrite: Overwrite) -> bool:
    directory, name = posixpath.split(overwrite.path)
    names_file = overwrite.path in hook.text or (f"{directory} " in hook.text.replace("\n", " ") and name in hook.text)
    may_lose_edit = overwrite.origin is not EditOrigin.NODEUP
    if hook.properties.get("ActiveState") == "active":
        # Upstream runs a hook with RemainAfterExit= once per boot, and it may do anything, such as format a disk.
        has_finished = not _has_process(hook.properties) and _remains_after_exit(hook.unit)
        return has_finished and may_lose_edit and names_file and not hook.unit.get_setting_values("ExecStop")
    if not hook.is_installed:
        return False
    # A hook that is still starting may have made its edit already. systemd itself repeats one that waits to restart.
    return hook.properties.get("SubState") != "auto-restart" and (may_lose_edit or names_file)


def _remains_after_exit(hook: Unit) -> bool:
    return ("no", *hook.get_setting_values("RemainAfterExit"))[-1].lower() in {"yes", "true", "on", "1"}


def _has_process(properties: Mapping[str, str]) -> bool:
    return properties.get("SubState") == "running"


def _observe_hook(hook: Unit, host: Host, context: RunContext) -> _ObservedHook:
    commands = " ".join(hook.get_setting_values("ExecStartPre", "ExecStart", "ExecStartPost"))
    scripts = (_read_script(host, path) for path in set(_ABSOLUTE_PATH.findall(commands)))
    return _ObservedHook(
        unit=hook,
        properties=none_on_error(AgentError, lambda: context.show_unit(host, hook.full_name) or {}) or {},
        text="\n".join((hook.definition or "", *scripts)),
        is_installed=none_on_error(AgentError, lambda: host.stat(hook.path(context))) is not None,
    )


def _read_script(host: Host, path: str) -> str:
    """Return the text of a script, or "" if the path is anything else."""
    stat = none_on_error(AgentError, lambda: host.stat(path))
    if stat is None or stat.kind is not FileKind.FILE or not 0 < stat.size_bytes <= MAX_DIFF_BYTES:
        return ""
    content = none_on_error(AgentError, lambda: host.read(path)) or b""
    return content.decode(errors="replace") if content.startswith(b"#!") or path.endswith(".sh") else ""
