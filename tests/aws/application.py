"""A web application behind its own Network Load Balancer, and a client that never retries.

The application follows the usual advice, so a drain alone drops no request: two replicas, a PodDisruptionBudget, a
readiness probe, and a pause before it stops, during which kube-proxy removes its endpoint.
"""

from __future__ import annotations

import http.client
import threading
import time
from contextlib import closing

from tests.aws.cluster import Cluster
from tests.aws.infrastructure import add_listener
from tests.aws.installation import ZONES
from tests.aws.kops_installation import KopsInstallation
from tests.kubernetes.addons import CONTAINER
from tests.kubernetes.cluster_check import CORE, NAMESPACE
from tests.support.periodic import run_periodically

_NAME = "web"
_NODE_PORT = 30080
_TIMEOUT_SECONDS = 5


class Application:
    def __init__(self, cluster: Cluster, kops: KopsInstallation) -> None:
        """Create the load balancer, and attach its target group to the workers' instance groups."""
        self._cluster = cluster
        elb = cluster.region.client("elbv2")
        (api,) = elb.describe_load_balancers()["LoadBalancers"]
        subnets = [zone["SubnetId"] for zone in api["AvailabilityZones"]]
        (balancer,) = elb.create_load_balancer(Name=_NAME, Type="network", Subnets=subnets)["LoadBalancers"]
        arn = add_listener(
            elb, balancer, _NODE_PORT, delay=10, HealthCheckProtocol="HTTP", HealthCheckPath="/",
            HealthCheckIntervalSeconds=5, HealthCheckTimeoutSeconds=4,
        )  # fmt: skip
        for zone in ZONES:
            with kops.editing("instancegroup", f"nodes-{zone}") as spec:
                spec["externalLoadBalancers"] = [{"targetGroupArn": arn}]
        kops.update()
        self._address = cluster.region.load_balancer_address(_NAME)
        #: The start time and the error of each finished request. The error is empty if the request succeeded.
        self.requests: list[tuple[float, str]] = []

    def install(self) -> None:
        """Create the Deployment, its NodePort Service and its PodDisruptionBudget."""
        api = self._cluster.api
        selector = {"matchLabels": {"app": _NAME}}
        container = {**CONTAINER, "lifecycle": {"preStop": {"sleep": {"seconds": 5}}}}
        spread = {
            "maxSkew": 1,
            "topologyKey": "kubernetes.io/hostname",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": selector,
        }
        pod = {"containers": [container], "terminationGracePeriodSeconds": 10, "topologySpreadConstraints": [spread]}
        self._cluster.check.add_server("deployments", _NAME, pod, replicas=2)
        ports = [{"port": 80, "targetPort": 8080, "nodePort": _NODE_PORT}]
        api.request("PATCH", f"{CORE}/services/{_NAME}", {"spec": {"type": "NodePort", "ports": ports}})
        budget = {"metadata": {"name": _NAME}, "spec": {"selector": selector, "maxUnavailable": 1}}
        api.request("POST", f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets", budget)

    def start_client(self) -> None:
        """Start five requests a second for the rest of the cluster's life. A slow request delays no other."""
        self._cluster.stack.enter_context(
            run_periodically(lambda: threading.Thread(target=self._request, daemon=True).start(), seconds=0.2)
        )

    def _request(self) -> None:
        started = time.time()
        try:
            with closing(http.client.HTTPConnection(self._address, _NODE_PORT, _TIMEOUT_SECONDS)) as connection:
                connection.request("GET", "/")
                body = connection.getresponse().read()
            error = "" if body.startswith(b"hello from") else repr(body)
        except (OSError, http.client.HTTPException) as failure:
            error = repr(failure)
        self.requests.append((started, error))
