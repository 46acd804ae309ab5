"""Execute a reset by inspecting the machine, running the next step and inspecting it again.

If a step's target still exists afterwards, the step is reported as failed and is not retried.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from itertools import repeat, takewhile

from agents.errors import AgentError, NotFoundError, RefusedError
from agents.host.protocol import FileKind, Host
from agents.waiting import poll
from nodeup.reset.inspection import ETCD_VOLUME_MARKER
from nodeup.reset.steps import NODEUP_UNITS, ResetStep, ResetView, StepKind, overlaps_volume, plan_reset_steps

log = logging.getLogger(__name__)

#: Stopping containerd or etcd may take the unit's full TimeoutStopSec of 90 s.
_COMMAND_TIMEOUT = timedelta(minutes=3)
#: Timeout for unmounting a remote file system. The mount point is detached immediately, even if the command then hangs.
_REMOTE_UNMOUNT_TIMEOUT = timedelta(seconds=10)
#: Timeout for removing a directory tree, which may hold terabytes of images on a slow disk.
_REMOVE_TREE_TIMEOUT = timedelta(minutes=30)
#: Seconds to wait for killed processes to exit, and seconds between polls. The kernel tears down a killed process
#: within this time, regardless of its memory size.
_PROCESS_EXIT_SECONDS = 10.0
_POLL_SECONDS = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class ResetStepOutcome:
    """The result of one reset step."""

    step: ResetStep
    #: The error message. Empty if the step succeeded.
    error: str


def execute_reset(
    host: Host,
    look: Callable[[], ResetView],
    *,
    keep_images: bool,
    tell: Callable[[ResetStepOutcome], None],
    pause: Callable[[float], object] = time.sleep,
) -> tuple[ResetStepOutcome, ...]:
    """Run all remaining reset steps and return their outcomes.

    Each step is attempted at most once, so the loop always terminates. The `look` callback inspects the machine, the
    `tell` callback receives each outcome, and the `pause` callback sleeps for a number of seconds.
    """
    outcomes: list[ResetStepOutcome] = []

    def record(step: ResetStep, error: str) -> None:
        outcomes.append(ResetStepOutcome(step=step, error=error))
        tell(outcomes[-1])

    tried: set[ResetStep] = set()
    view = look()
    remaining = plan_reset_steps(view, keep_images=keep_images)
    while pending := [step for step in remaining if step not in tried]:
        errors = {step: _try_step(host, step, view) for step in _select_next_batch(pending)}
        tried.update(errors)
        latest = _wait_for_process_exit(look, pause) if pending[0].kind is StepKind.PROCESSES else look()
        # Keep protecting every etcd data path that an earlier inspection found. The reset may since have removed the
        # files that identify those paths.
        view = replace(latest, protected=tuple(dict.fromkeys((*view.protected, *latest.protected))))
        remaining = plan_reset_steps(view, keep_images=keep_images)
        still_pending = {step: step for step in remaining}
        for step, error in errors.items():
            record(step, _describe_step_failure(step, still_pending.get(step), error))
    succeeded = {outcome.step for outcome in outcomes if not outcome.error}
    for step in filter(succeeded.__contains__, remaining):
        record(step, "the step succeeded, but a process that is still running recreated its target")
    if any(step.kind is StepKind.PATH for step in tried):
        _reload_systemd(host)
    return tuple(outcomes)


def stop_nodeup_units(host: Host) -> None:
    """Stop the units that run nodeup at boot, so that the reset can take the run lock.

    On a machine that never joined the cluster, these units retry forever and block every other run. Errors are only
    logged, because taking the lock shows whether the units stopped. The units stay enabled until a later reset step
    disables them.
    """
    try:
        _run_command(host, ("systemctl", "stop", *NODEUP_UNITS))
    except AgentError as error:
        log.info("%s", error)


def _select_next_batch(left: Sequence[ResetStep]) -> tuple[ResetStep, ...]:
    """Return the reset steps to run before the machine is inspected again.

    This is normally one step. Consecutive pod removals, unmounts or file removals are batched, because they are
    numerous, quick and independent.
    """
    if left[0].kind not in {StepKind.POD, StepKind.MOUNT, StepKind.PATH}:
        return (left[0],)
    return tuple(takewhile(lambda step: step.kind is left[0].kind, left))


def _describe_step_failure(step: ResetStep, left: ResetStep | None, error: str) -> str:
    """Return a step's error message, or "" on success, based on its error and whether it is still pending."""
    if left is None:
        # Ignore errors from these three kinds of steps, because the container, process or mount is gone anyway.
        # Containers and processes may exit on their own, which makes the command fail. An unmount may report an error
        # while the kernel waits for a remote server, although the file system is already detached.
        return "" if step.kind in {StepKind.CONTAINERS, StepKind.PROCESSES, StepKind.MOUNT} else error
    remainder = "" if left.text == step.text else f"; remaining: {left.text.split(maxsplit=1)[1]}"
    return f"{error or 'the step succeeded, but its target still exists'}{remainder}"


