"""Convert the kubelet section of the node's configuration to kubelet's configuration file.

This module contains only the mapping. `nodeup.planners.kubelet` decides the machine-specific values, such as
distribution defaults and the pod limit for an instance type. Fields that are still passed as flags are in
`nodeup.spec.flag_tables`.

The output includes the fields that Go's encoder for KubeletConfiguration (kubelet.config.k8s.io/v1beta1) prints even if
they are zero. They have no effect, because kubelet treats zero as the default and flags override the file.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from agents.errors import SpecError
from nodeup.spec.flags import read_go_duration, read_list_items
from nodeup.spec.kubelet_parsing import SEPARATORS, parse_eviction_pairs, split_taint
from nodeup.spec.section import Section

#: String fields that have the same name in the spec and in kubelet's file. They are omitted if empty.
_STRINGS = (
    "cgroupDriver",
    "cgroupRoot",
    "clusterDomain",
    "containerLogMaxSize",
    "cpuManagerPolicy",
    "hairpinMode",
    "kubeReservedCgroup",
    "kubeletCgroups",
    "podCIDR",
    "systemCgroups",
    "systemReservedCgroup",
    "tlsMinVersion",
    "topologyManagerPolicy",
)
#: Optional booleans. An absent field means kubelet's default, so false is written explicitly.
_OPTIONAL_BOOLEANS = ("cpuCFSQuota", "enableDebuggingHandlers", "failSwapOn", "seccompDefault", "serializeImagePulls")
#: Booleans that default to false. They are written only if true.
_BOOLEANS = ("kernelMemcgNotification", "protectKernelDefaults", "rotateCertificates")
#: Optional numbers. They are written even if 0.
_OPTIONAL_NUMBERS = (
    "containerLogMaxFiles",
    "imageGCHighThresholdPercent",
    "imageGCLowThresholdPercent",
    "maxParallelImagePulls",
    "podPidsLimit",
    "registryPullQPS",
)
#: Numbers for which 0 means the default. They are omitted if 0.
_NUMBERS = ("evictionMaxPodGracePeriod", "kubeAPIBurst", "maxPods", "nodeLeaseDurationSeconds", "readOnlyPort")
_LISTS = ("allowedUnsafeSysctls", "tlsCipherSuites")
_MAPS = ("kubeReserved", "systemReserved")
#: Durations that are always written. An unset duration is written as "0s", which selects kubelet's default.
_DURATIONS = (
    "evictionPressureTransitionPeriod",
    "imageMaximumGCAge",
    "imageMinimumGCAge",
    "nodeStatusReportFrequency",
    "nodeStatusUpdateFrequency",
    "shutdownGracePeriod",
    "shutdownGracePeriodCriticalPods",
)
#: Duration fields that are always written as "0s" (kubelet's default), because their real values are passed as kubelet
#: flags.
_ZERO_DURATIONS = (
    "cpuManagerReconcilePeriod",
    "fileCheckFrequency",
    "httpCheckFrequency",
    "runtimeRequestTimeout",
    "streamingConnectionIdleTimeout",
    "syncFrequency",
    "volumeStatsAggPeriod",
)
#: The strings that Go's strconv.ParseBool accepts.
_GO_BOOLEANS = dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True) | dict.fromkeys(
    ("0", "f", "F", "false", "FALSE", "False"), False
)


@dataclass(frozen=True, slots=True, kw_only=True)
class KubeletMachineOptions:
    """Machine-specific kubelet settings that do not come from the cluster spec."""

    #: The provider id, as "<cloud>://<machine location>". If empty, the cloud controller manager sets it.
    provider_id: str
    container_runtime_endpoint: str
    client_ca_file: str
    tls_cert_file: str
    tls_private_key_file: str


def build_kubelet_configuration(kubelet: Section, place: KubeletMachineOptions) -> dict[str, object]:
    """Return the document for kubelet.conf.

    Raises:
        SpecError: If an eviction threshold, a taint or a feature gate cannot be parsed.
    """
    anonymous = kubelet.boolean("anonymousAuth")
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {} if anonymous is None else {"enabled": anonymous},
            "webhook": {"cacheTTL": "0s", "enabled": kubelet.boolean("authenticationTokenWebhook") is not False},
            "x509": {"clientCAFile": place.client_ca_file},
        },
        "authorization": {
            "mode": kubelet.text("authorizationMode", "Webhook"),
            "webhook": {"cacheAuthorizedTTL": "0s", "cacheUnauthorizedTTL": "0s"},
        },
        "clusterDNS": list(read_list_items(kubelet, "clusterDNS")) or [""],
        "containerRuntimeEndpoint": place.container_runtime_endpoint,
        "tlsCertFile": place.tls_cert_file,
        "tlsPrivateKeyFile": place.tls_private_key_file,
        "crashLoopBackOff": _drop_empty(
            {"maxContainerRestartPeriod": read_go_duration(kubelet, "crashLoopBackOffMaxContainerRestartPeriod")}
        ),
        "memorySwap": _drop_empty({"swapBehavior": kubelet.text("memorySwapBehavior")}),
        "logging": {
            "flushFrequency": 0,
            **_drop_empty({"format": kubelet.text("logFormat")}),
            "options": {"json": {"infoBufferSize": "0"}, "text": {"infoBufferSize": "0"}},
            "verbosity": 0,
        },
        **{key: read_go_duration(kubelet, key, "0s") for key in _DURATIONS},
        **dict.fromkeys(_ZERO_DURATIONS, "0s"),
        **_copy_plain_fields(kubelet),
        **_translate_fields(kubelet, place),
    }


def _copy_plain_fields(kubelet: Section) -> dict[str, object]:
    """Return the optional fields that have the same name and meaning in the spec and in kubelet's file."""
    return (
        _drop_empty({key: kubelet.text(key) for key in _STRINGS})
        | _drop_empty({"cpuCFSQuotaPeriod": read_go_duration(kubelet, "cpuCFSQuotaPeriod")})
        | {key: kubelet.boolean(key) for key in _OPTIONAL_BOOLEANS if kubelet.has(key)}
        | _drop_empty({key: kubelet.boolean(key) for key in _BOOLEANS})
        | {key: kubelet.number(key) for key in _OPTIONAL_NUMBERS if kubelet.has(key)}
        # An empty resolvConf stops pods from inheriting the machine's resolv.conf. An absent one selects kubelet's
        # default.
        | ({"resolvConf": kubelet.text("resolvConf")} if kubelet.has("resolvConf") else {})
        | _drop_empty({key: kubelet.number(key) for key in _NUMBERS})
        | _drop_empty({key: list(read_list_items(kubelet, key)) for key in _LISTS})
        | _drop_empty({key: dict(kubelet.text_map(key)) for key in _MAPS})
    )


