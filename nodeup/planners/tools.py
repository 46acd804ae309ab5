"""Plan the node debugging tools crictl and nerdctl, if the specification lists them as assets."""

from __future__ import annotations

import re
from collections.abc import Iterator

from nodeup.planners.context import PlanContext
from nodeup.resources.archive import ArchiveMembers
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource


def plan_crictl(context: PlanContext) -> Iterator[AnyResource]:
    """Plan crictl, if it is among the assets."""
    return _plan_tool(context, name="crictl", install_setting="installCriCtl")


def plan_nerdctl(context: PlanContext) -> Iterator[AnyResource]:
    """Plan nerdctl, if it is among the assets."""
    return _plan_tool(context, name="nerdctl", install_setting="installNerdCtl")


def _plan_tool(context: PlanContext, *, name: str, install_setting: str) -> Iterator[AnyResource]:
    """Plan a tool whose binary is at the root of its archive.

    If kops does not install containerd (`skipInstall`), the tool is installed only if its own setting enables it. Up
    to kops 1.33, crictl had no such setting.
    """
    containerd = context.spec.containerd
    is_enabled = containerd.boolean(install_setting) or (name == "crictl" and context.follows_kops_up_to(33))
    if containerd.boolean("skipInstall") and not is_enabled:
        return
    if context.catalog.members_known:
        for asset in context.catalog.find_matching(f"^{re.escape(name)}$"):
            yield File(path=f"{context.tools_directory}/{name}", content=asset, mode=0o755)
        return
    for archive in context.catalog.find_archives(f"^{re.escape(name)}-"):
        # As with upstream, an archive that lacks the tool does not prevent the node from joining.
        pattern = f"^(\\./)?{re.escape(name)}$"
        yield ArchiveMembers(
            key=archive.key, url=archive.urls[0], pattern=pattern, directory=context.tools_directory, must_match=False
        )
