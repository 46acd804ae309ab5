"""Keep the configuration annotation of this machine's Node equal to the file that nodeup writes."""

from __future__ import annotations

import logging
import random
from collections.abc import Iterator
from datetime import timedelta

from agents.clock import Clock
from agents.codec.versioned_json import load_versioned_json
from agents.errors import AgentError, ConflictError
from agents.host.protocol import Host
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import KubeApi
from agents.kube.node_annotations import (
    APPLIED_CONFIGURATION_FILE,
    APPLIED_CONFIGURATION_KIND,
    CONFIGURATION_ANNOTATION,
    TASK_JOURNAL_FILE,
    AppliedConfiguration,
    format_annotation,
)
from agents.retry import backoff
from protokube.watch.node import KUBELET_KUBECONFIG, NODES_PATH, LocalNode

log = logging.getLogger(__name__)

_REQUEST_TIMEOUT = timedelta(seconds=5)


class ConfigurationReporter:
    """Writes the annotation when it differs from the file.

    nodeup also writes both at the end of a task. The reporter cannot replace that value with an older one, because it
    reads the file after it has received the Node, and its patch fails if the Node has changed since.
    """

    def __init__(self, host: Host, clock: Clock) -> None:
        self._host, self._clock = host, clock
        #: The resource version of the last Node that a patch has made or found outdated.
        self._outdated_version = ""
        self._delays = _new_backoff()
        self._next_attempt = 0.0
        #: The reason why the last attempt failed, or "".
        self.error = ""

    def reconcile(self, node: LocalNode) -> None:
        """Update the annotation of `node` if necessary."""
        if node.resource_version == self._outdated_version or self._clock.monotonic() < self._next_attempt:
            return
        try:
            applied = self._read_applied_configuration()
            if applied is not None and applied != node.applied:
                self._write_annotation(node, applied)
        except AgentError as error:
            if not self.error:
                log.warning("failed to report the node's configuration, retrying: %s", error)
            self.error = str(error)
            self._next_attempt = self._clock.monotonic() + next(self._delays).total_seconds()
        else:
            self.error, self._delays = "", _new_backoff()

    def _read_applied_configuration(self) -> AppliedConfiguration | None:
        """Return the configuration to report, or None if nodeup has not written one or is in the middle of a task."""
        if self._host.stat(TASK_JOURNAL_FILE) is not None or self._host.stat(APPLIED_CONFIGURATION_FILE) is None:
            return None
        content = self._host.read(APPLIED_CONFIGURATION_FILE)
        return load_versioned_json(
            APPLIED_CONFIGURATION_KIND, AppliedConfiguration, content, where=APPLIED_CONFIGURATION_FILE
        )

    def _write_annotation(self, node: LocalNode, applied: AppliedConfiguration) -> None:
        annotations = {CONFIGURATION_ANNOTATION: format_annotation(applied)}
        patch = {"metadata": {"resourceVersion": node.resource_version, "annotations": annotations}}
        try:
            with KubeApi(read_kubeconfig_access(self._host, KUBELET_KUBECONFIG), timeout=_REQUEST_TIMEOUT) as api:
                api.patch(f"{NODES_PATH}/{node.name}", patch)
        except ConflictError:
            log.debug("the Node has changed, so its annotation is compared again after the next watch event")
        else:
            log.info("reported configuration revision %s on Node %s", applied.revision[:12], node.name)
        self._outdated_version = node.resource_version


def _new_backoff() -> Iterator[timedelta]:
    return backoff(first=timedelta(seconds=2), cap=timedelta(minutes=1), random=random.random)
