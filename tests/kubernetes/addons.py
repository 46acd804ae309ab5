"""The test cluster's addon channel, in kops' format: the required addons and a web server on each node."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence

from agents.codec.documents import dump_yaml
from examples.state_store import addons as example
from tests.kubernetes.assets import HELLO

RBAC = "kubelet-api.rbac.addons.k8s.io"
WEB = "hello.addons.example.com"
#: The Service's cluster IP, which is reachable only through kube-proxy.
SERVICE_ADDRESS = "100.64.7.7"
APP = {"app": "hello"}

#: Allows the API server to request logs from kubelets.
BINDING = {
    "apiVersion": "rbac.authorization.k8s.io/v1",
    "kind": "ClusterRoleBinding",
    "metadata": {"name": "kops:system:kubelet-api-admin"},
    "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:kubelet-api-admin"},
    "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "kubelet-api"}],
}
CONTAINER = {
    "name": "hello",
    "image": HELLO,
    "readinessProbe": {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1},
    "resources": {"requests": {"cpu": "10m"}, "limits": {"memory": "50Mi"}},
}
WEB_SERVER = {
    "apiVersion": "apps/v1",
    "kind": "DaemonSet",
    "metadata": {"name": "hello", "namespace": "default"},
    "spec": {
        "selector": {"matchLabels": APP},
        "template": {"metadata": {"labels": APP}, "spec": {"containers": [CONTAINER]}},
    },
}
SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "hello", "namespace": "default"},
    "spec": {"clusterIP": SERVICE_ADDRESS, "selector": APP, "ports": [{"port": 80, "targetPort": 8080}]},
}


def blobs() -> dict[str, bytes]:
    """Return the channel and its manifests, by their keys in the state store."""
    manifests = {
        f"{RBAC}/k8s-1.9.yaml": _manifest(RBAC, BINDING),
        example.MANIFEST: example.build_addon_manifest(),
        f"{WEB}/v1.yaml": _manifest(WEB, WEB_SERVER, SERVICE),
    }
    entries = [_entry(path, content) for path, content in manifests.items()]
    channel = {"kind": "Addons", "metadata": {"name": "bootstrap"}, "spec": {"addons": entries}}
    return {"addons/bootstrap-channel.yaml": dump_yaml(channel).encode()} | {
        f"addons/{path}": each for path, each in manifests.items()
    }


def names() -> Sequence[str]:
    """Return the names of the addons that the cluster must install."""
    return RBAC, WEB, example.NAME


def _manifest(addon: str, *objects: Mapping[str, object]) -> bytes:
    labels = {"addon.kops.k8s.io/name": addon, "app.kubernetes.io/managed-by": "kops", "k8s-addon": addon}
    labelled = ({**each, "metadata": {**each["metadata"], "labels": labels}} for each in objects)
    return "---\n".join(dump_yaml(each) for each in labelled).encode()


def _entry(path: str, content: bytes) -> dict[str, object]:
    name, _, file = path.partition("/")
    return {
        "id": file.removesuffix(".yaml"),
        "manifest": path,
        "manifestHash": hashlib.sha256(content).hexdigest(),
        "name": name,
        "selector": {"k8s-addon": name},
    }
