"""Plan container images that are distributed as tarballs, for builds that are not in any registry."""

from __future__ import annotations

from collections.abc import Iterator

from agents.errors import SpecError
from agents.values._counts import count_of
from nodeup.planners.context import PlanContext
from nodeup.resources.image import ImageArchive
from nodeup.resources.kinds import AnyResource


def plan_images(context: PlanContext) -> Iterator[AnyResource]:
    """Plan the import of each image tarball for this architecture."""
    for image in context.spec.config.section("images").sections(context.facts.architecture):
        sources = image.texts("sources")
        if not sources or not image.text("hash"):
            raise SpecError(
                f"{image.path}: expected source URLs and a hash, found {count_of(len(sources), 'source')}, "
                f"hash {image.text('hash')!r}"
            )
        yield ImageArchive(sources=sources, hash=image.text("hash"))
