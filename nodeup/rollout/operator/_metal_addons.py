"""Compare a bare-metal cluster's addons with the state store, and switch its control plane to that store. No I/O.

`kops toolbox enroll` copies the addons to the control plane, which applies that copy from then on. The first rollout
after an addon has changed makes the control plane read the addons from the state store instead, as on a cloud.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from agents.codec.documents import as_mapping, load_json, load_yaml, load_yaml_all
from nodeup.bootstrap.messages import NodeConfig
from nodeup.spec.section import Section

#: The key of the list of addons, in the state store and in an enrolled machine's copy.
CHANNEL = "addons/bootstrap-channel.yaml"
CONTROLLER_ADDON = "kops-controller.addons.k8s.io"
_CHANNELS_MANIFEST = "manifests/channels/kops-channels.yaml"
#: The variables that `kops update cluster` passes on to kops-controller because they affect a node's configuration.
#: Source: kops upup/pkg/fi/cloudup/template_functions.go, KopsControllerEnv.
_KOPS_VARIABLES = ("KOPS_BASE_URL", "KOPS_RUN_TOO_NEW_VERSION")


@dataclass(frozen=True, slots=True, kw_only=True)
class Addon:
    """An addon in the state store, and its state in the cluster."""

    name: str
    #: The key of the addon's manifest in the state store.
    key: str
    #: True if the cluster has the state store's version.
    is_applied: bool
    #: The URL of the channel from which the cluster got its version, or "" if it has none.
    applied_from: str


def compare_addons(channel: Section, namespace: Section) -> tuple[Addon, ...]:
    """Return the channel's addons. kops records the applied versions in the annotations of kube-system, `namespace`.

    Source: kops channels/pkg/channels/channel_version.go.
    """
    annotations = namespace.section("metadata").text_map("annotations")

    def compare(desired: Section) -> Addon:
        where = f"addons.k8s.io/{desired.text('name')}"
        applied = Section(where, as_mapping(load_json(annotations.get(where, "{}"), where=where), where=where))
        return Addon(
            name=desired.text("name"),
            key=f"addons/{desired.text('manifest')}",
            is_applied=all(applied.text(field) == desired.text(field) for field in ("id", "manifestHash")),
            applied_from=applied.text("channel"),
        )

    return tuple(map(compare, channel.section("spec").sections("addons")))


def needs_state_store(addons: Iterable[Addon], *, enrolled_base: str, is_newly_enrolled: bool) -> bool:
    """Return True if the control plane's copy of the addons may be outdated.

    An addon that came from the state store is newer than the copy, unless the machines were enrolled again since.
    `is_newly_enrolled` is True if they run exactly what kops would enroll now.
    """
    return any(
        not addon.is_applied or not (is_newly_enrolled or addon.applied_from.startswith(enrolled_base))
        for addon in addons
    )


def switch_to_state_store(
    config: NodeConfig, *, enrolled_base: str, config_base: str, read: Callable[[str], bytes]
) -> NodeConfig:
    """Undo the change with which kops makes an enrolled machine apply its copy. `read` reads a key of the store."""
    document = Section("", as_mapping(load_yaml(config.content, where="nodeup config"), where="nodeup config"))
    if manifest := document.text("channelsManifest"):
        return replace(config, manifests={**config.manifests, manifest: read(_CHANNELS_MANIFEST)})
    # Up to kops 1.35, the configuration itself lists the channel.
    copy, original = (f"{base.rstrip('/')}/{CHANNEL}".encode() for base in (enrolled_base, config_base))
    return replace(config, content=config.content.replace(copy, original))


def parse_kops_variables(manifest: bytes, *, where: str) -> dict[str, str]:
    """Return the variables with which `kops update cluster` last ran, from kops-controller's manifest."""
    objects = (Section("", as_mapping(document, where=where)) for document in load_yaml_all(manifest, where=where))
    return {
        variable.text("name"): variable.text("value")
        for item in objects
        for container in item.section("spec").section("template").section("spec").sections("containers")
        for variable in container.sections("env")
        if variable.text("name") in _KOPS_VARIABLES
    }
