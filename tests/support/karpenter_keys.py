"""The smallest Kubernetes data of which a restore keeps objects: the namespace kube-system, and NodeClaims."""

from __future__ import annotations

import json
import uuid


def _encode_field(number: int, content: bytes) -> bytes:
    assert len(content) < 128, "the length must fit into one byte"
    return bytes([number << 3 | 2, len(content)]) + content


def make_system_namespace() -> tuple[bytes, bytes]:
    """Return the key and the protobuf value of kube-system, with only the fields that identify the cluster."""
    metadata = _encode_field(1, b"kube-system") + _encode_field(5, b"5b0f3c52-7d0e-4a55-9d3c-2f6a1c9e8b41")
    type_meta = _encode_field(1, b"v1") + _encode_field(2, b"Namespace")
    envelope = _encode_field(1, type_meta) + _encode_field(2, _encode_field(1, metadata))
    return b"/registry/namespaces/kube-system", b"k8s\0" + envelope


def make_node_claim(number: int) -> tuple[bytes, bytes]:
    """Return the key and the value of a launched NodeClaim. The API server stores custom resources as JSON."""
    name = f"default-{number:05}"
    claim = {
        "apiVersion": "karpenter.sh/v1",
        "kind": "NodeClaim",
        "metadata": {"name": name, "uid": str(uuid.UUID(int=number, version=4))},
        "spec": {
            "nodeClassRef": {"group": "karpenter.k8s.aws", "kind": "EC2NodeClass", "name": "default"},
            "requirements": [],
        },
        "status": {"providerID": f"aws:///us-east-1a/i-{number:017x}"},
    }
    return f"/registry/karpenter.sh/nodeclaims/{name}".encode(), json.dumps(claim, separators=(",", ":")).encode()
