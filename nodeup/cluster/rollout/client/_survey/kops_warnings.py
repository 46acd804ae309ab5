"""Warn if kops does not match the release of the agents that a cluster uses."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from agents.errors import AgentError, none_on_error
from agents.stores.url import open_store
from agents.values.names import format_names
from nodeup.cluster.kops_base_url import STALE_URL_FIX, check_base_url
from nodeup.cluster.rollout.client.groups import StoredGroup


def find_kops_warnings(source: str, groups: Mapping[str, StoredGroup], environment: Mapping[str, str]) -> Iterator[str]:
    """Yield the lines about unknown settings and a stale KOPS_BASE_URL. `source` is the cluster's directory."""
    for ignored in dict.fromkeys(group.ignored_settings for group in groups.values() if group.ignored_settings):
        names = format_names([name for name, group in groups.items() if group.ignored_settings == ignored])
        yield f"{names}: nodeup would ignore settings that it does not know: {', '.join(ignored)}"
    recorded = none_on_error(AgentError, lambda: open_store(source, environment=environment).read("kops-version.txt"))
    contents = (group.config.content for group in groups.values())
    if stale := check_base_url(contents, (recorded or b"").decode(errors="replace"), environment):
        yield from stale
        yield f"  fix: {STALE_URL_FIX}"
