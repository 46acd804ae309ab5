"""Preserve the edits that hooks make to nodeup's files.

Upstream rewrites every file and then starts every hook that is not active, but normally runs only at boot. A hook may
do anything, such as format a disk, so nodeup prefers to keep an edited file and run nothing. It never repeats an active
hook. If it must rewrite the file, the finished hooks start from the planned files, so an edit is made only once:

    rewrite the files ──► start the hooks ──► wait for them ──► restart a service if its files now differ
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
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
from nodeup.resources.readiness import CONTAINERD_CONFIG
from nodeup.resources.systemctl import START_DEADLINE
from nodeup.resources.unit import Unit, has_job, is_starting

#: The services that start after the hooks, unless a hook depends on them.
NODE_SERVICES = frozenset({"containerd.service", "kubelet.service"})
#: The files that hooks edit most often. A hook may do so without naming them, as `nvidia-ctk runtime configure` does.
_USUAL_TARGETS = frozenset({CONTAINERD_CONFIG, "/etc/sysconfig/kubelet"})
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
    #: True if the hook has been started in this boot, has not failed, and has no changed input that restarts it.
    is_settled: bool
    is_adopted: bool

    @property
    def is_active(self) -> bool:
        return self.properties.get("ActiveState") == "active"

    def names(self, path: str) -> bool:
        directory, name = posixpath.split(path)
        return path in self.text or (f"{directory} " in self.text.replace("\n", " ") and name in self.text)


def list_hooks(steps: Iterable[Step]) -> tuple[Unit, ...]:
    """Return the service hooks that nodeup starts."""
    return tuple(
        step
        for step in steps
        if isinstance(step, Unit) and step.is_hook and step.running and step.full_name.endswith(".service")
    )


def assign_hooks(
    overwrites: Sequence[Overwrite], steps: Sequence[Step], host: Host, context: RunContext
) -> tuple[Overwrite, ...]:
    """Return the overwrites, each with the hooks for which the file is kept, or else with those that must run again."""
    if not overwrites or not (units := list_hooks(steps)):
        return tuple(overwrites)
    hooks = [_observe_hook(unit, overwrites, host, context) for unit in units]
    own_files = {unit.path(context) for unit in units}
    is_live = _show(host, "containerd.service", context).get("ActiveState") == "active"
    targets = _USUAL_TARGETS if is_live else frozenset[str]()
    harmful = set(_iter_inputs_of_crashed_services(steps, host, context))

    def assign(one: Overwrite) -> Overwrite:
        if one.path in own_files:
            return one
        may_be_edited = one.origin is not EditOrigin.NODEUP and host.stat(one.path) is not None
        editors = _find_editors_to_spare(one, hooks, is_usual_target=one.path in targets)
        if editors and may_be_edited and one.path not in harmful:
            return replace(
                one,
                kept_for=tuple(hook.unit.full_name for hook in editors),
                is_kept_after_boot=any(
                    hook.is_active and hook.unit.get_setting_values("WantedBy", "RequiredBy") for hook in editors
                ),
            )
        return replace(one, hooks=tuple(hook.unit.full_name for hook in hooks if _must_run_again(hook, one)))

    assigned = [assign(one) for one in overwrites]
    if not any(one.hooks for one in assigned):
        return tuple(assigned)
    # A hook that runs again may edit any file, so only the files of active hooks can still be kept.
    hooks = [hook if hook.is_active else replace(hook, is_settled=False) for hook in hooks]
    return tuple(assign(one) for one in overwrites)


def list_kept_paths(overwrites: Iterable[Overwrite]) -> set[str]:
    """Return the paths of the edited files that the run leaves alone."""
    return {one.path for one in overwrites if one.kept_for}


def adopt_hooks(steps: Iterable[Step], host: Host, context: RunContext) -> None:
    """Take over the hooks of every unit type that upstream's nodeup started. Call this before any file is written."""
    for step in steps:
        if isinstance(step, Unit) and step.is_hook:
            step.adopt(host, context)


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
    return replace(service, ignored_inputs=tuple(one.path for one in undone if one.is_plan_unchanged))


