"""The check that a cluster works for its users. Tests of restores, rollouts, rotations and recoveries end with it.

- Every running machine has a Ready Node with its own pod range, and its pods have addresses in that range.
- From every machine, requests through a Service reach a pod on every machine, and no request fails.
- A new Deployment becomes ready, gets endpoints and responds.
- The PersistentVolumeClaims are still the same objects, and are bound.
- The conditions that the test has added hold.

The check uses the API and the machines' networks. It runs nothing on a machine.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import ip_address, ip_network
from pathlib import Path

from agents.errors import AgentError, ConflictError, NotFoundError
from agents.host.local import LocalHost
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import Document, KubeApi
from tests.aws.kubernetes_api import is_ready
from tests.kubernetes.addons import CONTAINER
from tests.kubernetes.write_state_store import write_kubeconfig
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine, cgroup_root
from tests.machines.harness.shell import HarnessError, eventually, host

#: The check covers every Service, Deployment and claim in this namespace.
NAMESPACE = "application"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
APPS = f"/apis/apps/v1/namespaces/{NAMESPACE}"
_SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
_DAEMON_SET = "everywhere"
#: kube-proxy picks a pod at random. With this many requests per pod, it misses one in fewer than 1 of 20,000 tries.
_REQUESTS_PER_POD = 10


class ClusterCheck:
    """An application in a cluster, and the check that uses it. `machines` returns the machines that are running."""

    def __init__(
        self, bed: Bed, kubeconfig: Path, machines: Callable[[], Iterable[Machine]], *, is_kubenet: bool = True
    ) -> None:
        self._network = bed.network
        self._kubeconfig = kubeconfig
        self._machines = machines
        self._is_kubenet = is_kubenet
        #: The UIDs of the claims that must exist, by name.
        self.claims: dict[str, str] = {}
        #: Further conditions. Each function returns its problems.
        self.conditions: list[Callable[[], Iterable[str]]] = []

    @classmethod
    def for_administrator(cls, bed: Bed, credentials: Path, machines: Callable[[], Sequence[Machine]]) -> ClusterCheck:
        """Return a check that uses the API server of the first machine."""
        kubeconfig = bed.directory / "check.kubeconfig"
        write_kubeconfig(kubeconfig, machines()[0].address, credentials)
        return cls(bed, kubeconfig, machines)

    @contextmanager
    def api(self) -> Iterator[KubeApi]:
        with self._network.entered(), KubeApi(read_kubeconfig_access(LocalHost(), str(self._kubeconfig))) as api:
            yield api

    def install(self) -> None:
        """Create the application, unless this has been done. Call it before the operation under test."""
        if not self.claims:
            self._create("/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
            self.add_server("daemonsets", _DAEMON_SET)
            self.add_claim("data")

    def add_server(self, resource: str, name: str, pod_fields: Document | None = None, **spec: object) -> None:
        """Create a workload of web servers, and its Service."""
        labels = {"app": name}
        metadata = {"name": name}
        pod = {
            "containers": [CONTAINER],
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": 1,
            "tolerations": [{"operator": "Exists"}] if resource == "daemonsets" else [],
            **(pod_fields or {}),
        }
        spec |= {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
        self._create(f"{APPS}/{resource}", {"metadata": metadata, "spec": spec})
        service = {"selector": labels, "ports": [{"port": 80, "targetPort": 8080}]}
        self._create(f"{CORE}/services", {"metadata": metadata, "spec": service})

    def add_claim(self, name: str, source: Document | None = None, **metadata: object) -> None:
        """Create a claim and its volume, and expect the claim from now on. The default source is a host path."""
        size = {"storage": "1Gi"}
        common = {"accessModes": ["ReadWriteOnce"], "storageClassName": f"{NAMESPACE}-{name}"}
        source = source or {"hostPath": {"path": f"/var/lib/{NAMESPACE}/{name}"}}
        volume = {**common, "capacity": size, **source}
        self._create("/api/v1/persistentvolumes", {"metadata": {"name": f"{NAMESPACE}-{name}"}, "spec": volume})
        claim = {"metadata": {"name": name, **metadata}, "spec": {**common, "resources": {"requests": size}}}
        self.claims[name] = self._create(f"{CORE}/persistentvolumeclaims", claim)["metadata"]["uid"]

    def assert_works(self, *, within: float = 240) -> float:
        """Wait until all conditions hold together and return that monotonic time, or fail with the problems."""
        assert self.claims, "call install() before the operation under test"
        name = f"new-{time.time_ns()}"
        problems = []

        def works() -> bool:
            try:
                self.add_server("deployments", name)
                found = self._find_problems()
            except AgentError as error:
                found = [str(error)]
            if problems and not found:
                print(f"the check last waited for: {'; '.join(problems)}", flush=True)
            problems[:] = found
            return not problems

        try:
            eventually(works, within=within, what="the cluster to work", every=1)
        except HarnessError:
            raise AssertionError("\n  ".join(["the cluster does not work:", *problems])) from None
        passed = time.monotonic()
        eventually(lambda: self._remove_deployment(name), within=120, what="the check's pod to stop", every=0.5)
        return passed

    def _remove_deployment(self, name: str) -> bool:
        """Delete a Deployment and its Service. Return True once its pod is gone, which a later test could notice."""
        with suppress(AgentError), self.api() as api:
            for path in (f"{CORE}/services/{name}", f"{APPS}/deployments/{name}"):
                with suppress(NotFoundError):
                    api.delete(path)
            return not _select_pods(api.iter_objects(f"{CORE}/pods"), name)
        return False

    def _create(self, path: str, document: Document) -> Document:
        with self.api() as api:
            with suppress(ConflictError):
                return api.create(path, document)
            return api.get(f"{path}/{document['metadata']['name']}")

    def _find_problems(self) -> list[str]:
        machines = list(self._machines())
        paths = (f"{CORE}/pods", f"{CORE}/services", _SLICES, f"{APPS}/deployments", f"{CORE}/persistentvolumeclaims")
        with self.api() as api:
            nodes = {node["metadata"]["name"]: node for node in api.iter_objects("/api/v1/nodes")}
            pods, services, slices, deployments, claims = (
                [item for item in api.iter_objects(path) if "deletionTimestamp" not in item["metadata"]]
                for path in paths
            )
        pods = list(filter(is_ready, pods))
        bound = {claim["metadata"]["uid"] for claim in claims if claim["status"].get("phase") == "Bound"}
        return [
            *(problem for machine in machines for problem in self._check_node(machine.name, nodes, pods)),
            *(f"claim {name} is missing or not bound" for name, uid in self.claims.items() if uid not in bound),
            *(problem for deployment in deployments for problem in _check_deployment(deployment, pods)),
            *(problem for service in services for problem in _check_endpoints(service, slices, pods)),
            *(problem for condition in self.conditions for problem in condition()),
        ] or [problem for service in services for problem in _check_responses(service, machines, pods)]

    def _check_node(self, name: str, nodes: dict[str, Document], pods: Sequence[Document]) -> Iterator[str]:
        if name not in nodes or not is_ready(nodes[name]):
            yield f"machine {name} has no Ready Node"
            return
        local = [pod for pod in pods if pod["spec"]["nodeName"] == name]
        if not _select_pods(local, _DAEMON_SET):
            yield f"node {name} has no ready pod of the DaemonSet"
        subnet = nodes[name]["spec"].get("podCIDR")
        if not subnet or sum(node["spec"].get("podCIDR") == subnet for node in nodes.values()) > 1:
            yield f"node {name} has no pod range of its own: {subnet}"
        elif self._is_kubenet:
            for pod in local:
                if ip_address(address := pod["status"]["podIP"]) not in ip_network(subnet):
                    yield f"pod {pod['metadata']['name']} has the address {address}, but node {name} has {subnet}"


def request_service(machine: Machine, address: str, count: int) -> set[str]:
    """Send requests from a machine's network. Return the pods that responded, or an empty set if any request fails."""
    result = run_curl(machine, f"http://{address}/[1-{count}]")
    return set() if result.returncode else {line.removeprefix("hello from ") for line in result.stdout.splitlines()}


