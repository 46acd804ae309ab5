"""A host that has an OpenStack config drive."""

from __future__ import annotations

from agents.host.protocol import CommandResult
from tests.fakes.host import FakeHost


def make_host_with_config_drive(document: str | None, *, mount_exit: int = 0) -> FakeHost:
    """Return a host with an OpenStack config drive whose content appears when it is mounted."""
    host = FakeHost({"/dev/disk/by-label/config-2": b""})
    mounted = set()

    def mount(argv: tuple[str, ...]) -> CommandResult | None:
        mount_point = argv[-1]
        if mount_exit or mount_point in mounted:
            stderr = "wrong fs type" if mount_exit else f"already mounted on {mount_point}"
            return CommandResult(argv=argv, exit_code=32, stdout="", stderr=stderr)
        mounted.add(mount_point)
        if document is not None:
            host.write(f"{mount_point}/openstack/latest/meta_data.json", document.encode())
        return None

    host.answer(("mount",), effect=mount)
    host.answer(("umount",), effect=lambda argv: mounted.remove(argv[-1]))
    return host
