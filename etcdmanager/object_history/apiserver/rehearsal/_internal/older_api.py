"""Find the types and fields of the live cluster that an older kube-apiserver does not know.

Reading an object does not reveal them. The older server skips unknown fields, and drops them at the next write.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial

from agents.errors import NotFoundError, none_on_error
from agents.kube.api import Document, KubeApi
from agents.values.names import format_names
from etcdmanager.object_history.apiserver.rehearsal._internal.report import RehearsalReport

_API_SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"
#: Selects the API versions of custom resources and aggregated servers.
_EXTENSIONS = "kube-aggregator.kubernetes.io/automanaged!=onstart"
_VERSION_PATH = re.compile(r"/(api|apis/[^/]+)/[^/]+")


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
                for field in set(_find_unknown_fields({**item, "status": None}, schema, known.schemas)):
                    users[field].append(
                        f"{item['metadata'].get('namespace', '')}/{item['metadata']['name']}".lstrip("/")
                    )
            report.losses |= {f"field {kind}{field}": format_names(names) for field, names in sorted(users.items())}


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
