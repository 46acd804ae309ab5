"""Targets of `nodeup explain`, which are resources, component flags or fields of a configuration file.

Each target has a function that extracts its value from a plan. No I/O.
"""

from __future__ import annotations

import hashlib
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from agents.codec.documents import load_yaml
from agents.errors import AgentError, NotFoundError
from nodeup.explain.measure import Path
from nodeup.planners.context import PlanContext
from nodeup.planners.table import PLANNERS, Planner
from nodeup.resources.certificate import Kubeconfig
from nodeup.resources.content import FromResource, LiteralContent, SecretLiteral, reveal_literal
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource
from nodeup.resources.unit import Unit
from nodeup.spec.flag_tables import (
    CONTAINERD,
    KUBE_API_SERVER,
    KUBE_CONTROLLER_MANAGER,
    KUBE_PROXY,
    KUBE_SCHEDULER,
    KUBELET,
    FlagField,
)

#: The path of each component's configuration file.
CONFIG_FILES: Mapping[str, str] = MappingProxyType(
    {
        "kubelet": "/var/lib/kubelet/kubelet.conf",
        "containerd": "/etc/containerd/config.toml",
        "kube-scheduler": "/var/lib/kube-scheduler/config.yaml",
    }
)
#: For each component, the path of its section in nodeup.Config and its table of flags.
_COMPONENT_SECTIONS: Mapping[str, tuple[Path, tuple[FlagField, ...]]] = MappingProxyType(
    {
        "kubelet": (("KubeletConfig",), KUBELET),
        "containerd": (("containerdConfig",), CONTAINERD),
        "kube-proxy": (("KubeProxy",), KUBE_PROXY),
        "kube-apiserver": (("APIServerConfig", "KubeAPIServer"), KUBE_API_SERVER),
        "kube-controller-manager": (("ControlPlaneConfig", "KubeControllerManager"), KUBE_CONTROLLER_MANAGER),
        "kube-scheduler": (("ControlPlaneConfig", "KubeScheduler"), KUBE_SCHEDULER),
    }
)
#: Matches a flag in an argument list, environment file or unit file, but not the dashes of a PEM block.
_ANY_FLAG = re.compile(r"(?:^|[\s\"'])--[a-z]", re.MULTILINE)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExplainTarget:
    """A part of a plan whose value is to be explained."""

    #: For example "kubelet.config.maxPods", "kube-apiserver --oidc-issuer-url" or "file:/etc/hosts".
    name: str
    #: The planner that produces the target.
    planner: Planner
    #: The ids of the resources that contain the target.
    resources: tuple[str, ...]
    #: A function that runs the planner with the given context and returns the target's value as text, or None if the
    #: target is absent.
    project: Callable[[PlanContext], str | None]
    #: The nodeup.Config fields that might give this flag or field a value. They are tested only if it has no value.
    settable: tuple[Path, ...] = ()


def index_planned_resources(context: PlanContext) -> Mapping[str, tuple[Planner, AnyResource]]:
    """Map the id of every planned resource to the first planner that produces it and the resource itself."""
    by_id: dict[str, tuple[Planner, AnyResource]] = {}
    for planner in PLANNERS:
        for resource in planner.plan(context):
            by_id.setdefault(resource.id, (planner, resource))
    return by_id


def build_resource_target(resource_id: str, plan: Mapping[str, tuple[Planner, AnyResource]]) -> ExplainTarget:
    """Return the `nodeup explain` target for a whole resource and the resources that produce its content.

    For example, the target for a kubeconfig file includes the kubeconfig resource and its certificate.
    """
    planner, _ = plan[resource_id]
    chain = tuple(_iter_producer_chain(resource_id, plan))

    def project(context: PlanContext) -> str | None:
        by_id = {resource.id: resource for resource in planner.plan(context)}
        parts = [format_for_comparison(by_id[chain_id]) for chain_id in chain if chain_id in by_id]
        return "\n".join(parts) if resource_id in by_id else None

    return ExplainTarget(name=resource_id, planner=planner, resources=chain, project=project)


