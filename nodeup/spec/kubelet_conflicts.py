"""Find kubelet settings that are valid individually but conflict with each other or with the kubelet version.

Sources: ValidateKubeletConfiguration, the defaults of KubeletConfiguration and the CPU manager, in Kubernetes 1.36.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import timedelta

from agents.errors import SpecError
from agents.values.durations import format_go_duration, parse_go_duration
from agents.values.versions import Version
from nodeup.spec._kubelet.setting import Setting, Type
from nodeup.spec._kubelet.table import SETTINGS
from nodeup.spec.component_settings import try_read_duration
from nodeup.spec.flags import format_quantity_as_decimal, read_list_items
from nodeup.spec.kubelet_parsing import parse_taint
from nodeup.spec.section import Section
from nodeup.spec.value_checks import is_true, one_of

#: The kubelet's default disk usage percentages at which image garbage collection stops (low) and starts (high).
_GC_LOW = 80
_GC_HIGH = 85
#: Lower and upper bounds for the maximum container restart backoff. One second is also the minimum shutdown grace
#: period.
_SECOND = timedelta(seconds=1)
_MAX_RESTART_BACKOFF = timedelta(minutes=5)
#: The kubelet's default minimum age of an unused image before it is garbage-collected.
_DEFAULT_MIN_GC_AGE = timedelta(minutes=2)


def find_kubelet_conflicts(kubelet: Section, version: Version) -> Iterator[str]:
    """Yield a message for each combination of settings that the kubelet rejects.

    The messages do not include the name of the configuration section.
    """
    yield from _check_required_gates(kubelet, version)
    check_swap = one_of("LimitedSwap", "NoSwap" if version.at_least(1, 30) else "UnlimitedSwap")
    if (swap := kubelet.text("memorySwapBehavior")) and (expected := check_swap(swap)):
        yield f"memorySwapBehavior: expected {expected}, found {swap!r}"
    yield from _check_image_gc(kubelet)
    yield from _check_shutdown_periods(kubelet)
    yield from _check_duplicate_taints(kubelet)
    restart = try_read_duration(kubelet, "crashLoopBackOffMaxContainerRestartPeriod")
    if restart is not None and not _SECOND <= restart <= _MAX_RESTART_BACKOFF:
        yield (
            "crashLoopBackOffMaxContainerRestartPeriod: expected a duration from 1s to 5m0s, "
            f"found {format_go_duration(restart)}"
        )
    if kubelet.boolean("serializeImagePulls") and (kubelet.number("maxParallelImagePulls") or 0) > 1:
        yield "maxParallelImagePulls: a value above 1 requires serializeImagePulls to be false or unset"
    if kubelet.text("systemCgroups") and not kubelet.text("cgroupRoot"):
        yield "systemCgroups: requires cgroupRoot, which is not set"
    if kubelet.text("cpuManagerPolicy") == "static" and not _has_cpu_reservation(kubelet):
        yield "cpuManagerPolicy: static requires a cpu reservation in kubeReserved or systemReserved"
    enforced = read_list_items(kubelet, "enforceNodeAllocatable")
    for target in ("system-reserved", "kube-reserved"):
        if target in enforced and f"{target}-compressible" in enforced:
            yield f"enforceNodeAllocatable: expected either {target} or {target}-compressible, found both"


def _check_required_gates(kubelet: Section, version: Version) -> Iterator[str]:
    gates = kubelet.text_map("featureGates")
    for setting in SETTINGS:
        if setting.gate is None or not _needs_gate(kubelet, setting, version):
            continue
        gate, default_since = setting.gate
        if not is_true(gates.get(gate, "")) and (
            gate in gates or not (version.at_least(1, default_since) or _enables_all_alpha_or_beta(gates))
        ):
            yield (
                f"{setting.field}: Kubernetes {version.major}.{version.minor} accepts this field only if the feature "
                f"gate {gate} is enabled"
            )


def _needs_gate(kubelet: Section, setting: Setting, version: Version) -> bool:
    """Return False if the kubelet ignores the setting, or if a duration has its default value."""
    if not kubelet.text(setting.field) or not version.at_least(1, setting.added_in):
        return False
    if setting.type is Type.DURATION and setting.default:
        return try_read_duration(kubelet, setting.field) != parse_go_duration(setting.default)
    return True


def _enables_all_alpha_or_beta(gates: Mapping[str, str]) -> bool:
    return any(is_true(gates.get(stage, "")) for stage in ("AllAlpha", "AllBeta"))


def _check_image_gc(kubelet: Section) -> Iterator[str]:
    low = kubelet.number("imageGCLowThresholdPercent")
    high = kubelet.number("imageGCHighThresholdPercent")
    low = _GC_LOW if low is None else low
    high = _GC_HIGH if high is None else high
    if low >= high:
        yield f"imageGCLowThresholdPercent: must be less than imageGCHighThresholdPercent, which is {high}, found {low}"
    max_age = try_read_duration(kubelet, "imageMaximumGCAge")
    min_age = try_read_duration(kubelet, "imageMinimumGCAge") or _DEFAULT_MIN_GC_AGE
    if max_age and max_age <= min_age:
        yield (
            f"imageMaximumGCAge: must be greater than imageMinimumGCAge, {_format_compared_durations(min_age, max_age)}"
        )


def _check_duplicate_taints(kubelet: Section) -> Iterator[str]:
    """Report taints that share a key and effect but differ in value. The API server rejects such a node."""
    seen: dict[tuple[str, str], tuple[str, str]] = {}
    for text in read_list_items(kubelet, "taints"):
        try:
            taint = parse_taint(kubelet, text)
        except SpecError:
            continue  # Another check reports the invalid taint.
        value = taint.get("value", "")
        first_value, first_text = seen.setdefault((taint["key"], taint["effect"]), (value, text))
        if first_value != value:
            yield f"taints: expected one value for each key and effect, found {first_text} and {text}"


def _check_shutdown_periods(kubelet: Section) -> Iterator[str]:
    all_pods, critical = (
        try_read_duration(kubelet, key) or timedelta()
        for key in ("shutdownGracePeriod", "shutdownGracePeriodCriticalPods")
    )
    if timedelta() < all_pods < _SECOND:
        yield f"shutdownGracePeriod: must be at least one second, found {format_go_duration(all_pods)}"
    if critical > all_pods:
        yield (
            "shutdownGracePeriodCriticalPods: must not exceed shutdownGracePeriod, "
            f"{_format_compared_durations(all_pods, critical)}"
        )


def _format_compared_durations(other: timedelta, found: timedelta) -> str:
    return f"which is {format_go_duration(other)}, found {format_go_duration(found)}"


def _has_cpu_reservation(kubelet: Section) -> bool:
    for key in ("kubeReserved", "systemReserved"):
        try:
            if float(format_quantity_as_decimal(kubelet.text_map(key).get("cpu", "")) or 0) > 0:
                return True
        except SpecError:
            return True  # Another check reports the invalid quantity.
    return False