def run_curl(machine: Machine, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run curl in a machine's network, with a new connection and a timeout of one second for each request.

    Cilium translates the address of a Service only for the processes in the machine's cgroup.
    """
    group = cgroup_root() / "node-agents" / machine.namespace / "payload/commands"
    return host(
        "sh", "-c", 'mkdir -p "$0" && echo $$ > "$0/cgroup.procs" && exec "$@"', group,
        "nsenter", f"--net=/run/netns/{machine.namespace}", "curl", "--silent", "--fail", "--fail-early", "--noproxy",
        "*", "--max-time", 1, "--header", "Connection: close", *arguments, check=False,
    )  # fmt: skip


def _select_pods(pods: Iterable[Document], app: str) -> list[Document]:
    return [pod for pod in pods if pod["metadata"].get("labels", {}).get("app") == app]


def _check_deployment(deployment: Document, pods: Sequence[Document]) -> Iterator[str]:
    name = deployment["metadata"]["name"]
    status = deployment["status"]
    counts = {len(_select_pods(pods, name)), *map(status.get, ("replicas", "updatedReplicas", "readyReplicas"))}
    is_current = status.get("observedGeneration") == deployment["metadata"]["generation"]
    if not is_current or counts != {deployment["spec"]["replicas"]}:
        yield f"Deployment {name} is not ready"


def _check_endpoints(service: Document, slices: Sequence[Document], pods: Sequence[Document]) -> Iterator[str]:
    name = service["metadata"]["name"]
    expected = sorted(pod["status"]["podIP"] for pod in _select_pods(pods, name))
    found = sorted(
        endpoint["addresses"][0]
        for item in slices
        if item["metadata"]["labels"]["kubernetes.io/service-name"] == name
        for endpoint in item.get("endpoints") or ()
        if endpoint["conditions"].get("ready")
    )
    if not found or found != expected:
        yield f"Service {name} has the endpoints {found}, and its ready pods have {expected}"


def _check_responses(service: Document, machines: Sequence[Machine], pods: Sequence[Document]) -> Iterator[str]:
    name = service["metadata"]["name"]
    expected = {pod["metadata"]["name"] for pod in _select_pods(pods, name)}
    for machine in machines:
        if request_service(machine, service["spec"]["clusterIP"], _REQUESTS_PER_POD * len(expected)) != expected:
            yield f"requests from {machine.name} to Service {name} fail or do not reach all of {sorted(expected)}"
            return
