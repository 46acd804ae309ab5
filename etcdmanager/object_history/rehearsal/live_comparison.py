"""Find the types and fields of the live cluster that an older kube-apiserver would lose.

Reading an object does not reveal them. The older server skips unknown fields, and drops them at the next write. It
keeps the fields of a disabled feature in existing objects, so those are lost only when a pod is replaced.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial

from agents.errors import (
    AccessError,
    NotFoundError,
    SpecError,
    none_on_error,
)
from agents.kube.api import Document, KubeApi
from agents.values.counts import format_names
from etcdmanager.object_history.rehearsal.report import RehearsalReport

#: Unlike a Pod, a PodTemplate needs no service account or quota.
_TEMPLATES = "/api/v1/namespaces/default/podtemplates"
_WORKLOADS = (
    *(f"/apis/apps/v1/{name}" for name in ("deployments", "statefulsets", "daemonsets")),
    *("/apis/batch/v1/cronjobs", "/apis/batch/v1/jobs", "/api/v1/pods"),
)

_API_SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"
#: Selects the API versions of custom resources and aggregated servers.
_EXTENSIONS = "kube-aggregator.kubernetes.io/automanaged!=onstart"
_VERSION_PATH = re.compile(r"/(api|apis/[^/]+)/[^/]+")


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


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiVersion:
    """A built-in API version, as one server publishes it."""

    #: The kind of each resource.
    kinds: Mapping[str, str]
    #: The OpenAPI schemas by name.
    schemas: Mapping[str, Document]


def describe_api(api: KubeApi) -> dict[str, ApiVersion]:
    """Return a server's built-in API versions, by a path such as /apis/apps/v1."""
    return {
        path: ApiVersion(kinds=kinds, schemas=api.get(f"/openapi/v3{path}")["components"]["schemas"])
        for path, kinds in _discover(api)
    }


def compare_apis(
    older: Mapping[str, ApiVersion], live: KubeApi, page_sizes: Mapping[str, int], report: RehearsalReport
) -> None:
    """Report the types that only the live server has, and the new fields that its objects use.

    `page_sizes` has the resources whose objects are checked, by their path.
    """
    for path, kinds in _discover(live):
        known = older.get(path, ApiVersion(kinds={}, schemas={}))
        if removed := sorted(kind for resource, kind in kinds.items() if resource not in known.kinds):
            report.removed_types.append(f"{path.split('/', 2)[2]}: {', '.join(removed)}")
        for resource, kind in known.kinds.items():
            if (collection := f"{path}/{resource}") not in page_sizes or resource not in kinds:
                continue
            schema = next(item for name, item in known.schemas.items() if name.endswith(f".{kind}"))
            users = defaultdict(list)
            for item in live.iter_objects(collection, page_size=page_sizes[collection]):
                # Controllers derive the status, so nothing is lost with it.
                for name in set(_find_unknown_fields({**item, "status": None}, schema, known.schemas)):
                    users[name].append(
                        f"{item['metadata'].get('namespace', '')}/{item['metadata']['name']}".lstrip("/")
                    )
            report.losses |= {f"field {kind}{field}": format_names(names) for field, names in sorted(users.items())}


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
    except SpecError, AccessError:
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


def _discover(api: KubeApi) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the path of each built-in API version, and the kind of each of its resources."""
    specs = (service["spec"] for service in api.iter_objects(_API_SERVICES, labels=_EXTENSIONS))
    extensions = {f"/apis/{spec.get('group')}/{spec['version']}" for spec in specs}
    # Unlike /apis, this list does not depend on the APIServices, which a server of another version may have changed.
    for path in sorted(set(filter(_VERSION_PATH.fullmatch, api.get("/")["paths"])) - extensions):
        if found := none_on_error(NotFoundError, partial(api.get, path)):
            yield path, {item["name"]: item["kind"] for item in found["resources"] if "/" not in item["name"]}


def _find_unknown_fields(value: object, schema: Document, schemas: Mapping[str, Document]) -> Iterator[str]:
    """Yield the paths, such as .spec.containers[].name, of the fields that are set but are not in the schema."""
    if reference := schema.get("allOf", [schema])[0].get("$ref"):
        schema = schemas[reference.rpartition("/")[2]]
    if isinstance(value, dict) and "properties" in schema:
        for name, item in value.items():
            if name in schema["properties"]:
                yield from (
                    f".{name}{rest}" for rest in _find_unknown_fields(item, schema["properties"][name], schemas)
                )
            elif item is not None:
                yield f".{name}"
    elif isinstance(value, dict | list) and (element := schema.get("items") or schema.get("additionalProperties")):
        for item in value.values() if isinstance(value, dict) else value:
            yield from (f"[]{rest}" for rest in _find_unknown_fields(item, element, schemas))
