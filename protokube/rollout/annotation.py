"""Keep the configuration annotation of this machine's Node equal to the file that nodeup writes."""

from __future__ import annotations

import logging
from dataclasses import replace

from agents.clock import Clock
from agents.codec.versioned_json import load_versioned_json
from agents.errors import AgentError
from agents.host.protocol import Host
from agents.kube.node_annotations import (
    APPLIED_CONFIGURATION_FILE,
    APPLIED_CONFIGURATION_KIND,
    CONFIGURATION_ANNOTATION,
    LAST_TRIAL_FILE,
    TASK_JOURNAL_FILE,
    AppliedConfiguration,
    format_annotation,
)
from protokube.watch.node import NODES_PATH, LocalNode
from protokube.watch.writer import NodeWriter

log = logging.getLogger(__name__)


class ConfigurationReporter:
    """Writes the annotation when it differs from the file.

    nodeup also writes both at the end of a task. The reporter cannot replace that value with an older one, because it
    reads the file after it has received the Node, and its patch fails if the Node has changed since.
    """

    def __init__(self, host: Host, clock: Clock) -> None:
        self._host = host
        self._writer = NodeWriter(host, clock, purpose="report the node's configuration")

    def reconcile(self, node: LocalNode) -> str:
        """Update the annotation of `node` if necessary. Return the error that prevents the update, or ""."""
        try:
            applied = self._read_applied_configuration()
        except AgentError as error:
            return str(error)
        if applied is None or applied == node.applied:
            return ""
        patch = {"metadata": {"annotations": {CONFIGURATION_ANNOTATION: format_annotation(applied)}}}
        if self._writer.patch(node, f"{NODES_PATH}/{node.name}", patch):
            log.info("reported configuration revision %s on Node %s", applied.revision[:12], node.name)
        return self._writer.error

    def _read_applied_configuration(self) -> AppliedConfiguration | None:
        """Return the configuration to report, or None if nodeup has not written one or is in the middle of a task."""
        if self._host.stat(TASK_JOURNAL_FILE) is not None or self._host.stat(APPLIED_CONFIGURATION_FILE) is None:
            return None
        applied = self._read(APPLIED_CONFIGURATION_FILE)
        if not (applied.keys and applied.sealing_key) and self._host.stat(LAST_TRIAL_FILE) is not None:
            complete = replace(self._read(LAST_TRIAL_FILE), rollout=applied.rollout)
            if complete.agents_digest == applied.agents_digest:
                applied = replace(applied, sealing_key=applied.sealing_key or complete.sealing_key)
            if replace(complete, keys=None) == applied:
                return complete
        return applied

    def _read(self, path: str) -> AppliedConfiguration:
        return load_versioned_json(APPLIED_CONFIGURATION_KIND, AppliedConfiguration, self._host.read(path), where=path)
