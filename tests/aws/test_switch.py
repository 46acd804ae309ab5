"""Switch a cluster from upstream's agents to the node agents and back, with one edit of each instance group.

The real kops creates three control-plane nodes and two worker groups, without KOPS_BASE_URL. The tests are steps that
build on each other. A client writes throughout. No step logs in to a machine, but assertions may inspect one. After
each step, the cluster must work, no acknowledged write may be lost, and IAM may have denied no request.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import pytest

from agents.exit_codes import ExitCode
from agents.kube.node_annotations import CONFIGURATION_ANNOTATION
from tests.aws.checks import assert_healthy, assert_nothing_lost_or_denied
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import BUCKET, CLUSTER, ZONES
from tests.aws.kops_installation import KOPS
from tests.aws.region.account import REGION
from tests.aws.region.server import Response, serve_http
from tests.aws.restore_scenario import restore, take_backup
from tests.aws.upstream_installation import GO_ETCD_MANAGER, UpstreamInstallation, list_release_files
from tests.aws.workstation import Workstation
from tests.kubernetes.cluster_check import CORE
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually

pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(3600),
    pytest.mark.usefixtures("step_report"),
    pytest.mark.skipif(
        not (KOPS and GO_ETCD_MANAGER), reason="set KOPS, KOPS_PROGRAMS and GO_ETCD_MANAGER (docs/design/testing.md)"
    ),
]

CONTROL_PLANES = tuple(f"control-plane-{zone}" for zone in ZONES)
SWITCHED, UNTOUCHED, UNUSED = (f"nodes-{zone}" for zone in ZONES)
RELEASE_BUCKET = "agent-releases"
HANDED_OVER = "node-agents.kops.k8s.io/handed-over"
#: Its Service is the one that `restore` probes, and its ConfigMap is deleted after the backup.
APPLICATION = "web"


class Installation(UpstreamInstallation):
    def create(self) -> None:
        self.create_spec(workers=2, control_planes=3)
        self.kops("delete", "instancegroup", UNUSED, "--yes")
        statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{RELEASE_BUCKET}/*"}
        with self.editing("cluster") as spec:
            spec["additionalPolicies"] = {"node": json.dumps([statement])}
            for etcd in spec["etcdClusters"]:
                # The default is 15 minutes.
                etcd.setdefault("manager", {})["backupInterval"] = "2m"
        self.publish_images()
        self.update()

    def update(self, *options: str) -> None:
        """Run `kops update cluster --yes`. No step needs further images."""
        self.kops("update", "cluster", "--yes", "--admin", *options)


@pytest.fixture(scope="module")
def cluster(executable: Path) -> Iterator[Cluster]:
    with running_cluster(executable, Installation) as running:
        yield running


@pytest.fixture(scope="module")
def nodeup(executable: Path) -> bytes:
    return (executable / "nodeup").read_bytes()


def test_cluster_comes_up_with_upstream_agents(cluster: Cluster) -> None:
    cluster.wait_until_healthy(within=1200)
    cluster.check.add_server("deployments", APPLICATION, replicas=2)

    assert "KOPS_BASE_URL" not in cluster.installation.environment
    assert_works(cluster, switched=())


def test_worker_group_switches_from_private_bucket(cluster: Cluster, nodeup: bytes) -> None:
    s3 = cluster.region.client("s3")
    s3.create_bucket(Bucket=RELEASE_BUCKET, CreateBucketConfiguration={"LocationConstraint": REGION})
    for path, content in list_release_files(nodeup).items():
        s3.put_object(Bucket=RELEASE_BUCKET, Key=f"agents/{path}", Body=content)
    others = list_instance_ids(cluster, *CONTROL_PLANES, UNTOUCHED)

    set_parts(cluster, [SWITCHED], [get_part(cluster, f"s3://{RELEASE_BUCKET}/agents")])
    replace_machines(cluster)

    assert list_instance_ids(cluster, *CONTROL_PLANES, UNTOUCHED) == others
    assert_works(cluster, switched=[SWITCHED])


def test_rollout_is_refused_under_upstream_control_plane(cluster: Cluster) -> None:
    with cluster.installation.editing("instancegroup", SWITCHED) as spec:
        spec["kubelet"] = {"logLevel": 3}
    cluster.installation.update()

    result = cluster.nodeup("rollout", "--yes", "--cluster", CLUSTER, timeout=180)

    assert result.returncode != ExitCode.OK
    assert "no control-plane node reports that it runs these agents" in result.stderr
    assert_works(cluster, switched=[SWITCHED])


def test_workers_join_with_upstream_nodeup_if_ours_is_unavailable_or_fails(cluster: Cluster, nodeup: bytes) -> None:
    kops = cluster.installation
    files = list_release_files(nodeup)
    with serve_http(GATEWAY, 8099, lambda call, _: Response(200, files[call.path.removeprefix("/")])):
        parts = {"unavailable": get_part(cluster, f"http://{GATEWAY}:8099")}
    # preflight accepts a release only if it has the real executable's header and installer.
    shebang, header, rest = nodeup.split(b"\n", 2)
    failing = b"\n".join((shebang, header, b"exit 1", rest))
    parts["failing"] = get_part(cluster, kops.publish_agents("failing", failing))

    for group, part in parts.items():
        kops.copy_group(UNTOUCHED, group, additionalUserData=[part])
    kops.update()
    # A release that does not respond gets five minutes.
    cluster.wait_until_healthy(within=900)

    assert_works(cluster, switched=[SWITCHED])
    names = list_instance_ids(cluster, *parts)
    assert len(names) == len(parts)
    for name in names:
        print(wait_for_annotation(cluster, name, HANDED_OVER))
        assert "node-agents:" in cluster.region.hypervisor.machines[name].console()
    for command in (("rollout", "status"), ("preflight", CLUSTER)):
        result = cluster.nodeup(*command)
        assert [name for name in names if name not in result.stdout + result.stderr] == []

    for group in parts:
        kops.kops("delete", "instancegroup", group, "--yes")
    assert_works(cluster, switched=[SWITCHED])


def test_control_plane_switches_beside_upstream_managers(cluster: Cluster, nodeup: bytes) -> None:
    workers = list_instance_ids(cluster, SWITCHED, UNTOUCHED)

    set_parts(cluster, CONTROL_PLANES, [get_part(cluster, cluster.installation.publish_agents("agents", nodeup))])
    replace_machines(cluster, "--instance-group-roles=control-plane")

    assert list_instance_ids(cluster, SWITCHED, UNTOUCHED) == workers
    assert_healthy(cluster, members=3)
    assert_agents(cluster, switched=[*CONTROL_PLANES, SWITCHED])


def test_validation_fails_while_a_manager_is_down(cluster: Cluster) -> None:
    (instance,) = cluster.instances(CONTROL_PLANES[0])
    kops = cluster.installation
    workstation = Workstation(cluster, kops)
    drop_in = "/run/systemd/system/etcd-manager@events.service.d/crash.conf"
    restart = "systemctl daemon-reload && systemctl restart --no-block etcd-manager@events"
    pod = f"etcd-manager-events-placeholder-{instance.id}"

    def is_pod_ready() -> bool:
        return cluster.api.get(f"/api/v1/namespaces/kube-system/pods/{pod}")["status"]["containerStatuses"][0]["ready"]

    cluster.inspect(
        instance, f"printf '[Service]\\nExecStartPre=/bin/false\\n' | install -D /dev/stdin {drop_in} && {restart}"
    )
    eventually(lambda: not is_pod_ready(), within=60, what="the pod to be unready", every=1)

    assert pod in workstation.run(kops.program, "validate", "cluster", expected=1)

    cluster.inspect(instance, f"rm {drop_in} && {restart}")
    workstation.run(kops.program, "validate", "cluster", "--wait=3m")


def test_switched_worker_keeps_agents_across_reboot(cluster: Cluster) -> None:
    (worker,) = cluster.instances(SWITCHED)

    def get_boot_id() -> str:
        return cluster.api.get(f"/api/v1/nodes/{worker.id}")["status"]["nodeInfo"]["bootID"]

    before = get_boot_id()
    cluster.region.client("ec2").reboot_instances(InstanceIds=[worker.id])
    eventually(lambda: get_boot_id() != before, within=400, what="the reboot", every=2)

    assert_works(cluster, switched=[*CONTROL_PLANES, SWITCHED])


def test_backup_is_restored(cluster: Cluster) -> None:
    cluster.api.request("POST", f"{CORE}/configmaps", {"metadata": {"name": APPLICATION}})
    written = set(cluster.writer.acknowledged)
    backup = take_backup(cluster)
    cluster.api.request("DELETE", f"{CORE}/configmaps/{APPLICATION}")

    restore(Workstation(cluster), backup, limit_seconds=240)

    assert cluster.api.get(f"{CORE}/configmaps/{APPLICATION}")
    assert written <= {item["metadata"]["name"] for item in cluster.api.items("/api/v1/namespaces/default/configmaps")}
    assert_healthy(cluster, members=3)


def test_everything_switches_back(cluster: Cluster) -> None:
    set_parts(cluster, [*CONTROL_PLANES, SWITCHED], [])
    replace_machines(cluster)
    earlier = {etcd: list_backups(cluster, etcd) for etcd in ("main", "events")}

    assert_works(cluster, switched=())
    assert cluster.api.get(f"{CORE}/configmaps/{APPLICATION}")
    eventually(
        lambda: all(list_backups(cluster, etcd) - backups for etcd, backups in earlier.items()),
        within=300,
        what="upstream's managers to take backups",
        every=5,
    )


def get_part(cluster: Cluster, url: str) -> dict[str, str]:
    """Return the item of `additionalUserData` that preflight prints for a release."""
    with redirect_stdout(None):  # The report has hundreds of lines.
        result = cluster.nodeup("preflight", CLUSTER, "--agents", url, "--json")
    assert result.returncode in {ExitCode.OK, ExitCode.FINDING}, result.stdout + result.stderr
    return json.loads(result.stdout)["clusters"][0]["part"]


def set_parts(cluster: Cluster, groups: Sequence[str], parts: list[dict[str, str]]) -> None:
    for group in groups:
        with cluster.installation.editing("instancegroup", group) as spec:
            spec["additionalUserData"] = parts
    cluster.installation.update()


def replace_machines(cluster: Cluster, *options: str) -> None:
    """Run kops' rolling update with shorter pauses. It still drains each node, and validates the cluster after it."""
    pauses = ("--control-plane-interval=5s", "--node-interval=5s", "--post-drain-delay=0s", "--validate-count=1")
    kops = cluster.installation
    Workstation(cluster, kops).run(kops.program, "rolling-update", "cluster", "--yes", *pauses, *options)


