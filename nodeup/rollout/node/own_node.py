"""This machine's Node in the API server, accessed with kubelet's credentials."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from datetime import timedelta

from agents.clock import Clock
from agents.errors import AccessError, AgentError, NotFoundError, SpecError
from agents.host.protocol import Host
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import Document, KubeApi
from agents.kube.node_annotations import (
    CONFIGURATION_ANNOTATION,
    TASK_ANNOTATION,
    TASK_STATUS_ANNOTATION,
    AppliedConfiguration,
    DeployRequest,
    TaskPhase,
    TaskStatus,
    format_annotation,
    get_annotation,
)
from agents.kube.renewals import NODE_USER_PREFIX
from agents.pki.keypair import get_common_name, load_certificate
from agents.waiting import delays_within, retry
from nodeup.rollout.model.store import annotate_node, write_result
from nodeup.rollout.model.task import Preview, TaskResult
from nodeup.rollout.node.journal import Outcome
from nodeup.rollout.node.messages import sanitize_details, sanitize_message

log = logging.getLogger(__name__)

KUBELET_KUBECONFIG = "/var/lib/kubelet/kubeconfig"
#: Short, because the API server may be restarting, and no request must delay a rollback.
_REQUEST_TIMEOUT = timedelta(seconds=5)
_RETRY_DELAY = timedelta(milliseconds=500)
#: After this time the process exits, and protokube starts it again.
_RETRY_TIMEOUT = timedelta(minutes=5)
#: The time that an API server may take to see a new Role, or to fill its caches after a restart.
_PERMISSION_DELAY = timedelta(seconds=10)


class OwnNode:
    """A client for this machine's Node and for the status and result of its task."""

    def __init__(self, host: Host, clock: Clock, name: str) -> None:
        self._host = host
        self._clock = clock
        self._api: KubeApi | None = None
        self._last_status: TaskStatus | None = None
        self.name = name
        self.path = f"/api/v1/nodes/{name}"
        #: The values to remove from every report.
        self.secrets: Collection[bytes] = ()

    def close(self) -> None:
        """Close the connection. The next request reads the kubeconfig again, which an apply may have changed."""
        if self._api is not None:
            self._api.close()
            self._api = None

    def call[T](self, request: Callable[[KubeApi], T]) -> T:
        """Send a request once."""
        if self._api is None:
            self._api = KubeApi(read_kubeconfig_access(self._host, KUBELET_KUBECONFIG), timeout=_REQUEST_TIMEOUT)
        try:
            return request(self._api)
        except AgentError:
            self.close()
            raise

    def call_with_retries[T](self, request: Callable[[KubeApi], T]) -> T:
        """Send a request until the API server is back. A denied request is retried only for `_PERMISSION_DELAY`."""
        denied_since: float | None = None

        def is_final(error: AgentError) -> bool:
            nonlocal denied_since
            now = self._clock.monotonic()
            denied_since = (denied_since or now) if isinstance(error, AccessError) else None
            is_denied = denied_since is not None and now - denied_since >= _PERMISSION_DELAY.total_seconds()
            return is_denied or not error.code.startswith("kube-") or isinstance(error, NotFoundError | SpecError)

        return retry(
            lambda: self.call(request),
            on=AgentError,
            is_final=is_final,
            delays=delays_within(self._clock, _RETRY_TIMEOUT, _RETRY_DELAY),
            sleep=self._clock.sleep,
        )

    def read(self) -> Document:
        """Return the Node."""
        return self.call_with_retries(lambda api: api.get(self.path))

    def is_withdrawn(self, task_id: str) -> bool:
        """Return True if the Node no longer announces the task. Return False if the API server does not respond."""
        try:
            return get_annotation(self.call(lambda api: api.get(self.path)), TASK_ANNOTATION) != task_id
        except AgentError as error:
            return isinstance(error, NotFoundError)

    def report_progress(
        self,
        task_id: str,
        message: str,
        phase: TaskPhase = TaskPhase.RUNNING,
        *,
        deploy_request: DeployRequest | None = None,
    ) -> None:
        """Report the current step, unless it is reported already. The task continues if the request fails."""
        message = sanitize_message(message, self.secrets)
        status = TaskStatus(task=task_id, phase=phase, message=message, deploy_request=deploy_request)
        if status == self._last_status:
            return
        log.info("task %s: %s", task_id, status.message)
        try:
            self.call(lambda api: annotate_node(api, self.name, {TASK_STATUS_ANNOTATION: format_annotation(status)}))
            self._last_status = status
        except AgentError as error:
            log.info("cannot report the progress of task %s: %s", task_id, error)

    def report_start(self, task_id: str) -> None:
        """Report that the node is about to change, or raise AgentError.

        The coordinator does not blame the change for the loss of a node that has not reported this.
        """
        status = TaskStatus(task=task_id, phase=TaskPhase.RUNNING, message="starting")
        annotations = {TASK_STATUS_ANNOTATION: format_annotation(status)}
        self.call_with_retries(lambda api: annotate_node(api, self.name, annotations))
        self._last_status = status

    def report_outcome(
        self,
        task_id: str,
        outcome: Outcome,
        *,
        node_uid: str,
        preview: Preview | None = None,
        applied: AppliedConfiguration | None = None,
    ) -> None:
        """Store the result, then set the final status and the node's configuration in a single patch."""
        status = TaskStatus(task=task_id, phase=outcome.phase, message=sanitize_message(outcome.message, self.secrets))
        log.info("task %s: %s %s", task_id, status.phase.value, status.message)
        details = sanitize_details(outcome.details, self.secrets)
        unproven = outcome.unproven and tuple(sanitize_message(line, self.secrets) for line in outcome.unproven)
        result = TaskResult(
            task=task_id, preview=preview, details=details, findings=outcome.findings, unproven=unproven
        )
        annotations = {TASK_STATUS_ANNOTATION: format_annotation(status)}
        if applied is not None:
            annotations[CONFIGURATION_ANNOTATION] = format_annotation(applied)
        try:
            if outcome.phase is not TaskPhase.REFUSED and not self.is_withdrawn(task_id):
                self.call_with_retries(lambda api: write_result(api, result, node_uid=node_uid))
        except (AccessError, NotFoundError, SpecError) as error:
            log.warning("cannot store the result of task %s, which may have been withdrawn: %s", task_id, error)
        try:
            self.call_with_retries(lambda api: annotate_node(api, self.name, annotations))
        except NotFoundError as error:
            log.warning("cannot report the status of task %s: %s", task_id, error)


def read_node_name(host: Host) -> str:
    """Return the name of this machine's Node, according to kubelet's client certificate."""
    user = get_common_name(load_certificate(read_kubeconfig_access(host, KUBELET_KUBECONFIG).certificate))
    if not user.startswith(NODE_USER_PREFIX):
        raise SpecError(
            f"{KUBELET_KUBECONFIG} has a certificate for {user!r}, expected {NODE_USER_PREFIX}<name>",
            hint="run `nodeup apply` to write the file again",
        )
    return user.removeprefix(NODE_USER_PREFIX)
