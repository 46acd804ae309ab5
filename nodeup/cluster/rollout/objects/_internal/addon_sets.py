"""Read the DaemonSets whose pods only a rollout replaces."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from agents.kube.api import Document, KubeApi

_CONFIG_MAPS_PATH = "/api/v1/namespaces/kube-system/configmaps"
_DAEMON_SETS_PATH = "/apis/apps/v1/namespaces/kube-system/daemonsets"
#: The API server increments the annotation when the template changes, and the controller copies it to the pod's label.
_TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"
_POD_GENERATION = "pod-template-generation"
#: kops puts this label on every object of an addon.
_ADDON_LABEL = "addon.kops.k8s.io/name"


@dataclass(frozen=True, slots=True, kw_only=True)
class Addon:
    """A DaemonSet in kube-system whose update strategy is OnDelete."""

    name: str
    uid: str
    is_from_kops: bool
    selector: str
    generation: str
    #: When the data of one of the addon's ConfigMaps last changed, in RFC 3339 format, or "" if it never did.
    reconfigured: str

    def is_outdated(self, pod: Document) -> bool:
        """Return True if a pod has an older template, or has read an older configuration at its start."""
        metadata = pod["metadata"]
        has_old_template = (metadata.get("labels") or {}).get(_POD_GENERATION) != self.generation
        return has_old_template or str(metadata["creationTimestamp"]) < self.reconfigured


def list_addons(api: KubeApi) -> Iterator[Addon]:
    for item in tuple(api.iter_objects(_DAEMON_SETS_PATH)):
        metadata = item["metadata"]
        spec = item["spec"]
        if (spec.get("updateStrategy") or {}).get("type") == "OnDelete":
            addon = (metadata.get("labels") or {}).get(_ADDON_LABEL, "")
            yield Addon(
                name=metadata["name"],
                uid=metadata["uid"],
                is_from_kops=bool(addon),
                selector=",".join(
                    f"{key}={value}" for key, value in (spec["selector"].get("matchLabels") or {}).items()
                ),
                generation=(metadata.get("annotations") or {}).get(_TEMPLATE_GENERATION, ""),
                reconfigured=max(_list_configuration_changes(api, addon), default="") if addon else "",
            )


def _list_configuration_changes(api: KubeApi, addon: str) -> Iterator[str]:
    """Yield the times at which the data of an addon's ConfigMaps changed after their creation."""
    for item in api.iter_objects(_CONFIG_MAPS_PATH, labels=f"{_ADDON_LABEL}={addon}"):
        for entry in item["metadata"].get("managedFields") or ():
            if (
                "f:data" in (entry.get("fieldsV1") or {})
                and entry.get("time", "") > item["metadata"]["creationTimestamp"]
            ):
                yield entry["time"]
