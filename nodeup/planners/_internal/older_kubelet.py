"""Kubelet flags that only older kops releases passed, and that a node may still depend on."""

from __future__ import annotations

from collections.abc import Mapping

from nodeup.planners._internal.operator_text import is_mentioned_by_operator
from nodeup.planners.context import PlanContext

#: Matches the kubelet's environment file, its configuration file and its drop-in directory.
_KUBELET_FILES = r"/etc/sysconfig/kubelet|/var/lib/kubelet/kubelet\.conf|kubelet\.service\.d"

#: The fields of kubelet.conf that were flags up to kops 1.35, each with its flag. Source: the struct tags of
#: KubeletConfigSpec, and nodeup/pkg/model/kubelet.go, in kops 1.35.
_FORMER_FLAGS = {
    "allowedUnsafeSysctls": "allowed-unsafe-sysctls",
    "authentication.anonymous.enabled": "anonymous-auth",
    "authentication.webhook.enabled": "authentication-token-webhook",
    "authentication.x509.clientCAFile": "client-ca-file",
    "authorization.mode": "authorization-mode",
    "cgroupDriver": "cgroup-driver",
    "cgroupRoot": "cgroup-root",
    "clusterDNS": "cluster-dns",
    "clusterDomain": "cluster-domain",
    "containerLogMaxFiles": "container-log-max-files",
    "containerLogMaxSize": "container-log-max-size",
    "containerRuntimeEndpoint": "container-runtime-endpoint",
    "cpuCFSQuota": "cpu-cfs-quota",
    "cpuCFSQuotaPeriod": "cpu-cfs-quota-period",
    "cpuManagerPolicy": "cpu-manager-policy",
    "enableDebuggingHandlers": "enable-debugging-handlers",
    "enforceNodeAllocatable": "enforce-node-allocatable",
    "eventRecordQPS": "event-qps",
    "evictionHard": "eviction-hard",
    "evictionMaxPodGracePeriod": "eviction-max-pod-grace-period",
    "evictionMinimumReclaim": "eviction-minimum-reclaim",
    "evictionPressureTransitionPeriod": "eviction-pressure-transition-period",
    "evictionSoft": "eviction-soft",
    "evictionSoftGracePeriod": "eviction-soft-grace-period",
    "failSwapOn": "fail-swap-on",
    "featureGates": "feature-gates",
    "hairpinMode": "hairpin-mode",
    "imageGCHighThresholdPercent": "image-gc-high-threshold",
    "imageGCLowThresholdPercent": "image-gc-low-threshold",
    "kernelMemcgNotification": "kernel-memcg-notification",
    "kubeReserved": "kube-reserved",
    "kubeReservedCgroup": "kube-reserved-cgroup",
    "kubeletCgroups": "kubelet-cgroups",
    "logging.format": "logging-format",
    "maxPods": "max-pods",
    "nodeStatusUpdateFrequency": "node-status-update-frequency",
    "podCIDR": "pod-cidr",
    "podPidsLimit": "pod-max-pids",
    "protectKernelDefaults": "protect-kernel-defaults",
    "readOnlyPort": "read-only-port",
    "registerWithTaints": "register-with-taints",
    "registryPullQPS": "registry-qps",
    "resolvConf": "resolv-conf",
    "rotateCertificates": "rotate-certificates",
    "seccompDefault": "seccomp-default",
    "serializeImagePulls": "serialize-image-pulls",
    "staticPodPath": "pod-manifest-path",
    "systemCgroups": "system-cgroups",
    "systemReserved": "system-reserved",
    "systemReservedCgroup": "system-reserved-cgroup",
    "tlsCertFile": "tls-cert-file",
    "tlsCipherSuites": "tls-cipher-suites",
    "tlsMinVersion": "tls-min-version",
    "tlsPrivateKeyFile": "tls-private-key-file",
    "topologyManagerPolicy": "topology-manager-policy",
    "volumePluginDir": "volume-plugin-dir",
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