def _translate_fields(kubelet: Section, place: KubeletMachineOptions) -> dict[str, object]:
    """Return the optional fields whose name or format differs between the spec and kubelet's file."""
    events = kubelet.number("eventQPS")
    if events is None:
        events = kubelet.number("eventRecordQPS")
    return _drop_empty(
        {
            "enforceNodeAllocatable": list(dict.fromkeys(read_list_items(kubelet, "enforceNodeAllocatable"))),
            **{key: parse_eviction_pairs(kubelet, key) for key in SEPARATORS},
            "featureGates": {
                gate: _parse_feature_gate(kubelet, gate, text)
                for gate, text in kubelet.text_map("featureGates").items()
            },
            "providerID": place.provider_id,
            "registerWithTaints": _parse_unique_taints(kubelet),
            "staticPodPath": kubelet.text("podManifestPath"),
            "volumePluginDir": kubelet.text("volumePluginDirectory"),
        }
    ) | ({} if events is None else {"eventRecordQPS": events})


def _parse_unique_taints(kubelet: Section) -> list[dict[str, str]]:
    """Return the taints without duplicates, because the API server rejects a node that has a taint twice.

    `a:NoSchedule` and `a=:NoSchedule` are the same taint.
    """
    parsed = [split_taint(text) for text in read_list_items(kubelet, "taints")]
    return [taint for index, taint in enumerate(parsed) if taint not in parsed[:index]]


def _drop_empty(fields: Mapping[str, object]) -> dict[str, object]:
    return {key: value for key, value in fields.items() if value}


def _parse_feature_gate(kubelet: Section, gate: str, text: str) -> bool:
    if text not in _GO_BOOLEANS:
        raise SpecError(f'{kubelet.path}.featureGates.{gate}: expected true or false, found "{text}"')
    return _GO_BOOLEANS[text]
