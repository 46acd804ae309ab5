"""The rules for Endpoints and EndpointSlices, which must agree with the kept Pods. No I/O."""

from __future__ import annotations

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.states import States, keep_and_undelete

_SLICE_CONTROLLER = "endpointslice-controller.k8s.io"
#: The API servers maintain the endpoints of this Service, which has no selector.
_API_SERVICE = "default/kubernetes"


def keep_endpoints(states: States, kind: Kind) -> Objects:
    """Use the latest endpoints that Kubernetes maintains, and rewind those that users have written."""
    services = {name for name, one in states.backup[Kind.SERVICE].items() if one.body.spec.selector or one.is_opaque}
    services.add(_API_SERVICE)
    rewound = {name: old for name, old in states.backup[kind].items() if _find_service(kind, old) not in services}
    kept = {name: one for name, one in states.latest[kind].items() if _find_service(kind, one) in services}
    return {**rewound, **kept}


def keep_endpoints_by_name(states: States, kind: Kind) -> Objects:
    """Use the latest endpoints, and bring back deleted Endpoints objects, which a user may have written."""
    return keep_and_undelete(states, kind) if kind is Kind.ENDPOINTS else states.select_latest(kind)


def _find_service(kind: Kind, one: KubeObject) -> str:
    """Return the Service whose pods an Endpoints object or an EndpointSlice may list, or "" if there is none."""
    if kind is Kind.ENDPOINTS or one.name == _API_SERVICE:
        return one.name
    labels = one.body.metadata.labels
    if labels.get("endpointslice.kubernetes.io/managed-by") != _SLICE_CONTROLLER:
        return ""
    return f"{one.namespace}/{labels.get('kubernetes.io/service-name')}"
