"""Pre-pull the sandbox (pause) image if it is in a private registry.

containerd pulls this image itself, without credentials from the kubelet. If the registry requires credentials from
`dockerconfig` or the machine's cloud identity, that pull is denied and no pod can start.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

from agents.errors import SpecError
from nodeup.assets.registry import list_registry_urls, parse_reference
from nodeup.assets.registry_access import build_registry_access
from nodeup.assets.required_images import registry_mirrors
from nodeup.planners.context import PlanContext, Profile
from nodeup.resources.image import PulledImage
from nodeup.resources.image_names import normalize_image_name
from nodeup.resources.kinds import AnyResource

log = logging.getLogger(__name__)


def plan_sandbox_image(context: PlanContext) -> Iterator[AnyResource]:
    """Plan a pull of the sandbox image if this node has credentials for its registry or for one of the mirrors."""
    image = context.spec.containerd.text("sandboxImage")
    if not image or context.profile is Profile.KOPS:
        return
    try:
        reference = parse_reference(image)
    except SpecError:
        return  # `find_sandbox_image_problems` reports the invalid reference.
    access = build_registry_access(context.spec, {}, log.debug)
    mirrors = registry_mirrors(context.spec)
    if any(access.has_credentials(base, reference.repository) for base in list_registry_urls(reference, mirrors)):
        yield PulledImage(name=normalize_image_name(image), mirrors=mirrors)


def find_sandbox_image_problems(context: PlanContext) -> Iterator[str]:
    """Yield a message if the sandbox image is not a valid image reference."""
    if image := context.spec.containerd.text("sandboxImage"):
        try:
            parse_reference(image)
        except SpecError as error:
            yield f"containerdConfig.sandboxImage: {error}"