def _iter_inputs_of_crashed_services(steps: Iterable[Step], host: Host, context: RunContext) -> Iterator[str]:
    """Yield the files that are never kept, because no process depends on their edits and an edit may be the fault."""
    for step in steps:
        if isinstance(step, Unit) and step.full_name in NODE_SERVICES:
            shown = _show(host, step.full_name, context)
            if shown.get("ActiveState") == "failed" or shown.get("SubState") == "auto-restart":
                yield from step.list_input_paths(step.definition or "", step.path(context))


def _show(host: Host, name: str, context: RunContext) -> Mapping[str, str]:
    return none_on_error(AgentError, lambda: context.show_unit(host, name)) or {}


def _find_editors_to_spare(
    edit: Overwrite, hooks: Sequence[_ObservedHook], *, is_usual_target: bool
) -> list[_ObservedHook]:
    """Return the hooks that may have made the edit and should not run again. The file is kept if there are any."""
    settled = [hook for hook in hooks if hook.is_settled]
    is_suspected = edit.origin is EditOrigin.HOOK or is_usual_target
    # An active hook without a process has RemainAfterExit=. Upstream runs it once per boot.
    active = [
        hook
        for hook in settled
        if hook.is_active and (hook.names(edit.path) or (is_suspected and not _has_process(hook.properties)))
    ]
    if active:
        return active
    if edit.origin is EditOrigin.UNKNOWN and not any(hook.names(edit.path) for hook in hooks if not hook.is_settled):
        return [hook for hook in settled if not hook.is_active and (is_usual_target or hook.names(edit.path))]
    # A hook that is about to start needs the planned file.
    is_current = edit.origin is EditOrigin.HOOK and edit.is_plan_unchanged and len(settled) == len(hooks)
    return settled if is_current else []


def _must_run_again(hook: _ObservedHook, overwrite: Overwrite) -> bool:
    # A hook that is still starting may have made its edit already. systemd itself repeats one that waits to restart.
    if hook.is_active or not hook.is_installed or hook.properties.get("SubState") == "auto-restart":
        return False
    match overwrite.origin:
        case EditOrigin.NODEUP:
            return hook.names(overwrite.path) and not hook.is_adopted
        case EditOrigin.UNKNOWN:
            # Another version of kops is the usual cause.
            return hook.names(overwrite.path)
        case _:
            return True


def _has_process(properties: Mapping[str, str]) -> bool:
    return properties.get("SubState") == "running"


def _observe_hook(hook: Unit, overwrites: Iterable[Overwrite], host: Host, context: RunContext) -> _ObservedHook:
    commands = " ".join(hook.get_setting_values("ExecStartPre", "ExecStart", "ExecStartPost"))
    scripts = (_read_script(host, path) for path in set(_ABSOLUTE_PATH.findall(commands)))
    actual = none_on_error(AgentError, lambda: hook.read(host, context))
    is_adopted = actual is not None and bool(actual.is_adopted)
    inputs = set(hook.list_input_paths(hook.definition or "", hook.path(context)))
    if is_adopted:
        inputs.remove(hook.path(context))
    is_unchanged = inputs.isdisjoint(one.path for one in overwrites)
    return _ObservedHook(
        unit=hook,
        properties=_show(host, hook.full_name, context),
        text="\n".join((hook.definition or "", *scripts)),
        is_installed=none_on_error(AgentError, lambda: host.stat(hook.path(context))) is not None,
        is_settled=actual is not None and bool(actual.running) and not actual.stale and is_unchanged,
        is_adopted=is_adopted,
    )


def _read_script(host: Host, path: str) -> str:
    """Return the text of a script, or "" if the path is anything else."""
    stat = none_on_error(AgentError, lambda: host.stat(path))
    if stat is None or stat.kind is not FileKind.FILE or not 0 < stat.size_bytes <= MAX_DIFF_BYTES:
        return ""
    content = none_on_error(AgentError, lambda: host.read(path)) or b""
    return content.decode(errors="replace") if content.startswith(b"#!") or path.endswith(".sh") else ""
