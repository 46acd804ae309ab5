"""Find the changes that must wait for the next boot because another change does.

A new kubelet may reject the old flags, and an old manifest may name a file that is no longer in the plan.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from agents.errors import AgentError, none_on_error
from agents.host.protocol import Host
from nodeup.engine.edits import EditOrigin, Overwrite
from nodeup.engine.graph import Step
from nodeup.engine.ownership import may_come_from_archive
from nodeup.paths import MANIFESTS
from nodeup.resources.archive import ArchiveMembers
from nodeup.resources.file import File
from nodeup.resources.protocol import RunContext
from nodeup.resources.revert import FileRevert

#: These inputs are always written, because certificates expire and CAs are rotated.
_CREDENTIAL_SUFFIXES = (".crt", "/kubeconfig", "/kubeconfig-reloading")
#: This drop-in decides whether kubelet runs at all, so neither its creation nor its removal can wait.
_WARM_POOL_DROP_IN = "/nodeup-warm-pool.conf"


def defer_dependent_changes(
    overwrites: Sequence[Overwrite],
    service_inputs: Iterable[Collection[str]],
    steps: Sequence[Step],
    host: Host,
    context: RunContext,
) -> tuple[Overwrite, ...]:
    """Return the overwrites, and also keep the other inputs of a service with a deferred input, and obsolete files."""
    decided = {one.path: one for one in overwrites}
    deferred = [one for one in overwrites if one.is_deferred]

    def defer(paths: Iterable[str], causes: Sequence[Overwrite]) -> None:
        for path in paths:
            one = decided.get(path, Overwrite(path=path, origin=EditOrigin.NODEUP))
            if not one.kept_for and not path.endswith(_WARM_POOL_DROP_IN):
                waits_for = tuple(cause.path for cause in causes)
                decided[path] = replace(one, kept_for=causes[0].kept_for, deferred_with=waits_for)

    for inputs in service_inputs:
        if causes := [one for one in deferred if one.path in inputs]:
            # A daemon's helpers are named after it, such as containerd-shim-runc-v2.
            helpers = tuple(f"{path}-" for path in inputs)
            changing = [path for path in decided if path in inputs or path.startswith(helpers)]
            defer((path for path in changing if not path.endswith(_CREDENTIAL_SUFFIXES)), causes)
            defer(_find_other_new_inputs(inputs, steps, host, context), causes)
    if deferred:
        # No file refers to a static pod's manifest, and upstream's etcd pods must make way for their replacements.
        obsolete = (step.path for step in steps if isinstance(step, FileRevert) and host.stat(step.path) is not None)
        defer((path for path in obsolete if posixpath.dirname(path) != MANIFESTS), deferred)
    return tuple(decided.values())


def _find_other_new_inputs(
    inputs: Collection[str], steps: Iterable[Step], host: Host, context: RunContext
) -> Iterator[str]:
    """Yield the changing inputs that are not overwrites: new drop-ins, and installed binaries from archives."""
    for step in steps:
        if isinstance(step, File) and step.path in inputs:
            if posixpath.dirname(step.path).endswith(".service.d") and host.stat(step.path) is None:
                yield step.path
        elif isinstance(step, ArchiveMembers):
            binaries = [path for path in inputs if may_come_from_archive(path, (step,)) and host.stat(path) is not None]
            if binaries and not _is_installed(step, host, context):
                yield from binaries


def _is_installed(archive: ArchiveMembers, host: Host, context: RunContext) -> bool:
    return none_on_error(AgentError, lambda: archive.read(host, context)) == archive
