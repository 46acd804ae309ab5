"""A fake Kubernetes API server on loopback, with discovery, objects, selectors, patches and server-side apply.

    cluster = KubeCluster()
    with cluster.serve() as url:
        …
    cluster.objects["/api/v1/namespaces/kube-system"]

Server-side apply implements only field ownership: a field is removed when its only owner stops applying it. Each list
counts as a single field.
"""

from __future__ import annotations

import copy
import itertools
import json
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qs, urlsplit

from tests.support.http import FakeResponse, HttpServer, Request, http_server

Document = dict[str, Any]

#: Each entry is (group and version, plural, kind, whether it is namespaced).
KINDS = (
    ("v1", "namespaces", "Namespace", False),
    ("v1", "nodes", "Node", False),
    ("v1", "configmaps", "ConfigMap", True),
    ("v1", "secrets", "Secret", True),
    ("v1", "services", "Service", True),
    ("v1", "serviceaccounts", "ServiceAccount", True),
    ("apps/v1", "deployments", "Deployment", True),
    ("apps/v1", "daemonsets", "DaemonSet", True),
    ("apiextensions.k8s.io/v1", "customresourcedefinitions", "CustomResourceDefinition", False),
    ("admissionregistration.k8s.io/v1", "validatingwebhookconfigurations", "ValidatingWebhookConfiguration", False),
    ("coordination.k8s.io/v1", "leases", "Lease", True),
    ("certificates.k8s.io/v1", "certificatesigningrequests", "CertificateSigningRequest", False),
)


