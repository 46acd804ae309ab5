"""Provide the TLS client settings for requests to the API servers.

kops disables anonymous requests, so the balancer uses the certificate in kubelet's kubeconfig and reloads it when the
file changes. Until that file exists, requests are unauthenticated and show only whether a server is up.
"""

from __future__ import annotations

import logging
import ssl

from agents.errors import AgentError, NotFoundError
from agents.host.protocol import Host
from agents.kube.access import read_kubeconfig_access
from agents.net.tls import create_client_context, create_unverified_context, load_client_certificate

log = logging.getLogger(__name__)

KUBECONFIG = "/var/lib/kubelet/kubeconfig"


class NodeTlsIdentity:
    """The TLS client settings that authenticate as this node."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._content = b""
        self._context = _build_anonymous_context()
        self._last_error = ""

    def current_context(self) -> ssl.SSLContext:
        """Return the current TLS context, which is the same object until the kubeconfig changes.

        If the kubeconfig cannot be read, the previous context is kept.
        """
        problem = ""
        try:
            content = self._host.read(KUBECONFIG)
            if content != self._content:
                self._context = _build_node_context(self._host)
                self._content = content
        except NotFoundError:
            # nodeup has not written the kubeconfig yet.
            pass
        except (AgentError, OSError) as error:
            problem = str(error)
        if problem and problem != self._last_error:
            log.warning(
                "cannot reload this node's certificate, keeping the previous TLS settings for API server checks: %s",
                problem,
            )
        self._last_error = problem
        return self._context


def _build_anonymous_context() -> ssl.SSLContext:
    """Build a TLS context with no client certificate and no server verification.

    It is used before the cluster's CA is known. No secrets are sent over it, and responses are not trusted.
    """
    return create_unverified_context()


def _build_node_context(host: Host) -> ssl.SSLContext:
    access = read_kubeconfig_access(host, KUBECONFIG)
    context = create_client_context(access.authority)
    load_client_certificate(context, access.certificate, access.key)
    return context