def _wait_for_process_exit(look: Callable[[], ResetView], pause: Callable[[float], object]) -> ResetView:
    """Poll until no pod processes remain or the timeout expires, and return the machine's last observed state."""
    return poll(
        look,
        until=lambda view: not view.processes,
        delays=repeat(timedelta(seconds=_POLL_SECONDS), round(_PROCESS_EXIT_SECONDS / _POLL_SECONDS)),
        sleep=lambda delay: pause(delay.total_seconds()),
    )


def _reload_systemd(host: Host) -> None:
    """Reload systemd after unit files were removed. On failure, only warn, because a reboot has the same effect."""
    try:
        _run_command(host, ("systemctl", "daemon-reload"))
    except AgentError as error:
        log.warning("failed to reload systemd after removing unit files: %s", error)


def _try_step(host: Host, step: ResetStep, view: ResetView) -> str:
    try:
        _execute_step(host, step, view)
    except AgentError as error:
        log.debug("%s", step, exc_info=True)
        return str(error)
    return ""


def _execute_step(host: Host, step: ResetStep, view: ResetView) -> None:
    if step.kind is StepKind.PATH:
        remove_tree(host, step.target, view.protected, view.mount_points)
    elif step.kind is StepKind.MOUNT:
        _refuse_protected(step.target, view.protected)
        timeout = _REMOTE_UNMOUNT_TIMEOUT if step.target in view.remote else _COMMAND_TIMEOUT
        _run_command(host, step.command, within=timeout)
    else:
        try:
            _run_command(host, step.command, stdin=step.stdin)
        finally:
            if step.final_command:
                _run_command(host, step.final_command)


def remove_tree(host: Host, path: str, protected: Sequence[str], mount_points: Sequence[str]) -> None:
    """Remove a path recursively. If the path is itself a mount point, empty it instead.

    Raises:
        RefusedError: If the tree contains an etcd volume or another mount. Nothing is removed in that case.
    """
    _refuse_protected(path, protected)
    stat = host.stat(path)
    if stat is None:
        return
    for mounted in mount_points:
        # Check the mount table as well as device numbers, because a bind mount of an operator's directory may be on the
        # same device.
        if mounted.startswith(f"{path}/"):
            raise RefusedError(
                f"cannot remove {path}: {mounted} is mounted below it, and reset never deletes across a mount",
                hint=f"unmount it first: umount {mounted}",
            )
    _check_tree_is_removable(host, path, stat.device, protected)
    if path in mount_points:
        for name in host.list(path):
            _remove_recursively(host, f"{path}/{name}")
    else:
        _remove_recursively(host, path)


def _check_tree_is_removable(host: Host, path: str, device: tuple[int, int], protected: Sequence[str]) -> None:
    stat = host.stat(path)
    if stat is None or stat.kind is not FileKind.DIRECTORY:
        return
    if stat.device != device:
        raise RefusedError(
            f"refusing to remove {path}: it is on a different file system",
            hint=f"umount {path}, if it is no longer needed",
        )
    names = host.list(path)
    if ETCD_VOLUME_MARKER in names:
        raise RefusedError(f"refusing to remove {path}: it is an etcd volume (it contains {ETCD_VOLUME_MARKER})")
    for name in names:
        _refuse_protected(f"{path}/{name}", [volume for volume in protected if volume == f"{path}/{name}"])
        _check_tree_is_removable(host, f"{path}/{name}", device, protected)


def _remove_recursively(host: Host, path: str) -> None:
    stat = host.stat(path)
    if stat is not None and stat.kind is FileKind.DIRECTORY:
        if _try_remove_with_rm(host, path):
            return
        for name in host.list(path):
            _remove_recursively(host, f"{path}/{name}")
    host.remove(path)


def _try_remove_with_rm(host: Host, path: str) -> bool:
    """Remove a directory with `rm -rf`, and return True if that succeeded.

    `Host.remove` syncs to disk after each file, which is too slow for the hundreds of thousands of files in
    containerd's images. If `rm` fails, the caller removes the files one by one to find out which one cannot be removed.
    """
    try:
        return host.run(("rm", "-rf", "--one-file-system", "--", path), timeout=_REMOVE_TREE_TIMEOUT).ok
    except NotFoundError, RefusedError:
        return False


def _refuse_protected(path: str, protected: Sequence[str]) -> None:
    for volume in protected:
        if overlaps_volume(path, volume):
            raise RefusedError(f"refusing to modify {path}: it overlaps {volume}, which holds etcd data or backups")


def _run_command(
    host: Host, argv: Sequence[str], *, stdin: bytes | None = None, within: timedelta = _COMMAND_TIMEOUT
) -> None:
    try:
        result = host.run(argv, timeout=within, stdin=stdin)
    except NotFoundError as error:
        # Few machines have ipvsadm, which ships in kube-proxy's image. Networking tools like this one only clear kernel
        # state, so the error suggests a reboot, which also clears that state.
        raise NotFoundError(
            f"{argv[0]} not found on this machine: install it and run the reset again, or reboot"
        ) from error
    result.require_success()
