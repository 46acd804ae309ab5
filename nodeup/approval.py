"""Select and load a configuration that a rollout delivered, instead of the one that user data selects.

An approval is tied to the user data that the machine had at the time. If an operator changes NodeupConfigHash, or
enrolls the machine again with another configuration file, user data applies again. A machine that has neither a hash
nor a local file keeps the approved configuration until the next rollout.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from agents.errors import AccessError
from agents.host.protocol import Host
from agents.stores.url import open_store, split_blob_url
from nodeup.bootstrap.approved import (
    APPROVED_FILE,
    NEXT_BOOT,
    TRIAL_FILE,
    Approval,
    ConfigOrigin,
    read_approval,
    write_approval,
)
from nodeup.bootstrap.messages import NodeConfig
from nodeup.bootstrap.state import compute_config_hash, try_read_config_copy
from nodeup.facts.machine_identity import read_boot_instance
from nodeup.load import BlobReader, OpenBlobs, add_private_keys, decode_node_config, get_keyset_and_secret_urls
from nodeup.spec.boot import BootConfig
from nodeup.spec.node import NodeSpec

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigSource:
    """The boot configuration, and access to the stores that it refers to."""

    boot: BootConfig
    environment: Mapping[str, str]
    #: Opens a bundle's copy of a store. None if the machine does not use a bundle.
    open_bundle: OpenBlobs | None = None

    def open(self, url: str) -> BlobReader:
        """Open a store, or the bundle's copy of it."""
        return open_store(url, environment=self.environment) if self.open_bundle is None else self.open_bundle(url)


def read_origin(source: ConfigSource) -> ConfigOrigin:
    """Identify the configuration that user data selects now, without using the network."""
    boot = source.boot
    local = _read_local_config(source)
    return ConfigOrigin(
        cluster=boot.cluster_name,
        instance_group=boot.instance_group,
        config_hash=boot.config_hash if local is None else compute_config_hash(local),
    )


def find_approval(host: Host, source: ConfigSource) -> Approval | None:
    """Return the configuration that is on trial during this boot, or else the approved one, or else None."""
    try:
        trial, approved = read_approval(host, TRIAL_FILE), read_approval(host, APPROVED_FILE)
    except AccessError:
        # Only root can read nodeup's state, and only root can change the machine.
        return None
    if trial is not None and trial.boot_id not in {NEXT_BOOT, read_boot_instance(host)}:
        trial = None
    for approval in filter(None, (trial, approved)):
        if approval.origin == read_origin(source):
            return approval
        log.warning("ignoring the configuration from a rollout, because this machine's user data has changed since")
    return None


def pin_saved_config(host: Host, source: ConfigSource, candidate: NodeConfig) -> None:
    """Approve the machine's saved configuration if a boot would otherwise load `candidate` from the state store.

    The hash in user data does not cover manifests and secrets. If only those have changed, the next boot would apply
    them even after their trial was interrupted or rolled back.
    """
    boot = source.boot
    if boot.config_server is not None or compute_config_hash(candidate.content) != boot.config_hash:
        return
    if find_approval(host, source) is None and (saved := try_read_config_copy(host, boot)) is not None:
        write_approval(host, APPROVED_FILE, Approval(origin=read_origin(source), config=saved))


def load_approved_spec(source: ConfigSource, config: NodeConfig) -> NodeSpec:
    """Decode an approved configuration, and add the private keys that match its certificates."""
    spec = decode_node_config(source.boot, config, where="approved nodeup config")
    if not spec.keysets:
        return spec
    # An enrolled machine has its own copy of the keys, and may have no credentials for the state store.
    local = _read_local_config(source)
    locator = spec if local is None else decode_node_config(source.boot, NodeConfig(content=local))
    return add_private_keys(spec, source.open(get_keyset_and_secret_urls(locator)[0]))


def _read_local_config(source: ConfigSource) -> bytes | None:
    """Return the configuration in the machine's bundle or local directory if user data has no hash, or else None."""
    boot = source.boot
    is_local = boot.has_local_config or source.open_bundle is not None
    if boot.config_hash or boot.config_server is not None or not is_local:
        return None
    directory, key = split_blob_url(boot.config_url)
    return source.open(directory).read(key)
