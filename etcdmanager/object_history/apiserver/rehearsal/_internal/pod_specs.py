"""Find the fields that an older kube-apiserver would remove from new pods.

A server keeps the fields of a disabled feature in existing objects, so they are lost only when a pod is replaced.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from agents.errors import AccessError, SpecError
from agents.kube.api import Document, KubeApi
from agents.values.names import format_names

#: Unlike a Pod, a PodTemplate needs no service account or quota.
_TEMPLATES = "/api/v1/namespaces/default/podtemplates"
_WORKLOADS = (
    *(f"/apis/apps/v1/{name}" for name in ("deployments", "statefulsets", "daemonsets")),
    *("/apis/batch/v1/cronjobs", "/apis/batch/v1/jobs", "/api/v1/pods"),
)


def find_pod_losses(scratch: KubeApi, page_sizes: Mapping[str, int]) -> dict[str, str]:
    """Return each lost field with some of its workloads. One pod is tried for each combination of fields."""
    tried: dict[frozenset[str], list[str]] = {}
    users = defaultdict(list)
    for path in (path for path in _WORKLOADS if path in page_sizes):
        for item in scratch.iter_objects(path, page_size=page_sizes[path]):
            spec = _extract_pod_spec(item["spec"])
            metadata = item["metadata"]
            if (fields := frozenset(_list_fields(spec))) not in tried:
                tried[fields] = _try_pod(scratch, spec, fields)
            for loss in tried[fields]:
                users[loss].append(f"{path.rpartition('/')[2]} {metadata['namespace']}/{metadata['name']}")
    return {loss: format_names(names) for loss, names in sorted(users.items())}


def _extract_pod_spec(spec: Document) -> Document:
    claims = [claim["metadata"].get("name") for claim in spec.get("volumeClaimTemplates", ())]
    while template := spec.get("jobTemplate") or spec.get("template"):
        spec = template["spec"]
    volumes = [volume for volume in spec.get("volumes", ()) if volume["name"] not in claims]
    volumes += [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    return {**spec, "volumes": volumes, "ephemeralContainers": []}


def _try_pod(scratch: KubeApi, spec: Document, fields: frozenset[str]) -> list[str]:
    template = {"metadata": {"generateName": "rehearsal-"}, "template": {"spec": spec}}
    try:
        created = scratch.create(_TEMPLATES, template, {"dryRun": "All"})
    except (SpecError, AccessError):
        # The error may quote a value.
        return ["new pods, because the server rejects their spec"]
    lost = fields.difference(_list_fields(created["template"]["spec"]))
    return [f"field {path} of new pods" for path in lost if not any(path.startswith(f"{other}.") for other in lost)]


def _list_fields(value: object, path: str = "spec") -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _list_fields(item, path)
    elif value not in ({}, None):
        yield path
        for name, item in value.items() if isinstance(value, dict) else ():
            yield from _list_fields(item, f"{path}.{name}")