def assert_works(cluster: Cluster, *, switched: Sequence[str]) -> None:
    cluster.wait_until_healthy()
    assert_nothing_lost_or_denied(cluster)
    assert_agents(cluster, switched=switched)


def assert_agents(cluster: Cluster, *, switched: Sequence[str]) -> None:
    """Check that the machines of these groups run the node agents, and that all others run only upstream's."""
    ours = list_instance_ids(cluster, *switched)
    control_planes = list_instance_ids(cluster, *CONTROL_PLANES)
    assert len(ours) == len(switched)
    for instance in cluster.instances():
        is_ours = instance.id in ours
        if is_ours:
            wait_for_annotation(cluster, instance.id, CONFIGURATION_ANNOTATION)
        annotations = get_annotations(cluster, instance.id)
        processes = cluster.inspect(instance, "ps -eo args").splitlines()
        upstream_managers = sum(line.startswith("/ko-app/etcd-manager ") for line in processes)
        assert (CONFIGURATION_ANNOTATION in annotations) == is_ours
        assert (cluster.inspect(instance, "systemctl is-active protokube").strip() == "active") == is_ours
        assert upstream_managers == (2 if instance.id in control_planes - ours else 0)


def list_instance_ids(cluster: Cluster, *groups: str) -> set[str]:
    return {instance.id for group in groups for instance in cluster.instances(group)}


def get_annotations(cluster: Cluster, node: str) -> dict[str, Any]:
    return cluster.api.get(f"/api/v1/nodes/{node}")["metadata"].get("annotations", {})


def wait_for_annotation(cluster: Cluster, node: str, key: str) -> str:
    return eventually(lambda: get_annotations(cluster, node).get(key), within=180, what=f"{key} on {node}", every=1)


def list_backups(cluster: Cluster, etcd: str) -> set[str]:
    pages = cluster.region.client("s3").get_paginator("list_objects_v2")
    keys = pages.paginate(Bucket=BUCKET, Prefix=f"{CLUSTER}/backups/etcd/{etcd}/").search("Contents[].Key")
    return {key for key in keys if key.endswith("/_etcd_backup.meta")}
