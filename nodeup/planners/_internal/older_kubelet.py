"""Kubelet flags that only older kops releases passed, and that a node may still depend on."""

from __future__ import annotations

from collections.abc import Mapping

from nodeup.planners._internal.operator_text import is_mentioned_by_operator
from nodeup.planners.context import PlanContext
from nodeup.spec._kubelet.table import SETTINGS

#: Matches the kubelet's environment file, its configuration file and its drop-in directory.
_KUBELET_FILES = r"/etc/sysconfig/kubelet|/var/lib/kubelet/kubelet\.conf|kubelet\.service\.d"

#: The fields of kubelet.conf that were flags up to kops 1.35, each with its flag. The runtime's endpoint is not a
#: setting of the kubelet in kops.
_FORMER_FLAGS = {
    **{setting.file_key: setting.former_flag for setting in SETTINGS if setting.former_flag},
    "containerRuntimeEndpoint": "container-runtime-endpoint",
}


def list_older_kubelet_flags(context: PlanContext, configuration: Mapping[str, object]) -> list[str]:
    """Return the additional flags for a configuration from an older kops. `configuration` is kubelet.conf's document.

    The settings that kops 1.36 moved to kubelet.conf are also passed as flags if a hook or file asset touches the
    kubelet's files. Such a hook expects to find the flags, or replaces a file that used to hold almost nothing.
    """
    flags = []
    # The flag protects the sandbox image from garbage collection if containerd is too old to pin the image.
    image = context.spec.kubelet.text("podInfraContainerImage")
    if image and context.follows_kops_up_to(34) and not context.spec.kubernetes_version.at_least(1, 35):
        flags.append(f"--pod-infra-container-image={image}")
    if _needs_former_flags(context):
        for field, flag in _FORMER_FLAGS.items():
            value = _get_field(configuration, field)
            # In the file, "0s" and [""] stand for unset values.
            if value not in (None, "0s", [""]):
                flags.append(f"--{flag}={_format_value(field, value)}")
    return flags


def _needs_former_flags(context: PlanContext) -> bool:
    if not context.follows_kops_up_to(36) or not is_mentioned_by_operator(context, _KUBELET_FILES):
        return False
    # A worker of kops 1.35 cannot be told from one of 1.36, but a hook that names a former flag expects to find it.
    return context.follows_kops_up_to(35) or is_mentioned_by_operator(context, "|".join(_FORMER_FLAGS.values()))


def _get_field(document: object, field: str) -> object:
    for name in field.split("."):
        document = document.get(name) if isinstance(document, Mapping) else None
    return document


def _format_value(field: str, value: object) -> str:
    match value:
        case bool():
            return str(value).lower()
        case list():
            return ",".join(_format_value(field, item) for item in value)
        case {"key": key, "effect": effect, **rest} if field == "registerWithTaints":
            return f"{key}={rest.get('value', '')}:{effect}"
        case dict():
            separator = "<" if field in {"evictionHard", "evictionSoft"} else "="
            return ",".join(f"{key}{separator}{_format_value(field, item)}" for key, item in sorted(value.items()))
        case _:
            return str(value)
