"""Get the inputs that are missing on a machine that upstream set up, before nodeup's first apply there.

Upstream saves neither the instance metadata nor a worker's configuration.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path

from agents.errors import AgentError, ConflictError, SpecError
from agents.host.protocol import Host
from nodeup.bootstrap.messages import NodeConfig
from nodeup.bootstrap.state import compute_config_hash
from nodeup.bootstrap.worker import WorkerBootstrap, format_node_config_hint
from nodeup.facts.document import ProvidedFacts
from nodeup.facts.sources import fetch_facts
from nodeup.load import read_size_limited
from nodeup.spec.boot import BootConfig
from nodeup.spec.node import NodeSpec

log = logging.getLogger(__name__)


def read_worker_config(path: Path, boot: BootConfig) -> NodeConfig:
    """Read the nodeupconfig.yaml that an operator has copied from the state store to a worker.

    Raises:
        SpecError: If the node is not a worker, or the file is unreadable or does not match the hash in user data.
    """
    if boot.config_server is None:
        raise SpecError(
            f"instance group {boot.instance_group} reads its configuration from the state store",
            code="usage",
            hint="omit --node-config, which is only for workers",
        )
    try:
        content = read_size_limited(path)
    except OSError as error:
        raise SpecError(f"--node-config {path}: {error.strerror}", hint=format_node_config_hint(boot)) from error
    if boot.config_hash and (actual := compute_config_hash(content)) != boot.config_hash:
        raise SpecError(
            f"nodeup config hash mismatch: {path} has {actual}, user data expects {boot.config_hash}",
            code="config-hash",
            hint=(
                f"copy the file of instance group {boot.instance_group} again, byte for byte; if kops has changed it "
                "since this machine was created, use the earlier version from the bucket, or replace the machine"
            ),
        )
    return NodeConfig(content=content)


def request_worker_config(worker: WorkerBootstrap) -> NodeConfig:
    """Request a worker's configuration from kops-controller once, without saving it.

    Raises:
        SpecError: If kops-controller does not send it, which is always the case while the Node is Ready.
    """
    try:
        return worker.request_current_config()
    except AgentError as error:
        cause = str(error) if isinstance(error, ConflictError) else f"the request to kops-controller failed: {error}"
        raise SpecError(
            f"this machine has no saved copy of its configuration, and {cause}",
            code="bootstrap-no-copy",
            hint=format_node_config_hint(worker.boot),
        ) from error


def query_facts(host: Host, spec: NodeSpec, environment: Mapping[str, str]) -> ProvidedFacts:
    """Query the metadata service and DNS as an apply does, without caching the results.

    Raises:
        SpecError: If a query fails, which usually means that this machine is not the node.
    """
    cloud = spec.boot.cloud.value
    log.info("nodeup has not run on this machine yet, so the plan uses its %s metadata service", cloud)
    try:
        return fetch_facts(host, spec, environment, caches=False)
    except AgentError as error:
        raise SpecError(
            f"no cached {cloud} instance metadata on this machine, and querying it failed: {error}",
            code="no-facts",
            hint="run the command on the node, or describe the node with --facts FILE",
        ) from error