class _ApiStatusError(Exception):
    """Makes the server respond with an error status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


#: The path for authorization checks. The server does not store these objects.
ACCESS_REVIEWS = "/apis/authorization.k8s.io/v1/subjectaccessreviews"


@dataclass(slots=True)
class KubeCluster:
    """The cluster's objects by path. A test may read and change them while the server runs."""

    version: str = "v1.36.2"
    objects: dict[str, Document] = field(default_factory=dict)
    kinds: list[tuple[str, str, str, bool]] = field(default_factory=lambda: list(KINDS))
    #: Error responses by request path, as (status, message). They stay in effect until the test removes them.
    refusals: dict[str, tuple[int, str]] = field(default_factory=dict)
    #: Whether RBAC roles are loaded. If not, access reviews are denied.
    has_roles: bool = True
    #: A hook that modifies each object after it is applied, for example to add its status.
    react: Callable[[Document], None] = lambda _: None
    _versions: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    _lock: threading.RLock = field(default_factory=threading.RLock)

    def __post_init__(self) -> None:
        self.put(
            "/api/v1/namespaces/kube-system",
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}},
        )

    @contextmanager
    def serve(self) -> Iterator[HttpServer]:
        """Serve the cluster over plain HTTP."""
        with http_server(self.answer) as server:
            yield server

    def put(self, path: str, document: Document) -> Document:
        """Store an object."""
        number = str(next(self._versions))
        metadata = document.setdefault("metadata", {})
        metadata["resourceVersion"] = number
        metadata.setdefault("uid", f"uid-{number}")
        self.objects[path] = document
        return document

    def node(self, name: str, **labels: str) -> None:
        """Register a node."""
        self.put(
            f"/api/v1/nodes/{name}", {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}}
        )

    def answer(self, asked: Request) -> FakeResponse:
        """Handle one request."""
        with self._lock:
            try:
                reviewed = {"status": {"allowed": self.has_roles}}
                status, document = (201, reviewed) if asked.path == ACCESS_REVIEWS else self._dispatch(asked)
            except _ApiStatusError as refusal:
                status, document = refusal.status, {"kind": "Status", "code": refusal.status, "message": str(refusal)}
            return FakeResponse(
                status=status, body=json.dumps(document).encode(), headers={"Content-Type": "application/json"}
            )

    def _dispatch(self, request: Request) -> tuple[int, Document]:
        parts = urlsplit(request.path)
        path = parts.path
        query = {name: values[0] for name, values in parse_qs(parts.query).items()}
        if path in self.refusals:
            raise _ApiStatusError(*self.refusals[path])
        if request.method == "GET" and (listed := self._discovery(path)) is not None:
            return 200, listed
        self._require_kind(path)
        body = json.loads(request.body) if request.body else {}
        match request.method:
            case "GET":
                return 200, self._get(path, query)
            case "POST":
                return 201, self._create(path, body)
            case "PATCH" if "apply-patch" in request.headers["content-type"]:
                return 200, self._apply(path, body, query["fieldManager"])
            case "PATCH":
                return 200, self._merge(path, body)
            case "DELETE":
                return 200, self._delete(path, body)
        raise _ApiStatusError(405, "the server does not allow this method on the requested resource")

    def _discovery(self, path: str) -> Document | None:
        if path == "/version":
            return {"gitVersion": self.version}
        base = path.removeprefix("/apis/").removeprefix("/api/")
        here = [item for item in self.kinds if item[0] == base]
        if here:
            return {
                "resources": [
                    {"name": plural, "kind": kind, "namespaced": namespaced} for _, plural, kind, namespaced in here
                ]
            }
        versions = sorted({item[0] for item in self.kinds if "/" in item[0] and item[0].split("/")[0] == base})
        if path.startswith("/apis/") and versions:
            return {
                "preferredVersion": {"groupVersion": versions[0]},
                "versions": [{"groupVersion": version} for version in versions],
            }
        return None

    def _require_kind(self, path: str) -> None:
        if not any(
            path.startswith((f"/api/{item[0]}/", f"/apis/{item[0]}/")) and f"/{item[1]}" in path for item in self.kinds
        ):
            raise _ApiStatusError(404, "the server could not find the requested resource")

    def _get(self, path: str, query: Mapping[str, str]) -> Document:
        if path in self.objects:
            return self.objects[path]
        plural = path.rpartition("/")[2]
        if not any(item[1] == plural for item in self.kinds):
            raise _ApiStatusError(404, f"{path} not found")
        base = path.removesuffix(f"/{plural}")
        below = {
            key: item
            for key, item in self.objects.items()
            if key.startswith(f"{base}/") and key.rpartition("/")[0].endswith(f"/{plural}")
        }
        items = [item for item in below.values() if _matches_selector(item, query.get("labelSelector", ""))]
        return {"metadata": {}, "items": items}

    def _create(self, path: str, document: Document) -> Document:
        path = f"{path}/{document['metadata']['name']}"
        if path in self.objects:
            raise _ApiStatusError(409, f"{path} already exists")
        return self.put(path, document)

    def _merge(self, path: str, patch: Document) -> Document:
        # Subresources are stored in their parent object.
        path = path.removesuffix("/approval").removesuffix("/status")
        existing = self._copy_existing(path)
        expected_version = (patch.get("metadata") or {}).get("resourceVersion")
        if expected_version not in {None, existing["metadata"]["resourceVersion"]}:
            raise _ApiStatusError(409, "the object has been modified; please apply your changes to the latest version")
        return self.put(path, merge_patch(existing, patch))

    def _apply(self, path: str, document: Document, manager: str) -> Document:
        existing = copy.deepcopy(self.objects.get(path, {}))
        entries = existing.get("metadata", {}).get("managedFields") or []
        applied = {key: value for key, value in document.items() if key not in {"apiVersion", "kind", "metadata"}}
        applied["metadata"] = {
            key: value for key, value in document["metadata"].items() if key not in {"name", "namespace"}
        }
        fields = _to_fields_v1(applied)
        others = [entry for entry in entries if (entry["manager"], entry["operation"]) != (manager, "Apply")]
        own_entries = [entry for entry in entries if entry not in others]
        for entry in own_entries:
            gone = (
                _leaf_paths(entry["fieldsV1"])
                - _leaf_paths(fields)
                - {path for other in others for path in _leaf_paths(other["fieldsV1"])}
            )
            for names in gone:
                _remove(existing, names)
        result = merge_patch(existing, document)
        entry = {
            "manager": manager,
            "operation": "Apply",
            "apiVersion": document["apiVersion"],
            "fieldsType": "FieldsV1",
            "fieldsV1": fields,
        }
        result["metadata"]["managedFields"] = [*others, entry]
        self.react(result)
        return self.put(path, result)

    def _delete(self, path: str, options: Document) -> Document:
        existing = self._copy_existing(path)
        if (options.get("preconditions") or {}).get("uid") not in {None, existing["metadata"]["uid"]}:
            raise _ApiStatusError(409, "the UID in the precondition does not match the UID in record")
        return self.objects.pop(path)

    def _copy_existing(self, path: str) -> Document:
        if path not in self.objects:
            raise _ApiStatusError(404, f"{path} not found")
        return copy.deepcopy(self.objects[path])


def _matches_selector(document: Document, selector: str) -> bool:
    labels = document["metadata"].get("labels") or {}
    terms = [term.partition("=") for term in selector.split(",") if term]
    return all(name in labels and (not equals or labels[name] == value) for name, equals, value in terms)


def merge_patch(document: Document, patch: Mapping[str, Any]) -> Document:
    """Apply a JSON merge patch (RFC 7386)."""
    result = dict(document)
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            below = result.get(key)
            result[key] = (
                merge_patch(below if isinstance(below, dict) else {}, value) if isinstance(value, dict) else value
            )
    return result


def _to_fields_v1(document: Mapping[str, Any]) -> Document:
    """Return the fieldsV1 representation of a document."""
    return {f"f:{key}": _to_fields_v1(value) if isinstance(value, dict) else {} for key, value in document.items()}


def _leaf_paths(fields: Mapping[str, Any], above: tuple[str, ...] = ()) -> set[tuple[str, ...]]:
    """Return the paths of all leaves in a fieldsV1 tree."""
    leaves: set[tuple[str, ...]] = set()
    for key, below in fields.items():
        here = above if key == "." else (*above, key.removeprefix("f:"))
        leaves |= _leaf_paths(below, here) if below else {here}
    return leaves


def _remove(document: Document, names: tuple[str, ...]) -> None:
    for name in names[:-1]:
        document = document.get(name) or {}
    document.pop(names[-1], None)
