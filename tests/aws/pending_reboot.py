"""A scenario for a booted cluster: one worker needs a reboot, and may have it only within a window."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

from tests.aws.cluster import Cluster
from tests.aws.installation import CLUSTER, WORKER_GROUP
from tests.aws.workstation import Workstation


def install_kernel(cluster: Cluster, instance: Any) -> None:
    """Run the hook by which the installation of a kernel requests a reboot."""
    variables = "DPKG_MAINTSCRIPT_PACKAGE=linux-image-amd64 DPKG_MAINTSCRIPT_NAME=postinst"
    cluster.inspect(instance, f"{variables} /etc/kernel/postinst.d/unattended-upgrades")


def assert_only_pending_node_reboots_within_window(workstation: Workstation) -> None:
    cluster = workstation.cluster
    run = workstation.run
    command = ("nodeup", "rollout", "--reboot-if-needed", "--soak", "0", "--yes", "--cluster", CLUSTER)
    run("kubectl", "wait", "nodes", "--all", "--for=condition=RebootRequired=false", "--timeout=2m")
    assert "No node needs a reboot." in run(*command)
    worker = cluster.instances(WORKER_GROUP)[-1]
    before = cluster.nodes()
    install_kernel(cluster, worker)
    run("kubectl", "wait", f"node/{worker.id}", "--for=condition=RebootRequired", "--timeout=2m")
    assert "protokube_reboot_required 1" in cluster.inspect(worker, "cat /run/node-agents/metrics/protokube.prom")
    zone = ZoneInfo("Europe/Berlin")
    opens = (datetime.now(zone) + timedelta(seconds=100)).replace(second=0, microsecond=0)
    starts = []
    window = f"{opens:%a %H:%M}-{opens + timedelta(minutes=1):%H:%M} {zone}"

    output = run(*command, "--window", window, on={": preparing": lambda: starts.append(datetime.now(zone))})

    assert (f"continues on {opens:%a %F %H:%M}" in output, starts[0] >= opens) == (True, True)
    old, new = (
        {name: node["status"]["nodeInfo"]["bootID"] for name, node in nodes.items()}
        for nodes in (before, cluster.nodes())
    )
    assert [name for name in old if old[name] != new[name]] == [worker.id]
    assert "No node needs a reboot." in run(*command)
    cluster.check.assert_works()
