"""Stand in for the machines: their kubelets, the processes of their pods, and the cloud controller.

The processes are the truth by which a restore is judged. They keep running while the API is unavailable.

An image that ends in `:broken` never starts. The image `task` runs until its work is released, and then succeeds.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from tests.etcdmanager.workloads.client import (
    STRATEGIC,
    ApiError,
    Client,
    build,
    format_now,
    has_condition,
    is_deleting,
    name_of,
    uid_of,
)
from tests.etcdmanager.workloads.informer import Informer

#: The API waits for a pod that is deleted gracefully, so a quick exit hides no fault and saves time. A process whose
#: Pod has vanished takes its whole grace period, because nothing waits for that process.
STOP_SECONDS = 0.3
_TICK_SECONDS = 0.1


@dataclass(slots=True, kw_only=True)
class Process:
    """The container of one pod."""

    pod: dict
    address: str
    ready_at: float
    #: The phase as the kubelet reports it.
    phase: str
    is_ready: bool = False
    #: Set when the process receives SIGTERM.
    terminated: threading.Event = field(default_factory=threading.Event)
    exits_at: float = float("inf")

    @property
    def namespace(self) -> str:
        return self.pod["metadata"]["namespace"]

    @property
    def name(self) -> str:
        return name_of(self.pod)

    @property
    def labels(self) -> dict[str, str]:
        return self.pod["metadata"].get("labels", {})

    @property
    def image(self) -> str:
        return self.pod["spec"]["containers"][0]["image"]

    @property
    def is_changing(self) -> bool:
        return self.phase == "Running" and not self.is_ready

    def terminate(self, seconds: float) -> None:
        self.exits_at = min(self.exits_at, time.monotonic() + seconds)
        self.is_ready = False
        self.terminated.set()


class Machines:
    def __init__(self, api: Client) -> None:
        #: The UID of the Node that each running machine has registered.
        self.nodes: dict[str, str] = {}
        #: Functions that run in the pods of an image repository, with the pod's own credentials.
        self.programs: dict[str, Callable[[Process, Client], None]] = {}
        #: The time from the start of a process until it is ready.
        self.start_seconds = 0.3
        #: The namespaces and `work` labels of the tasks that may end.
        self.released: set[tuple[str, str]] = set()
        #: Every process that has started, and every StatefulSet pod that started beside another copy.
        self.started: list[Process] = []
        self.duplicated: list[Process] = []
        #: The lowest number of ready pods for each namespace and `app` label since `start_counting`.
        self.fewest_ready: Counter[tuple[str, str]] = Counter()
        self._api = api.acting_as("kubelet/v1.34.3", timeout_seconds=5)
        self.pods = Informer(api.acting_as("kubelet/v1.34.3"), "Pod")
        self._processes: dict[str, Process] = {}
        self._terminated: set[str] = set()
        self._addresses = (f"100.96.{number // 250}.{number % 250 + 1}" for number in itertools.count())
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []

    def add(self, name: str) -> None:
        """Boot a machine. Like a real kubelet, it registers its Node only once."""
        size = {"cpu": "64", "memory": "256Gi", "pods": "1000"}
        ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": format_now()}
        info = {"kubeletVersion": "v1.34.3"}
        status = {"capacity": size, "allocatable": size, "conditions": [ready], "nodeInfo": info}
        node = build("Node", name, {"labels": {"kubernetes.io/hostname": name}}, status=status)
        self.nodes[name] = uid_of(self._api.acting_as("kubelet/v1.34.3", timeout_seconds=30).create(node))
        self._spawn(self._send_heartbeats, name)

    def power_off(self, name: str) -> None:
        del self.nodes[name]
        self._terminated.add(name)

    def list_processes(self, namespace: str = "") -> list[Process]:
        """Return the processes that run or try to start."""
        alive = [one for one in list(self._processes.values()) if one.phase in {"Pending", "Running"}]
        return [one for one in alive if namespace in {"", one.namespace}]

    def count_ready(self) -> Counter[tuple[str, str]]:
        return Counter((one.namespace, one.labels.get("app")) for one in self.list_processes() if one.is_ready)

    def start_counting(self) -> Counter[tuple[str, str]]:
        """Reset `fewest_ready`, and return the present numbers."""
        ready = self.count_ready()
        self.fewest_ready = ready.copy()
        return ready

    def is_quiet(self, namespace: str, since: float, seconds: float) -> bool:
        """Return whether no pod has changed for `seconds`, counted from `since` at the earliest."""
        if any(one.is_changing for one in self.list_processes(namespace)):
            return False
        return time.monotonic() - max(since, self.pods.changed_at(namespace)) > seconds

    def _spawn(self, function: Callable, *arguments) -> None:
        thread = threading.Thread(target=function, args=arguments, daemon=True)
        thread.start()
        self._threads.append(thread)

    def _run_processes(self) -> None:
        """Start and stop the processes. This loop sends no request, so an outage does not delay it."""
        while not self._stop.wait(_TICK_SECONDS):
            pods = self.pods.objects.copy()
            for uid, process in list(self._processes.items()):
                if not self._advance(process, pods.get(uid)):
                    del self._processes[uid]
            for uid, pod in pods.items():
                is_wanted = not is_deleting(pod) and pod["status"]["phase"] in {"Pending", "Running"}
                if is_wanted and uid not in self._processes and pod["spec"].get("nodeName") in self.nodes:
                    self._start(pod)
            self.fewest_ready &= self.count_ready()
        for process in self._processes.values():
            process.terminate(0)

    def _advance(self, process: Process, pod: dict | None) -> bool:
        """Update a process from its Pod, and return whether the kubelet still remembers the process."""
        if process.pod["spec"]["nodeName"] not in self.nodes:
            process.terminate(0)
            return False
        if pod is None:
            process.terminate(process.pod["spec"]["terminationGracePeriodSeconds"])
        elif is_deleting(pod):
            process.terminate(STOP_SECONDS)
        if process.phase == "Running" and not process.terminated.is_set() and time.monotonic() > process.ready_at:
            is_done = (process.namespace, process.labels.get("work")) in self.released
            process.phase = "Succeeded" if is_done else "Running"
            process.is_ready = not is_done
        if process.phase == "Succeeded":
            return pod is not None
        if process.terminated.is_set() and (process.phase == "Pending" or time.monotonic() > process.exits_at):
            process.phase = "Failed"
            return pod is not None and is_deleting(pod)
        return True

    def _start(self, pod: dict) -> None:
        process = Process(pod=pod, address=next(self._addresses), ready_at=0, phase="Pending")
        if not process.image.endswith(":broken"):
            process.ready_at = time.monotonic() + self.start_seconds
            process.phase = "Running"
            self.started.append(process)
            others = self.list_processes(process.namespace)
            if any(other.name == process.name and other.phase == "Running" for other in others):
                self.duplicated.append(process)
            if program := self.programs.get(process.image.partition(":")[0]):
                self._spawn(self._run_program, program, process)
        self._processes[uid_of(pod)] = process

    def _run_program(self, program: Callable[[Process, Client], None], process: Process) -> None:
        while not process.terminated.is_set():
            try:
                token = request_token(self._api, process.pod)
            except ApiError:
                process.terminated.wait(1)
            else:
                program(process, self._api.acting_as("", token=token, namespace=process.namespace))

    def _report_pods(self) -> None:
        """Write each pod's status whenever the Pod or its process has changed, with one request at a time per pod."""
        reports: dict[str, tuple[tuple, Future]] = {}
        with ThreadPoolExecutor(16) as pool:
            while not self._stop.wait(_TICK_SECONDS):
                for uid, pod in self.pods.objects.copy().items():
                    process = self._processes.get(uid)
                    state = (pod["metadata"]["resourceVersion"], process and (process.phase, process.is_ready))
                    reported, report = reports.get(uid, (None, None))
                    is_due = report is None or (report.done() and (reported != state or not report.result()))
                    if is_due and pod["spec"].get("nodeName") in self.nodes:
                        reports[uid] = (state, pool.submit(self._try_report, pod))
            pool.shutdown(cancel_futures=True)

    def _try_report(self, pod: dict) -> bool:
        try:
            _report_pod(self._api.within(pod["metadata"]["namespace"]), pod, self._processes.get(uid_of(pod)))
        except ApiError as error:
            return error.status in {404, 409, 422}
        return True

    def _send_heartbeats(self, node: str) -> None:
        leases = self._api.within("kube-node-lease")
        while node in self.nodes:
            with suppress(ApiError):
                spec = {"holderIdentity": node, "leaseDurationSeconds": 40, "renewTime": format_now()}
                if leases.find("Lease", node):
                    leases.patch("Lease", node, {"spec": spec})
                else:
                    leases.create(build("Lease", node, spec=spec))
                if (found := self._api.find("Node", node)) and not has_condition(found, "Ready"):
                    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": format_now()}
                    self._api.patch("Node", f"{node}/status", {"status": {"conditions": [ready]}}, STRATEGIC)
            if self._stop.wait(3):
                return

    def _delete_terminated_nodes(self) -> None:
        """Do the work of the cloud controller, and that of the pod garbage collector without its minute of delay."""
        while not self._stop.wait(1):
            with suppress(ApiError):
                for name in tuple(self._terminated):
                    self._api.acting_as("aws-cloud-controller-manager").delete("Node", name)
                for pod in self.pods.objects.copy().values():
                    if pod["spec"].get("nodeName") in self._terminated:
                        _remove_pod(self._api.within(pod["metadata"]["namespace"]), pod)


