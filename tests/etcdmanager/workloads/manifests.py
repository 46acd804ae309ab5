"""The objects that the histories declare."""

from __future__ import annotations

from tests.etcdmanager.workloads.client import API_VERSIONS, GROUP, build, name_of, uid_of

#: The kind of each application. The name of an application is also its `app` label and its image repository.
APPLICATIONS = {
    "web": "Deployment",
    "shop": "Rollout",
    "queue": "StatefulSet",
    "logs": "DaemonSet",
    "db": "Database",
    "db-operator": "Deployment",
    "preview": "Deployment",
}
OPERATOR = "db-operator"
CUSTOM_KINDS = ("Database", "Rollout", "Workflow")
_READ_AND_WRITE = ["get", "list", "watch", "create", "update", "patch", "delete"]
#: The resources that each ServiceAccount may change, by API group.
PERMISSIONS = {
    OPERATOR: {
        GROUP: [f"{kind.lower()}s{part}" for kind in CUSTOM_KINDS for part in ("", "/status")],
        "apps": ["replicasets", "statefulsets"],
        "": ["configmaps", "endpoints", "pods"],
        "coordination.k8s.io": ["leases"],
    },
    "db": {"": ["configmaps", "endpoints"], "coordination.k8s.io": ["leases"]},
}


def build_definition(kind: str) -> dict:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}
    names = {"kind": kind, "plural": f"{kind.lower()}s"}
    spec = {"group": GROUP, "scope": "Namespaced", "names": names, "versions": [version]}
    return build("CustomResourceDefinition", f"{names['plural']}.{GROUP}", spec=spec)


def build_account(name: str, resources: dict[str, list[str]]) -> list[dict]:
    rules = [{"apiGroups": [group], "resources": names, "verbs": _READ_AND_WRITE} for group, names in resources.items()]
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name}
    return [
        build("ServiceAccount", name),
        build("Role", name, rules=rules),
        build("RoleBinding", name, roleRef=role, subjects=[{"kind": "ServiceAccount", "name": name}]),
    ]


def build_workload(kind: str, app: str, image: str, replicas: int | None) -> dict:
    """Return a workload. If `replicas` is None, the manifest leaves that field to an autoscaler."""
    spec = {"selector": {"matchLabels": {"app": app}}, "template": build_template(app, image)}
    if replicas is not None and kind != "DaemonSet":
        spec["replicas"] = replicas
    return build(kind, app, {"labels": {"app": app}}, spec=spec)


def build_template(app: str, image: str) -> dict:
    metadata = {"labels": {"app": app}}
    account = app if app in PERMISSIONS else "default"
    container = {"name": "main", "image": image}
    return {"metadata": metadata, "spec": {"serviceAccountName": account, "containers": [container]}}


def image_of(workload: dict) -> str:
    return workload["spec"]["template"]["spec"]["containers"][0]["image"]


def build_service(app: str) -> dict:
    return build("Service", app, spec={"selector": {"app": app}, "ports": [{"port": 80}]})


def build_autoscaler(app: str) -> dict:
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": app}
    return build("HorizontalPodAutoscaler", app, spec={"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 10})


def build_task(work: str) -> dict:
    spec = {"restartPolicy": "Never", "containers": [{"name": "main", "image": "task"}]}
    return {"metadata": {"labels": {"work": work}}, "spec": spec}


def build_work(kind: str, name: str) -> dict:
    """Return a Job or a Workflow."""
    return build(kind, name, spec={"template": build_task(name)})


def build_owner(kind: str, owner: dict) -> dict:
    reference = {"apiVersion": API_VERSIONS[kind], "kind": kind, "name": name_of(owner), "uid": uid_of(owner)}
    return {"ownerReferences": [{**reference, "controller": True, "blockOwnerDeletion": True}]}
