"""Adapt a node's configuration to the test machines, using only fields that an operator can set."""

from __future__ import annotations

import copy
from collections.abc import Mapping, Sequence
from pathlib import Path

from agents.codec.documents import as_mapping

WRAPPER = "/usr/local/sbin/runc-without-limits"

#: containerd settings that stop containers from requesting limits that the test machines cannot provide.
CONTAINERD_ADDITIONS = {
    'plugins."io.containerd.cri.v1.runtime".restrict_oom_score_adj': "true",
    'plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options.SystemdCgroup': "false",
    'plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options.BinaryName': WRAPPER,
}

#: The test machines' cgroups have no controllers, and kops has no field for that. The kubelet also needs /dev/kmsg.
KUBELET_DROP_IN = """\
[Service]
ExecStartPre=-/bin/mknod -m 644 /dev/kmsg c 1 3
ExecStart=
ExecStart=/usr/local/bin/kubelet $DAEMON_ARGS --cgroups-per-qos=false --enforce-node-allocatable=
"""

#: The disk of each etcd cluster. On bare metal, the cluster spec does not contain this mapping.
DISKS = """\
apiVersion: node-agents/v1
kind: ProtokubeConfig
volumes:
- {etcdCluster: main, find: {path: /dev/disk/by-id/virtio-etcd-main}, allowFormat: true}
- {etcdCluster: events, find: {path: /dev/disk/by-id/virtio-etcd-events}, allowFormat: true}
"""

#: File assets for every machine, followed by those for control plane machines only.
FILES: tuple[Mapping[str, object], ...] = (
    {"path": "/etc/systemd/system/kubelet.service.d/10-no-cgroups.conf", "content": KUBELET_DROP_IN, "mode": "0644"},
    {"path": WRAPPER, "content": Path(__file__).with_name("runc_without_limits.py").read_text(), "mode": "0755"},
)
CONTROL_PLANE_FILES = ({"path": "/etc/node-agents/protokube.d/disks.yaml", "content": DISKS},)


def for_test_machine(
    config: Mapping[str, object],
    images: Sequence[Mapping[str, object]],
    channel: str,
    *,
    disks: bool = True,
    files: Sequence[Mapping[str, object]] = (),
) -> dict[str, object]:
    """Return a nodeupconfig.yaml adapted to the test machines. `images` are the entries of its images list.

    A control plane gets its addons from `channel`, as with kops 1.31 to 1.35. If `channel` is empty, the channels pod
    of newer kops versions applies them. If `disks` is false, etcd uses directories, as with kops on bare metal.
    `files` are further file assets for a control plane.
    """
    changed = copy.deepcopy(dict(config))
    get_section(changed, "KubeletConfig").update(
        cgroupDriver="cgroupfs",
        # Every machine runs pods. The kubelet sees the test host's disk, so disk thresholds are disabled.
        taints=[],
        evictionHard="memory.available<50Mi",
        imageGCHighThresholdPercent=100,
    )
    # The kernel allows only the host's network namespace to set the conntrack limit.
    get_section(changed, "KubeProxy")["conntrackMaxPerCore"] = 0
    get_section(changed, "containerdConfig")["configAdditions"] = dict(CONTAINERD_ADDITIONS)
    changed |= {"UsesKubenet": True, "images": {"amd64": [dict(image) for image in images]}, "FileAssets": list(FILES)}
    if "APIServerConfig" in changed:
        changed["FileAssets"] = [*FILES, *files, *(CONTROL_PLANE_FILES if disks else ())]
        if channel:
            del changed["channelsManifest"]
            changed["channels"] = [channel]
    return changed


def get_section(document: dict[str, object], key: str) -> dict[str, object]:
    """Return a nested mapping of the document, for modification in place."""
    inner = document[key]
    assert isinstance(inner, dict), as_mapping(inner, where=key)
    return inner