@contextmanager
def running_machines(api: Client, *names: str) -> Iterator[Machines]:
    machines = Machines(api)
    try:
        machines._spawn(machines.pods.run, machines._stop)
        for loop in (machines._report_pods, machines._run_processes, machines._delete_terminated_nodes):
            machines._spawn(loop)
        for name in names:
            machines.add(name)
        yield machines
    finally:
        machines._stop.set()
        for thread in machines._threads:
            thread.join()


def request_token(api: Client, pod: dict) -> str:
    """Return a token of the pod's ServiceAccount that is valid only while the Pod exists."""
    bound = {"apiVersion": "v1", "kind": "Pod", "name": name_of(pod), "uid": uid_of(pod)}
    path = api.within(pod["metadata"]["namespace"]).path("ServiceAccount", pod["spec"]["serviceAccountName"])
    return api.request("POST", f"{path}/token", {"spec": {"boundObjectRef": bound}})["status"]["token"]


def _report_pod(api: Client, pod: dict, process: Process | None) -> None:
    if process:
        stored = (pod["status"]["phase"], has_condition(pod, "Ready"), pod["status"].get("podIP"))
        if stored != (process.phase, process.is_ready, process.address):
            patch = {"metadata": {"uid": uid_of(pod)}, "status": _build_status(process)}
            api.patch("Pod", f"{process.name}/status", patch)
    if is_deleting(pod) and (process is None or process.phase in {"Succeeded", "Failed"}):
        _remove_pod(api, pod)


def _remove_pod(api: Client, pod: dict) -> None:
    api.delete("Pod", name_of(pod), gracePeriodSeconds=0, preconditions={"uid": uid_of(pod)})


def _build_status(process: Process) -> dict:
    now = format_now()
    state = {
        "Pending": {"waiting": {"reason": "ImagePullBackOff"}},
        "Running": {"running": {"startedAt": now}},
        "Succeeded": {"terminated": {"exitCode": 0, "reason": "Completed", "finishedAt": now}},
        "Failed": {"terminated": {"exitCode": 143, "reason": "Error", "finishedAt": now}},
    }[process.phase]
    container = {"name": "main", "image": process.image, "ready": process.is_ready, "restartCount": 0, "state": state}
    values = {"PodScheduled": True, "Initialized": True, "ContainersReady": process.is_ready, "Ready": process.is_ready}
    return {
        "phase": process.phase,
        "podIP": process.address,
        "podIPs": [{"ip": process.address}],
        "conditions": [
            {"type": name, "status": str(is_so), "lastTransitionTime": now} for name, is_so in values.items()
        ],
        "containerStatuses": [container],
    }