def build_flag_target(component: str, flag: str, plan: Mapping[str, tuple[Planner, AnyResource]]) -> ExplainTarget:
    """Return a target for a component's flag, such as "--oidc-issuer-url". The leading dashes are optional.

    Raises:
        NotFoundError: If no resource whose id contains the component's name has flags.
    """
    name = flag.lstrip("-").partition("=")[0]
    pattern = re.compile(rf"(?<![\w-])--{re.escape(name)}(?:=([^\s\"']*)|(?![\w-]))")
    section = _COMPONENT_SECTIONS.get(component)
    keys = [] if section is None else [(*section[0], item.key) for item in section[1] if item.flag == name]
    candidates = [resource.id for _, resource in plan.values() if component in resource.id and _has_flags(resource)]
    if not candidates:
        raise NotFoundError(
            f"this node's plan has no component named {component} that takes flags",
            hint="use a component name such as kube-apiserver or kubelet",
        )
    matching_ids = [item for item in candidates if pattern.search(format_for_comparison(plan[item][1]))] or candidates
    planner = plan[matching_ids[0]][0]

    def project(context: PlanContext) -> str | None:
        texts = [format_for_comparison(resource) for resource in planner.plan(context) if resource.id in matching_ids]
        values = [match[1] or "" for text in texts for match in pattern.finditer(text)]
        return ", ".join(values) if values else None

    return ExplainTarget(
        name=f"{component} --{name}",
        planner=planner,
        resources=tuple(matching_ids),
        project=project,
        settable=tuple(keys),
    )


def build_field_target(thing: str, plan: Mapping[str, tuple[Planner, AnyResource]]) -> ExplainTarget | None:
    """Return a target for a configuration file field, given as "kubelet.config.maxPods" or "<path>#a.b".

    Return None if the name (`thing`) has neither form or the file is not in the plan.
    """
    path, hash_sign, field = thing.partition("#")
    component = ""
    if not hash_sign:
        component, config, field = thing.partition(".config.")
        path = CONFIG_FILES.get(component, "") if config else ""
    resource_id = f"file:{path}"
    if not field or resource_id not in plan:
        return None
    planner, resource = plan[resource_id]
    keys = tuple(field.split("."))
    is_secret = isinstance(resource, File) and isinstance(resource.content, SecretLiteral)

    def project(context: PlanContext) -> str | None:
        planned_file = next((resource for resource in planner.plan(context) if resource.id == resource_id), None)
        content = reveal_literal(planned_file.content) if isinstance(planned_file, File) else None
        value = _lookup_path(_parse_config_file(path, (content or b"").decode(errors="replace")), keys)
        if value is None:
            return None
        # For a secret, return only its digest. This detects changes without revealing the value.
        return hashlib.sha256(_format_value(value).encode()).hexdigest() if is_secret else _format_value(value)

    section = _COMPONENT_SECTIONS.get(component)
    settable = () if section is None else ((*section[0], *keys),)
    return ExplainTarget(name=thing, planner=planner, resources=(resource_id,), project=project, settable=settable)


def format_for_comparison(resource: AnyResource) -> str:
    """Return the text used to compare a resource, which is a literal file's or unit's content, or else its repr."""
    match resource:
        case File(content=LiteralContent(content)):
            return content.decode(errors="replace")
        case File(content=SecretLiteral(secret)):
            # Include only the secret's digest. This detects changes without revealing the value.
            return f"{resource!r} {hashlib.sha256(secret.reveal()).hexdigest()}"
        case Unit(definition=str() as definition):
            return definition
        case _:
            return repr(resource)


def _iter_producer_chain(resource_id: str, plan: Mapping[str, tuple[Planner, AnyResource]]) -> Iterator[str]:
    """Yield the resource's id, followed by the ids of the resources that produce its content."""
    while resource_id in plan:
        yield resource_id
        match plan[resource_id][1]:
            case File(content=FromResource(producer, _)):
                resource_id = producer
            case Kubeconfig(certificate=certificate):
                resource_id = certificate
            case _:
                return


def _has_flags(resource: AnyResource) -> bool:
    return isinstance(resource, File | Unit) and _ANY_FLAG.search(format_for_comparison(resource)) is not None


def _parse_config_file(path: str, text: str) -> object:
    try:
        return tomllib.loads(text) if path.endswith(".toml") else load_yaml(text, where=path)
    except AgentError, ValueError:
        return None


def _lookup_path(document: object, keys: Iterable[str]) -> object:
    """Return the value at a key path, or None if there is none. Lists are indexed by number.

    Keys may contain dots (as containerd's plugin names do), so the longest matching key is used.
    """
    rest = list(keys)
    while rest:
        if isinstance(document, list) and rest[0].isdigit() and int(rest[0]) < len(document):
            document = document[int(rest.pop(0))]
            continue
        matching_lengths = [
            count
            for count in range(len(rest), 0, -1)
            if isinstance(document, dict) and ".".join(rest[:count]) in document
        ]
        if not matching_lengths or not isinstance(document, dict):
            return None
        document = document[".".join(rest[: matching_lengths[0]])]
        rest = rest[matching_lengths[0] :]
    return document


def _format_value(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return ", ".join(map(str, value)) if isinstance(value, list) else str(value)
