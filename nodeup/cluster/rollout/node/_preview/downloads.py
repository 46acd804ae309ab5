"""Download what a plan needs before it is applied. Only nodeup's cache and containerd's image store are changed.

The node then is disrupted only for as long as its restarts take, and an unreachable mirror is found before a drain.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable

from agents._pending_steps import read_pending_steps
from agents.errors import NotFoundError
from nodeup.assets.required_images import find_required_images, registry_mirrors
from nodeup.engine.converge import ConvergeResult, StepStatus, converge
from nodeup.engine.graph import Step, StepGraph
from nodeup.resources.asset import Asset
from nodeup.resources.image import ImageArchive, ImageFiles, PulledImage
from nodeup.resources.image_names import normalize_image_name
from nodeup.run._internal.pending import list_tolerated_in_trial
from nodeup.run.loop import select_primary_error
from nodeup.session.model import NodeSession
from nodeup.spec.node import NodeSpec

log = logging.getLogger(__name__)


def download_assets(session: NodeSession) -> None:
    """Download, verify and unpack the plan's assets, and import the images that come as archives."""
    pending = list_tolerated_in_trial(read_pending_steps(session.host))
    steps = (step for step in session.graph.steps if isinstance(step, Asset | ImageArchive) and step.id not in pending)
    result = _run_steps(session, steps)
    if not result.is_complete:
        raise select_primary_error(result)


def download_images(session: NodeSession, current: NodeSpec, changing: Collection[str]) -> None:
    """Fetch the images that the steps with the IDs in `changing` need from a registry.

    Call `download_assets` first, because an image that was imported from an archive is in no registry.
    """
    for step in session.graph.steps:
        if isinstance(step, ImageFiles) and step.id in changing:
            # This only proves that the image has the files. The apply extracts them again before it restarts a manager.
            session.context.image_files(step.image, step.paths, step.architecture, step.mirrors)
    has_new_sandbox = session.spec.containerd.text("sandboxImage") != current.containerd.text("sandboxImage")
    users = {*changing, *(("sandbox",) if has_new_sandbox else ())}
    names = {
        normalize_image_name(image.reference)
        for image in find_required_images(session.spec, session.planned)
        if image.is_run and users.intersection(image.used_by)
    }
    if session.left_out:  # The target is a directory, which has no containerd.
        return
    result = _run_steps(session, (PulledImage(name=n, mirrors=registry_mirrors(session.spec)) for n in sorted(names)))
    errors = [outcome.error for outcome in result.with_status(StepStatus.FAILED)]
    if errors and all(isinstance(error, NotFoundError) for error in errors):
        # An image with its own container runtime may have no ctr. The kubelet then pulls the images.
        log.warning("cannot pull images in advance: %s", errors[0])
    elif errors:
        raise select_primary_error(result)


def _run_steps(session: NodeSession, steps: Iterable[Step]) -> ConvergeResult:
    """Apply steps concurrently, without the steps that they wait for in a full run. containerd is already running."""
    selected = tuple(steps)
    graph = StepGraph(steps=selected, dependencies={step.id: () for step in selected})
    return converge(graph, session.host, session.context)
