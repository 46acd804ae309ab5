"""Choose where a session's configuration and facts come from: the network, saved copies, a bundle or a file."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from agents.clock import Clock
from agents.host.protocol import Host
from nodeup._internal.takeover import query_facts, read_worker_config, request_worker_config
from nodeup.approval import ConfigSource
from nodeup.bootstrap.messages import NodeConfig
from nodeup.bootstrap.state import CONFIG_COPY
from nodeup.bundle.installed import InstalledBundle, open_installed_bundle
from nodeup.facts.document import ProvidedFacts
from nodeup.facts.observe import NETWORK_FACTS
from nodeup.facts.sources import (
    fetch_facts,
    read_cached_facts,
    read_facts_file,
)
from nodeup.load import load_boot_config
from nodeup.session.bootstrap_client import create_bootstrap_client
from nodeup.session.options import SessionOptions
from nodeup.spec.boot import BootConfig, CloudProvider
from nodeup.spec.node import NodeSpec


def open_config_source(host: Host, options: SessionOptions) -> ConfigSource:
    """Read the boot configuration, from `options.conf` or from the installed bundle."""
    return open_bundle_and_config_source(host, options)[1]


def open_bundle_and_config_source(host: Host, options: SessionOptions) -> tuple[InstalledBundle | None, ConfigSource]:
    """Return the installed bundle, or None without `options.bundle`, and the source of the configuration."""
    seeded = open_installed_bundle(host, options.cache) if options.bundle else None
    return seeded, ConfigSource(
        boot=load_boot_config(options.conf if seeded is None else seeded.boot_config_path, options.environment),
        environment=options.environment,
        open_bundle=None if seeded is None else seeded.open_state(options.environment).open,
    )


def choose_worker_config_source(
    host: Host, boot: BootConfig, options: SessionOptions, clock: Clock
) -> Callable[[], NodeConfig] | None:
    """Return the source of a worker's configuration, or None for the saved copy and the usual bootstrap."""
    if options.node_config is not None:
        given = read_worker_config(options.node_config, boot)
        return lambda: given
    if options.asks_if_unsaved and boot.config_server is not None and host.stat(CONFIG_COPY) is None:
        online = replace(options, ask_network=True)
        return lambda: request_worker_config(create_bootstrap_client(host, boot, online, clock, None))
    return None


def load_facts(options: SessionOptions, host: Host, spec: NodeSpec) -> ProvidedFacts:
    """Return the facts from the given file, from the network, or from the copy that an earlier run saved."""
    if options.facts is not None:
        return read_facts_file(options.facts, spec)
    if options.ask_network:
        return fetch_facts(host, spec, options.environment)
    if options.asks_if_unsaved and spec.boot.cloud is not CloudProvider.METAL and host.stat(NETWORK_FACTS) is None:
        return query_facts(host, spec, options.environment)
    return read_cached_facts(host, spec)
