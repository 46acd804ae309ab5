"""Build and parse the Secrets in which a rollout keeps all of its data.

Write access to these objects controls the nodes. They are Secrets in kube-system, because the right to write those
already amounts to cluster administration, which is not true for ConfigMaps or for other namespaces.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from contextlib import suppress

from agents.errors import NotFoundError, VerificationError
from agents.kube.api import Document, KubeApi
from agents.kube.node_annotations import ROLLOUT_NAMESPACE

SECRETS_PATH = f"/api/v1/namespaces/{ROLLOUT_NAMESPACE}/secrets"
_TYPE_PREFIX = "node-agents.kops.k8s.io/"


def format_secret_type(kind: str) -> str:
    """Return the type of the Secrets of a kind, such as "task". The type of a Secret cannot be changed."""
    return f"{_TYPE_PREFIX}{kind}"


def build_secret(name: str, kind: str, data: Mapping[str, bytes]) -> Document:
    """Return a Secret of the given kind."""
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name},
        "type": format_secret_type(kind),
        "data": {key: base64.b64encode(value).decode() for key, value in data.items()},
    }


def get_secret_value(secret: Document, kind: str, key: str) -> bytes:
    """Return a value of a Secret, or b"" if it has none. Raise VerificationError if the Secret has another kind."""
    if secret.get("type") != format_secret_type(kind):
        raise VerificationError(
            f"Secret {ROLLOUT_NAMESPACE}/{secret['metadata']['name']} has type {secret.get('type')}, "
            f"expected {format_secret_type(kind)}"
        )
    return base64.b64decode((secret.get("data") or {}).get(key) or "")


def delete_if_exists(api: KubeApi, path: str, *, uid: str = "") -> None:
    """Delete an object unless it is already gone. Raise ConflictError if `uid` is given and does not match."""
    with suppress(NotFoundError):
        api.delete(path, uid=uid)
