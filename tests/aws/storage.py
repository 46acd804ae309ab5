"""Run all parts of the EBS driver for a booted cluster."""

from __future__ import annotations

from contextlib import closing
from functools import cache, partial

from tests.aws.attacher import running_attacher
from tests.aws.cluster import Cluster
from tests.aws.ebs_driver import DRIVER, ControllerPlugin, NodePlugins
from tests.aws.provisioner import running_provisioner
from tests.support.periodic import run_periodically

_DRIVERS = "/apis/storage.k8s.io/v1/csidrivers"


@cache
def start_ebs_driver(cluster: Cluster) -> None:
    """Run the driver for the rest of the cluster's life. A second call does nothing."""
    if cluster.installation.has_real_addons:
        return
    if cluster.api.is_missing(f"{_DRIVERS}/{DRIVER}"):  # kops installs this object.
        spec = {"attachRequired": True, "podInfoOnMount": False, "fsGroupPolicy": "File"}
        cluster.api.request("POST", _DRIVERS, {"metadata": {"name": DRIVER}, "spec": spec})
    plugins = cluster.stack.enter_context(closing(NodePlugins(cluster.region)))
    cluster.stack.enter_context(run_periodically(plugins.reconcile, seconds=0.5))
    cluster.stack.enter_context(running_attacher(cluster))
    start = partial(cluster.bed.network.serve, log="provisioner.log", environment={"NO_PROXY": "*"})
    disks = ControllerPlugin(cluster.region)
    cluster.stack.enter_context(running_provisioner(disks, cluster.check.api, cluster.kubeconfig, start))
