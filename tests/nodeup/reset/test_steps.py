"""Tests for the steps that a reset plans, and for the resources that it must never touch."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from nodeup.reset.steps import (
    IMAGE_DIRECTORIES,
    NODE_DIRECTORIES,
    ResetStep,
    ResetView,
    StepKind,
    find_skipped_paths,
    overlaps_volume,
    plan_reset_steps,
)

PART = st.sampled_from(
    ["var", "lib", "kubelet", "pods", "mnt", "master-main", "etc", "kubernetes", "..", ".", "x", "containerd", "run"]
)
PLACES = (*NODE_DIRECTORIES, *IMAGE_DIRECTORIES, "/", "/var/lib/kubelet/pods/1/v")
PATH = st.lists(PART, max_size=5).map(lambda parts: "/" + "/".join(parts)) | st.sampled_from(
    [*NODE_DIRECTORIES, *IMAGE_DIRECTORIES, "/", "/var/lib/kubelet/pods/1/v"]
)
PATHS = st.lists(PATH, max_size=6).map(tuple)
#: containerd gives pods and containers hexadecimal IDs.
IDS = st.lists(st.binary(min_size=1, max_size=2).map(bytes.hex)).map(tuple)
RULES = st.lists(
    st.sampled_from(
        [
            "*nat",
            ":KUBE-SVC-1 - [0:0]",
            ":MINE - [0:0]",
            "-A KUBE-SVC-1 -j ACCEPT",
            "-A OUTPUT -j KUBE-SVC-1",
            "-A MINE -j DROP",
            "COMMIT",
        ]
    )
).map("\n".join)
VIEWS = st.builds(
    ResetView,
    units=st.lists(
        st.sampled_from(
            [
                "kubelet.service",
                "containerd.service",
                "etcd-manager@main.service",
                "etcd-manager-drill@main.timer",
                "sshd.service",
                "fstrim.timer",
            ]
        )
    ).map(tuple),
    pods=IDS,
    containers=IDS,
    processes=st.lists(st.tuples(st.integers(min_value=2), st.text(max_size=3))).map(tuple),
    mount_points=PATHS,
    links=st.lists(
        st.sampled_from(["cni0", "flannel.1", "eth0", "lo", "docker0", "cali0123456789a", "cilium_host", "kube-ipvs0"])
    ).map(tuple),
    rules=st.lists(st.tuples(st.sampled_from(["iptables", "ip6tables"]), RULES), max_size=2).map(tuple),
    nft_tables=st.lists(st.tuples(st.just("ip"), st.sampled_from(["kube-proxy", "filter"]))).map(tuple),
    has_ipvs=st.booleans(),
    existing=PATHS,
    owned=PATHS,
    protected=PATHS,
)


@given(view=VIEWS, keep_images=st.booleans())
def test_reset_never_touches_etcd_volumes(view: ResetView, keep_images: bool) -> None:
    for step in plan_reset_steps(view, keep_images=keep_images):
        if step.kind in {StepKind.PATH, StepKind.MOUNT}:
            assert not any(overlaps_volume(step.target, volume) for volume in view.protected)


@given(view=VIEWS, keep_images=st.booleans())
def test_reset_removes_only_known_node_directories_and_files_managed_by_nodeup(
    view: ResetView, keep_images: bool
) -> None:
    for step in plan_reset_steps(view, keep_images=keep_images):
        if step.kind is StepKind.PATH:
            assert step.target in {*NODE_DIRECTORIES, *IMAGE_DIRECTORIES} or step.target in view.owned
            assert step.target in view.existing
            assert ".." not in step.target.split("/")
            assert not (keep_images and step.target in IMAGE_DIRECTORIES)
        elif step.kind is StepKind.MOUNT:
            assert step.target in view.mount_points
            assert step.target.startswith(("/var/lib/kubelet", "/run/", "/var/lib/containerd"))


@given(view=VIEWS)
def test_reset_keeps_unrelated_network_interfaces_systemd_units_and_firewall_rules(view: ResetView) -> None:
    for step in plan_reset_steps(view, keep_images=False):
        assert step.target not in {"eth0", "lo", "docker0", "sshd.service", "fstrim.timer", "ip filter"}
        assert b"KUBE" not in (step.stdin or b"")


@given(view=VIEWS)
def test_reset_plans_no_steps_on_clean_machine(view: ResetView) -> None:
    assert plan_reset_steps(ResetView(protected=view.protected), keep_images=False) == ()


def test_reset_stops_supervising_services_first_and_unmounts_before_removing_directories() -> None:
    view = ResetView(
        units=(
            "containerd.service",
            "protokube.service",
            "kubelet.service",
            "etcd-manager@main.service",
            "etcd-manager-drill@main.timer",
            "kops-configuration.service",
            "backup.service",
            "backup.timer",
            "ssh.service",
        ),
        owned_units=("containerd.service", "backup.service", "backup.timer", "gone.service"),
        pods=("abc",),
        containers=("def",),
        processes=((812, "pause"),),
        mount_points=("/", "/var/lib/kubelet", "/var/lib/kubelet/pods/1/volumes/v", "/mnt/master-main"),
        existing=(
            "/var/lib/kubelet",
            "/etc/node-agents/protokube.yaml",
            "/var/lib/node-agents/nodeup",
            "/etc/kubernetes",
        ),
        owned=("/etc/node-agents/protokube.yaml",),
        protected=("/mnt/master-main",),
    )

    assert [step.text.split()[-1] for step in plan_reset_steps(view, keep_images=True)] == [
        "kops-configuration.service",
        "kubelet.service",
        "etcd-manager-drill@main.timer",
        "etcd-manager@main.service",
        "protokube.service",
        "backup.timer",
        "backup.service",
        "abc",
        "pods",
        "containerd.service",
        "pause",
        "/var/lib/kubelet/pods/1/volumes/v",
        "/etc/kubernetes",
        "/var/lib/kubelet",
        "/etc/node-agents/protokube.yaml",
        "/var/lib/node-agents/nodeup",
    ]


def test_directory_containing_etcd_volume_is_skipped_and_reported() -> None:
    view = ResetView(existing=("/var/lib/kubelet", "/etc/kubernetes"), protected=("/var/lib/kubelet/etcd",))

    assert plan_reset_steps(view, keep_images=False) == (ResetStep(StepKind.PATH, "/etc/kubernetes"),)
    assert find_skipped_paths(view, keep_images=False) == (("/var/lib/kubelet", "/var/lib/kubelet/etcd"),)


def test_unrelated_iptables_rules_are_preserved() -> None:
    saved = """\
*nat
:PREROUTING ACCEPT [0:0]
:KUBE-SERVICES - [0:0]
:DOCKER - [0:0]
:cali-PREROUTING - [0:0]
-A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A PREROUTING -m comment --comment "not -j KUBE-SERVICES really" -j DOCKER
-A KUBE-SERVICES -d 100.64.0.1/32 -j KUBE-SVC-X
-A PREROUTING -j cali-PREROUTING
COMMIT
"""
    (step,) = plan_reset_steps(ResetView(rules=(("iptables", saved),)), keep_images=False)

    assert step.kind is StepKind.CHAINS
    assert step.text.startswith("delete   2 chains")
    assert step.stdin.decode() == (
        "*nat\n:PREROUTING ACCEPT [0:0]\n:DOCKER - [0:0]\n"
        '-A PREROUTING -m comment --comment "not -j KUBE-SERVICES really" -j DOCKER\nCOMMIT\n'
    )
    assert plan_reset_steps(ResetView(rules=(("iptables", step.stdin.decode()),)), keep_images=False) == ()
