"""Check that the units work with every supported systemd version, starting with 239 (RHEL 8)."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.extended

ROOT = Path(__file__).resolve().parents[2]

#: Directives that systemd 257 supports (`systemd --dump-configuration-items`) and 239 does not
#: (src/core/load-fragment-gperf.gperf.m4).
NEWER_THAN_239 = frozenset((
    "AllowedCPUs", "AllowedMemoryNodes", "AssertCPUFeature", "AssertCPUPressure", "AssertCPUs", "AssertCredential",
    "AssertEnvironment", "AssertIOPressure", "AssertMemory", "AssertMemoryPressure", "AssertOSRelease",
    "AssertPathIsEncrypted", "BPFProgram", "BindLogSockets", "CPUQuotaPeriodSec", "ConditionCPUFeature",
    "ConditionCPUPressure", "ConditionCPUs", "ConditionCredential", "ConditionEnvironment", "ConditionFirmware",
    "ConditionIOPressure", "ConditionMemory", "ConditionMemoryPressure", "ConditionOSRelease",
    "ConditionPathIsEncrypted", "CoredumpFilter", "CoredumpReceive", "DefaultMemoryLow", "DefaultMemoryMin",
    "DefaultStartupMemoryLow", "DeferReactivation", "DelegateSubgroup", "DisableControllers", "ExecCondition",
    "ExecPaths", "ExecSearchPath", "ExitType", "ExtensionDirectories", "ExtensionImagePolicy", "ExtensionImages",
    "ExtraOptions", "FailureActionExitStatus", "FileDescriptorStorePreserve", "FinalKillSignal", "FixedRandomDelay",
    "FlushPending", "IODeviceLatencyTargetSec", "IPCNamespacePath", "IPEgressFilterPath", "IPIngressFilterPath",
    "ImportCredential", "LoadCredential", "LoadCredentialEncrypted", "LogFilterPatterns", "LogNamespace",
    "LogRateLimitBurst", "LogRateLimitIntervalSec", "ManagedOOMMemoryPressure", "ManagedOOMMemoryPressureDurationSec",
    "ManagedOOMMemoryPressureLimit", "ManagedOOMPreference", "ManagedOOMSwap", "MemoryKSM", "MemoryMin",
    "MemoryPressureThresholdSec", "MemoryPressureWatch", "MemoryZSwapMax", "MemoryZSwapWriteback", "MountImagePolicy",
    "MountImages", "NFTSet", "NUMAMask", "NUMAPolicy", "NetworkNamespacePath", "NoExecPaths", "OOMPolicy",
    "OnClockChange", "OnSuccess", "OnSuccessJobMode", "OnTimezoneChange", "OpenFile", "PassFileDescriptorsToExec",
    "PassPacketInfo", "PollLimitBurst", "PollLimitIntervalSec", "PrivateIPC", "PrivatePIDs", "ProcSubset",
    "PropagatesStopTo", "ProtectClock", "ProtectHostname", "ProtectKernelLogs", "ProtectProc", "ReadWriteOnly",
    "ReloadSignal", "RestartKillSignal", "RestartMaxDelaySec", "RestartMode", "RestartSteps", "RestrictFileSystems",
    "RestrictNetworkInterfaces", "RestrictSUIDSGID", "RootEphemeral", "RootHash", "RootHashSignature",
    "RootImageOptions", "RootImagePolicy", "RootVerity", "RuntimeRandomizedExtraSec", "SetCredential",
    "SetCredentialEncrypted", "SetLoginEnvironment", "SocketBindAllow", "SocketBindDeny", "StartupAllowedCPUs",
    "StartupAllowedMemoryNodes", "StartupMemoryHigh", "StartupMemoryLow", "StartupMemoryMax", "StartupMemorySwapMax",
    "StartupMemoryZSwapMax", "StopPropagatedFrom", "SuccessActionExitStatus", "SurviveFinalKillSignal", "SystemCallLog",
    "TTYColumns", "TTYRows", "TimeoutAbortSec", "TimeoutCleanSec", "TimeoutStartFailureMode", "TimeoutStopFailureMode",
    "Timestamping", "UpheldBy", "Upholds", "WantsMountsFor", "WatchdogSignal",
))  # fmt: skip
#: An older systemd ignores these directives with a warning, and the unit works with slightly less sandboxing. Without
#: OOMPolicy=, it does not stop a service after the kernel kills one of its processes, which is the desired behavior.
OPTIONAL_DIRECTIVES = {"OOMPolicy", "ProtectClock", "ProtectHostname", "ProtectKernelLogs", "RestrictSUIDSGID"}
#: The values of Type= that systemd 239 supports.
SYSTEMD_239_SERVICE_TYPES = {"simple", "forking", "oneshot", "dbus", "notify", "idle"}


@pytest.fixture(scope="module")
def units(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Return the text of the packaged units and of the units that nodeup writes on a control-plane node."""
    directory = tmp_path_factory.mktemp("units")
    example = [
        "examples/make_state_store.py",
        "--cluster",
        "units.example.com",
        "--store",
        f"file://{directory}/units.example.com",
    ]
    conf = directory / "boot/control-plane-main/kube_env.yaml"
    render = ["-m", "nodeup.cli", "render", "--conf", str(conf), "--out", str(directory / "node")]
    for command in ([*example, "--boot-config-dir", str(directory / "boot")], render):
        subprocess.run([sys.executable, *command], cwd=ROOT, check=True, capture_output=True)
    paths = [*(ROOT / "systemd").iterdir(), *directory.glob("node/**/systemd/system/*.*")]
    return {str(path): path.read_text() for path in paths if path.is_file()}


def test_units_require_no_directives_newer_than_systemd_239(units: dict[str, str]) -> None:
    assert any(name.endswith("kubelet.service") for name in units)
    unknown = {name: parse_directive_names(text) & NEWER_THAN_239 - OPTIONAL_DIRECTIVES for name, text in units.items()}
    assert not {name: found for name, found in unknown.items() if found}


def test_service_types_and_restart_settings_are_valid_on_systemd_239(units: dict[str, str]) -> None:
    for name, text in units.items():
        kinds = set(re.findall(r"^Type=(.+)$", text, re.MULTILINE))
        assert kinds <= SYSTEMD_239_SERVICE_TYPES, name
        assert "oneshot" not in kinds or "Restart" not in parse_directive_names(text), (
            f"{name}: systemd before 244 rejects Restart= for a oneshot service"
        )


def parse_directive_names(text: str) -> set[str]:
    """Return the names of all directives in a unit."""
    return set(re.findall(r"^(\w+)=", text, re.MULTILINE))
