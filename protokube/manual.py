"""Advice on similar commands, examples and the meaning of exit code 2, for `--help` and the man pages."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

#: Groups of commands that are easily confused. The help of each command shows its group.
_SIMILAR_COMMANDS: tuple[Mapping[str, str], ...] = (
    {
        "status": "to see what the running daemon reports",
        "volumes": "to see the devices and mounts, even if the daemon is down",
        "doctor": "to find the cause of a problem, and its fix",
    },
)

EXAMPLES: Mapping[str, str] = MappingProxyType(
    {
        "": """
        # Check that the daemon is healthy
        protokube status

        # Diagnose why the etcd volumes cannot be used
        protokube doctor
        """,
        "run": """
        # Run the daemon, as protokube.service does
        protokube run --config /etc/node-agents/protokube.yaml
        """,
        "status": """
        # Show what the daemon is doing and what it is waiting for
        protokube status

        # Print the status as JSON for a script
        protokube status --json
        """,
        "volumes": """
        # Show the etcd volumes as the cloud and the kernel report them, and the disks of deleted claims
        protokube volumes
        """,
        "addons": """
        # Show which addons are unhealthy and why
        protokube addons
        """,
        "doctor": """
        # List volume problems, each with a suggested fix
        protokube doctor
        """,
        "check-takeover": """
        # Show why nodeup does not remove upstream's etcd-manager pods
        protokube check-takeover
        """,
        "permit-format": """
        # Accepted for existing scripts; changes nothing
        protokube permit-format main --i-really-want-an-empty-cluster demo.example.com --reason INC-123
        """,
    }
)

FINDINGS: Mapping[str, str] = MappingProxyType(
    {
        "status": "the daemon is not healthy",
        "addons": "an addon is not at its desired version or is unhealthy",
        "doctor": "at least one check failed",
        "check-takeover": "protokube could not use a volume that upstream etcd-manager is using",
    }
)
