"""Tests for the rules that decide whether a change needs a drain or a new machine."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from nodeup.rollout.node.preview_rules import NodeChange, find_drain_reasons, find_notes, find_replace_reasons
from tests.fakes.plan_context import plan_context

Settings = Mapping[str, Any]
VOLUME = {"device": "/dev/xvdd", "path": "/data"}
CRI = 'plugins."io.containerd.grpc.v1.cri".containerd'


def kubelet(**fields: object) -> Settings:
    return {"kubelet": fields}


def config(**fields: object) -> Settings:
    return {"config": fields}


def containerd(**fields: object) -> Settings:
    return config(containerdConfig={"version": "2.3.4", **fields})


def build_change(old: Settings, new: Settings, **state: Any) -> NodeChange:
    return NodeChange(current=plan_context(**old), candidate=plan_context(**new), **{"pods": 30, **state})


def classify(change: NodeChange) -> dict[str, str]:
    found = {"drain": find_drain_reasons(change), "replace": find_replace_reasons(change), "note": find_notes(change)}
    return {kind: "; ".join(messages) for kind, messages in found.items() if messages}


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({}, kubelet(logLevel=4)),
        ({}, config(KubernetesVersion="1.34.3")),
        ({}, config(APIServerConfig={"KubeAPIServer": {"maxRequestsInflight": 800}})),
        ({}, kubelet(maxPods=30)),
        ({}, kubelet(cpuManagerPolicy="none", topologyManagerPolicy="none", rootDir="/var/lib/kubelet/")),
        ({}, kubelet(allowedUnsafeSysctls=["net.core.somaxconn"], taints=[])),
        (kubelet(kubeReserved={"cpu": "1"}), kubelet(kubeReserved={"cpu": "500m"}, systemReserved={"cpu": "0.5"})),
        ({}, containerd(version="2.4.0", logLevel="debug", root="/var/lib/containerd", state="/var/run/containerd")),
        ({}, containerd(version="2.3.1", registryMirrors={"docker.io": ["https://mirror.example.com"]})),
        ({}, containerd(configAdditions={f"{CRI}.snapshotter": "overlayfs"})),
        (config(Networking={"cilium": {}}), config(Networking={"cni": {}})),
        (config(KubeProxy={"enabled": True}), {}),
        ({}, config(VolumeMounts=[VOLUME])),
        (config(VolumeMounts=[VOLUME]), config(VolumeMounts=[{**VOLUME, "filesystem": "ext4", "path": "/data/"}])),
        ({"role": "ControlPlane"}, {"role": "ControlPlane", **config(KeypairIDs={"kubernetes-ca": "9"})}),
    ],
)
def test_change_is_applied_while_pods_keep_running(old: Settings, new: Settings) -> None:
    assert classify(build_change(old, new)) == {}


@pytest.mark.parametrize(
    ("old", "new", "kind", "message"),
    [
        ({}, config(KubernetesVersion="1.35.0"), "drain", "minor version changes from 1.34 to 1.35"),
        ({}, config(KubernetesVersion="1.33.9"), "drain", "from 1.34 to 1.33"),
        ({}, kubelet(cgroupDriver="systemd"), "drain", "cgroupDriver changes from cgroupfs to systemd"),
        ({}, kubelet(cpuManagerPolicy="static"), "drain", "cpuManagerPolicy changes from none to static"),
        ({}, kubelet(topologyManagerPolicy="restricted"), "drain", "topologyManagerPolicy"),
        ({}, kubelet(clusterDNS="169.254.20.10"), "drain", "clusterDNS changes from unset to 169.254.20.10"),
        ({}, kubelet(maxPods=29), "drain", "falls to 29, and the node has 30 pods"),
        ({}, kubelet(systemReserved={"memory": "1Gi"}), "drain", "more memory is reserved"),
        (kubelet(allowedUnsafeSysctls=["kernel.msg*"]), {}, "drain", "kernel.msg*"),
        (containerd(version="1.7.28"), {}, "drain", "containerd changes from 1.7.28 to 2.3.4"),
        ({}, containerd(version="2.1.4"), "drain", "containerd changes from 2.3.4 to 2.1.4"),
        ({}, containerd(address="/run/c.sock"), "drain", "containerd's address"),
        ({}, containerd(configAdditions={f"{CRI}.snapshotter": "zfs"}), "drain", "from overlayfs to zfs"),
        ({}, containerd(configOverride="version = 3\n"), "drain", "SystemdCgroup changes from true to false"),
        ({}, config(useIPBasedNodeNames=True), "replace", "name changes from i-0123 to ip-172-20-0-7."),
        ({}, config(KubeProxy={"enabled": True}), "replace", "this node needs kube-proxy"),
        ({}, config(KeypairIDs={"kubernetes-ca": "9"}), "replace", "the signing key of kubernetes-ca changes"),
        ({}, config(CAs={"kubernetes-ca": "TWO PEMS"}), "replace", "from its user data"),
        ({}, kubelet(rootDir="/mnt/kubelet"), "replace", "rootDir changes from /var/lib/kubelet to /mnt/kubelet"),
        ({}, containerd(root="/mnt/c"), "replace", "root directory changes from /var/lib/containerd to /mnt/c"),
        ({}, containerd(configAdditions={"state": "/mnt/s"}), "replace", "state directory"),
        ({}, containerd(skipInstall=True), "replace", "skipInstall"),
        (kubelet(rootDir="/k"), kubelet(rootDir="/k", cpuManagerPolicy="static"), "replace", "/k/cpu_manager_state"),
        (config(UsesKubenet=True), config(Networking={"calico": {}}), "replace", "from kubenet to calico"),
        (config(VolumeMounts=[VOLUME]), {}, "replace", "the volume at /data is removed"),
        (config(VolumeMounts=[VOLUME]), config(VolumeMounts=[{**VOLUME, "device": "/dev/sde"}]), "replace", "/dev/sde"),
        ({}, kubelet(taints=["gpu:NoSchedule"]), "note", "kubectl taint"),
        ({}, kubelet(nodeLabels={"a": "b"}), "note", "kubectl label"),
        (config(SysctlParameters=["vm.swappiness = 1"]), {}, "note", "until the next reboot: vm.swappiness"),
        (config(packages=["nfs-common"]), {}, "note", "stay installed: nfs-common"),
        (config(VolumeMounts=[VOLUME]), config(VolumeMounts=[{**VOLUME, "mountOptions": ["ro"]}]), "note", "reboot"),
    ],
)
def test_disruptive_change_is_reported_with_its_reason(old: Settings, new: Settings, kind: str, message: str) -> None:
    found = classify(build_change(old, new))

    assert message in found[kind]
    assert kind == "replace" or list(found) == [kind]


def test_reboot_needs_a_drain() -> None:
    assert classify(build_change({}, {}, reboot=True)) == {"drain": "the node reboots"}


def test_new_volume_needs_a_new_machine_only_if_its_device_is_missing_or_it_would_hide_files() -> None:
    change = build_change({}, config(VolumeMounts=[VOLUME]))

    assert "does not have" in classify(replace(change, missing_devices=frozenset({"/dev/xvdd"})))["replace"]
    assert "would hide" in classify(replace(change, occupied_paths=frozenset({"/data"})))["replace"]


def test_worker_reuses_a_certificate_that_it_received_earlier() -> None:
    change = build_change({}, config(KubeProxy={"enabled": True}), saved_certificates=frozenset({"kube-proxy"}))

    assert classify(change) == {}


def test_rotating_a_ca_of_etcd_works_in_place_only_with_a_reboot() -> None:
    old, new = ({"role": "ControlPlane", **config(CAs={"etcd-peers-ca-main": pem})} for pem in ("ONE", "TWO"))

    assert "--reboot" in classify(build_change(old, new))["replace"]
    assert classify(build_change(old, new, reboot=True)) == {"drain": "the node reboots"}


def test_kubelet_restart_needs_a_drain_if_the_previous_configuration_is_unknown() -> None:
    assert "unknown" in classify(build_change({}, {}, restarts_kubelet=True))["drain"]
    assert classify(build_change({}, kubelet(logLevel=4), restarts_kubelet=True)) == {}
