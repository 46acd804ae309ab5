"""Put this project's commands on the PATH of login shells and sudo, so that suggested commands can be pasted."""

from __future__ import annotations

from collections.abc import Iterator

from nodeup.data import read_data_file
from nodeup.planners.context import PlanContext, Profile
from nodeup.planners.native_agents import BIN_DIRECTORY
from nodeup.planners.parts import literal_content
from nodeup.planners.protokube import runs_protokube
from nodeup.resources.command_link import CommandLink
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource


def plan_login_path(context: PlanContext) -> Iterator[AnyResource]:
    """Plan the PATH for login shells, and symlinks in a directory on sudo's secure_path. Upstream creates neither."""
    if context.profile is not Profile.NATIVE:
        return
    yield File(
        path="/etc/profile.d/node-agents.sh", content=literal_content(read_data_file("node-agents-path.sh")), mode=0o644
    )
    if context.is_container_os:
        # Both /usr and /opt are read-only on Container-Optimized OS.
        return
    # Flatcar's /usr is read-only. Other distributions use /usr/sbin, because RHEL's secure_path lacks /usr/local and
    # this project's deb and rpm packages put their own links in /usr/bin.
    directory = "/opt/bin" if context.is_flatcar else "/usr/sbin"
    file_assets = {asset.text("path") for asset in context.spec.file_assets}
    for command in _list_installed_commands(context):
        if (path := f"{directory}/{command}") not in file_assets:
            yield CommandLink(path=path, target=f"{BIN_DIRECTORY}/{command}")


def _list_installed_commands(context: PlanContext) -> tuple[str, ...]:
    """Return the names of the commands that are installed in /opt/kops/bin on this node."""
    if context.is_control_plane:
        return ("nodeup", "protokube", "etcd-manager", "etcd-manager-ctl")
    return ("nodeup", "protokube") if runs_protokube(context) else ("nodeup",)
