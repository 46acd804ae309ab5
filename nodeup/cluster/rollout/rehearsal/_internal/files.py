"""Write the files that a configuration would change for the control plane components to a private directory."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from agents.errors import NotFoundError, none_on_error
from agents.host.protocol import Host
from agents.host.reading import read_bytes_if_exists
from agents.host.rooted import RootedHost
from nodeup.cluster.rollout.rehearsal._internal.components import Component
from nodeup.resources.certificate import Certificate, Kubeconfig
from nodeup.resources.content import Content, FromAsset, FromResource
from nodeup.resources.file import File, resolve_content_bytes
from nodeup.resources.revert import FileRevert
from nodeup.session.model import NodeSession

#: `etcd-manager rehearse` treats a dangling symlink as a file that does not exist.
_REMOVED = "/dev/null/removed"


def stage_changed_files(session: NodeSession, components: Sequence[Component], root: Path) -> list[str]:
    """Write each new or changed file that a component depends on under `root`, and return their paths on the node.

    The paths of files that the configuration removes are returned too. Certificates that must be issued again are
    issued under `root`, so the node keeps its own.
    """

    def is_needed(path: str) -> bool:
        return any(component.depends_on(path) for component in components)

    root.mkdir(mode=0o700)
    staging = RootedHost(root)
    reverts = (step for step in session.graph.steps if isinstance(step, FileRevert))
    changed = [revert.path for revert in reverts if revert.version is None and is_needed(revert.path)]
    for link in (root / path.lstrip("/") for path in changed):
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(_REMOVED)
    for file in (resource for resource in session.planned if isinstance(resource, File) and is_needed(resource.path)):
        if file.only_if_absent or isinstance(file.content, FromAsset):
            continue
        if isinstance(file.content, FromResource):
            _produce_output(file.content, session, staging)
        content = resolve_content_bytes(file.content, session.context)
        if content != read_bytes_if_exists(session.host, file.path):
            staging.write(file.path, content, mode=0o600)
            changed.append(file.path)
    return changed


def _produce_output(content: FromResource, session: NodeSession, staging: Host) -> None:
    """Make the output of a certificate or kubeconfig available in the session's context."""
    if _is_available(content, session):
        return
    producer = next(resource for resource in session.planned if resource.id == content.producer)
    if isinstance(producer, Kubeconfig):
        _produce_output(FromResource(producer.certificate, producer.cert_output), session, staging)
    producer.read(session.host, session.context)
    if isinstance(producer, Certificate) and not _is_available(content, session):
        producer.apply(staging, session.context, None)


def _is_available(content: Content, session: NodeSession) -> bool:
    return none_on_error(NotFoundError, lambda: resolve_content_bytes(content, session.context)) is not None
