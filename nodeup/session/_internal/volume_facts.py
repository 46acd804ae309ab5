"""Collect the facts that only a node with additional volumes needs."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from agents.errors import AccessError, none_on_error
from agents.host.protocol import Host
from nodeup.facts.facts import Facts
from nodeup.planners._internal.volume_layout import RESOLVED_DIRECTORIES
from nodeup.resources._volumes.kept_paths import resolve_path
from nodeup.spec.node import NodeSpec


def add_volume_facts(facts: Facts, host: Host, spec: NodeSpec, ours: Collection[str]) -> Facts:
    """Return the facts with `real_paths` and `own_mount_units`. `ours` has the paths and units that nodeup created."""
    paths = [volume.text("path") for volume in spec.config.sections("VolumeMounts")]
    if not paths:
        return facts
    resolved = {path: _try_resolve(host, path) for path in (*paths, *RESOLVED_DIRECTORIES) if path.startswith("/")}
    return replace(
        facts,
        real_paths={path: real for path, real in resolved.items() if real != path},
        own_mount_units=frozenset(name for name in ours if name.endswith(".mount")),
    )


def _try_resolve(host: Host, path: str) -> str:
    return none_on_error(AccessError, lambda: resolve_path(host, path)) or path
