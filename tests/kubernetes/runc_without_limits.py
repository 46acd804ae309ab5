#!/usr/bin/python3 -IS
"""A runc wrapper for test machines, which have no cgroup controllers and cannot lower OOM scores.

containerd calls this instead of runc. It removes resource limits, negative OOM scores and the capabilities that
the machine lacks from a container's configuration, and then runs runc. It is called a dozen times per container, so
imports that only one call needs are deferred.
"""

import os
import sys
from itertools import pairwise

RUNC = "/usr/sbin/runc"
WITHHELD = ("CAP_IPC_LOCK", "CAP_SYS_MODULE", "CAP_SYS_RESOURCE")


def main() -> None:
    """Execute runc, except for `runc update`, which would only set limits."""
    arguments = sys.argv[1:]
    if "update" in arguments:
        return
    if "create" in arguments or "run" in arguments:
        remove_limits(find_bundle_directory(arguments))
    os.execv(RUNC, [RUNC, *arguments])  # noqa: S606 - containerd expects this process to be runc


def find_bundle_directory(arguments: list[str]) -> str:
    """Return the directory of the container's configuration."""
    following = dict(pairwise(arguments))
    return following.get("--bundle") or following.get("-b") or "."


def remove_limits(directory: str) -> None:
    """Remove limits from the container's configuration. Device rules stay, because they need no controller."""
    import json
    from pathlib import Path

    path = Path(directory) / "config.json"
    config = json.loads(path.read_text())
    resources = config.get("linux", {}).get("resources", {})
    for limit in set(resources) - {"devices"}:
        del resources[limit]
    process = config["process"]
    process["oomScoreAdj"] = max(0, process.get("oomScoreAdj", 0))
    for names in process.get("capabilities", {}).values():
        names[:] = [name for name in names if name not in WITHHELD]
    path.write_text(json.dumps(config))


if __name__ == "__main__":
    main()
