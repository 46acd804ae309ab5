"""Load the kernel modules that a node needs, without relying on systemd-modules-load.

Debian's SELinux policy denies systemd-modules-load access to the module list that nodeup writes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta

from agents.errors import AgentError
from agents.host.protocol import Host

log = logging.getLogger(__name__)

_COMMAND_TIMEOUT = timedelta(minutes=1)
#: Sets the parameters that exist only after br_netfilter or nf_conntrack is loaded. systemd-sysctl skips them at boot
#: if the module is missing.
_SET_MODULE_PARAMETERS = ("sysctl", "--system", "--pattern", r"^net\.(bridge|netfilter)\.")


def load_kernel_modules(host: Host, names: Sequence[str]) -> dict[str, str]:
    """Load the modules that are not loaded yet, and return the error of each module that failed to load.

    As in upstream, a failure is not fatal, because a node may work without the module.
    """
    missing = [name for name in names if not _is_loaded(host, name)]
    errors = {name: error for name in missing if (error := _run(host, ("modprobe", name)))}
    if any(_is_loaded(host, name) for name in missing) and (error := _run(host, _SET_MODULE_PARAMETERS)):
        log.warning("cannot set the kernel parameters of the loaded modules: %s", error)
    return errors


def _is_loaded(host: Host, name: str) -> bool:
    """Return True if sysfs lists the module. A built-in module may be unlisted, but modprobe succeeds for it."""
    return host.stat(f"/sys/module/{name}") is not None


def _run(host: Host, argv: tuple[str, ...]) -> str:
    """Run a command and return its error message, or "" if it succeeds."""
    try:
        result = host.run(argv, timeout=_COMMAND_TIMEOUT)
    except AgentError as error:
        return str(error)
    return "" if result.ok else result.failure_message
