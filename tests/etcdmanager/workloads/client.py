"""A Kubernetes client with which each actor has its own identity.

The API server takes the field manager from the User-Agent, which the project's own client does not let callers choose.
"""

from __future__ import annotations

import json
import ssl
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from http.client import HTTPException, HTTPSConnection, RemoteDisconnected

GROUP = "example.com"
MERGE = "application/merge-patch+json"
STRATEGIC = "application/strategic-merge-patch+json"
APPLY = "application/apply-patch+yaml"

_VERSIONS = {
    "v1": ("ConfigMap", "Endpoints", "Namespace", "Node", "Pod", "Service", "ServiceAccount"),
    "admissionregistration.k8s.io/v1": ("MutatingWebhookConfiguration",),
    "apiextensions.k8s.io/v1": ("CustomResourceDefinition",),
    "apps/v1": ("DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"),
    "autoscaling/v2": ("HorizontalPodAutoscaler",),
    "batch/v1": ("Job",),
    "coordination.k8s.io/v1": ("Lease",),
    "rbac.authorization.k8s.io/v1": ("Role", "RoleBinding"),
    f"{GROUP}/v1": ("Database", "Rollout", "Workflow"),
}
API_VERSIONS = {kind: version for version, kinds in _VERSIONS.items() for kind in kinds}
_CLUSTER_SCOPED = {"CustomResourceDefinition", "MutatingWebhookConfiguration", "Namespace", "Node"}


class ApiError(Exception):
    """A request failed. The status is 0 if there was no response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"HTTP {status}: {message}")
        self.status = status


class Connections:
    """The idle connections to one API server, which all clients and threads share."""

    def __init__(self, port: int, authority: bytes) -> None:
        self.port = port
        self.idle: deque[HTTPSConnection] = deque()
        self._tls = ssl.create_default_context(cadata=authority.decode())

    def open(self) -> HTTPSConnection:
        return HTTPSConnection("127.0.0.1", self.port, context=self._tls, timeout=30)

    def take(self) -> HTTPSConnection:
        try:
            return self.idle.pop()
        except IndexError:
            return self.open()

    def close(self) -> None:
        while self.idle:
            self.idle.pop().close()


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    connections: Connections
    token: str
    user_agent: str = "test"
    #: If this is empty, lists cover all namespaces.
    namespace: str = ""
    timeout_seconds: float = 30

    def acting_as(self, user_agent: str, **changes) -> Client:
        return replace(self, user_agent=user_agent, **changes)

    def within(self, namespace: str) -> Client:
        return replace(self, namespace=namespace)

    def find(self, kind: str, name: str) -> dict | None:
        """Return an object, or None if it does not exist."""
        try:
            return self.request("GET", self.path(kind, name))
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def read_list(self, kind: str, labels: str = "") -> dict:
        return self.request("GET", f"{self.path(kind)}?labelSelector={labels}")

    def items(self, kind: str, labels: str = "") -> list[dict]:
        return self.read_list(kind, labels)["items"]

    def create(self, document: dict) -> dict:
        return self.request("POST", self.path(document["kind"]), document)

    def update(self, document: dict) -> dict:
        return self.request("PUT", self.path(document["kind"], name_of(document)), document)

    def patch(self, kind: str, name: str, patch: dict, content_type: str = MERGE) -> dict:
        """Patch an object. The name may end with a subresource."""
        return self.request("PATCH", self.path(kind, name), patch, content_type)

    def apply(self, document: dict) -> dict:
        """Apply an object on the server side."""
        query = f"fieldManager={self.user_agent.partition('/')[0]}&force=true"
        return self.patch(document["kind"], f"{name_of(document)}?{query}", document, APPLY)

    def delete(self, kind: str, name: str, **options) -> None:
        """Delete an object if it exists."""
        try:
            self.request("DELETE", self.path(kind, name), {"propagationPolicy": "Background", **options})
        except ApiError as error:
            if error.status != 404:
                raise

    def watch(self, kind: str, version: str, seconds: int) -> Iterator[dict]:
        """Yield the events after a resource version, until the server ends the watch."""
        path = f"{self.path(kind)}?watch=true&resourceVersion={version}&timeoutSeconds={seconds}"
        try:
            with closing(self.connections.open()) as connection:
                connection.request("GET", path, headers=self._headers("application/json"))
                with connection.getresponse() as response:
                    if response.status != 200:
                        raise ApiError(response.status, path)
                    yield from map(json.loads, response)
        except (OSError, HTTPException, ValueError) as error:
            raise ApiError(0, f"{path}: {error}") from error

    def path(self, kind: str, name: str = "") -> str:
        version = API_VERSIONS[kind]
        root = "/api/v1" if version == "v1" else f"/apis/{version}"
        scope = f"/namespaces/{self.namespace}" if self.namespace and kind not in _CLUSTER_SCOPED else ""
        return f"{root}{scope}/{kind.lower().removesuffix('s')}s/{name}".removesuffix("/")

    def request(self, method: str, path: str, body: dict | None = None, content_type: str = "application/json") -> dict:
        connection = self.connections.take()
        is_reused = connection.sock is not None
        try:
            if not is_reused:
                connection.connect()
            connection.sock.settimeout(self.timeout_seconds)
            connection.request(method, path, body and json.dumps(body).encode(), self._headers(content_type))
            with connection.getresponse() as response:
                content = response.read()
        except (OSError, HTTPException) as error:
            connection.close()
            if is_reused and isinstance(error, RemoteDisconnected | ssl.SSLEOFError):
                return self.request(method, path, body, content_type)
            raise ApiError(0, f"{method} {path}: {error}") from error
        self.connections.idle.append(connection)
        if response.status >= 300:
            raise ApiError(response.status, f"{method} {path}: {content.decode()[:500]}")
        return json.loads(content)

    def _headers(self, content_type: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}", "User-Agent": self.user_agent, "Content-Type": content_type}


def build(kind: str, name: str, metadata: dict | None = None, **fields) -> dict:
    return {"apiVersion": API_VERSIONS[kind], "kind": kind, "metadata": {"name": name, **(metadata or {})}, **fields}


def name_of(document: dict) -> str:
    return document["metadata"]["name"]


def uid_of(document: dict) -> str:
    return document["metadata"]["uid"]


def is_deleting(document: dict) -> bool:
    return "deletionTimestamp" in document["metadata"]


def has_condition(document: dict, condition: str) -> bool:
    conditions = document.get("status", {}).get("conditions") or ()
    return any(one["type"] == condition and one["status"] == "True" for one in conditions)


def format_now() -> str:
    return f"{datetime.now(UTC):%FT%T.%fZ}"
