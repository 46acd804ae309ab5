"""The state of one history: what its users have declared in its namespace, and how they write it."""

from __future__ import annotations

import itertools
import json
import random
import time
from dataclasses import dataclass

from tests.etcdmanager.workloads import manifests
from tests.etcdmanager.workloads.client import Client, build, name_of
from tests.etcdmanager.workloads.control_plane import poll
from tests.etcdmanager.workloads.database import LOCK_KINDS, Ledger
from tests.etcdmanager.workloads.kubelet import Machines
from tests.etcdmanager.workloads.manifests import APPLICATIONS, OPERATOR, PERMISSIONS

TENANTS = ("tenant-a", "tenant-b")
#: The field managers of the tools that deploy the manifests. Only the last one applies on the server side.
_TOOLS = ("kubectl-client-side-apply", "helm", "kustomize-controller")


@dataclass(slots=True, kw_only=True)
class Application:
    image: str
    replicas: int
    is_deleted: bool = False


class History:
    """The choices depend only on the seed. Their effects also depend on timing, and on the machines."""

    def __init__(self, seed: int, api: Client, machines: Machines, webhook_url: str) -> None:
        self.seed = seed
        self.namespace = f"seed-{seed}"
        self.api = api.within(self.namespace)
        self.machines = machines
        self.webhook_url = webhook_url
        self.random = random.Random(seed)
        self.numbers = itertools.count(2)
        self.tool = self.random.choice(_TOOLS)
        self.ledger = Ledger(lock_kind=self.random.choice(LOCK_KINDS))
        self.is_autoscaled = self.random.random() < 0.5
        sizes = {OPERATOR: 1, "db": 2, "web": self.random.randint(2, 4)}
        sizes[self.random.choice(("shop", "shop", "queue", "queue", "logs"))] = 2
        self.applications = {app: Application(image=f"{app}:1", replicas=size) for app, size in sizes.items()}
        self.has_namespace = True
        #: The application of the last step.
        self.focus = ""
        #: The kind of each Job or Workflow that has not been told to finish, by its name.
        self.open_work: dict[str, str] = {}
        #: The kind of each Job or Workflow whose status has shown that it finished, by its name.
        self.finished_work: dict[str, str] = {}
        autoscaled = " (web is autoscaled)" * self.is_autoscaled
        self.log = [f"install {', '.join(sizes)} with {self.tool}{autoscaled}; the lock is a {self.ledger.lock_kind}"]

    def install(self) -> None:
        self.apply(build("Namespace", self.namespace))
        # Pods are refused until their ServiceAccount exists, and the controllers then retry with a backoff.
        assert poll(lambda: self.api.find("ServiceAccount", "default"), interval_seconds=0.2)
        for account, resources in PERMISSIONS.items():
            for document in manifests.build_account(account, resources):
                self.apply(document)
        for name in TENANTS:
            self.apply(build("ConfigMap", name, {"labels": {"tenant": name}}, data={"plan": "1"}))
        for app in self.applications:
            self.deploy(app)
        # The other applications have no Service, like workers that read from a queue.
        for app in self.applications.keys() & {"web", "shop", "db"}:
            self.apply(manifests.build_service(app))
        if self.is_autoscaled:
            self.apply(manifests.build_autoscaler("web"))

    def deploy(self, app: str) -> None:
        application = self.applications[app]
        is_autoscaled = app == "web" and self.is_autoscaled
        replicas = None if is_autoscaled else application.replicas
        self.apply(manifests.build_workload(APPLICATIONS[app], app, application.image, replicas))
        application.is_deleted = False
        if is_autoscaled:
            self.autoscale(application.replicas)

    def apply(self, document: dict) -> None:
        api = self.api.acting_as(self.tool)
        if self.tool == "kustomize-controller":
            api.apply(document)
            return
        if self.tool == "helm":
            annotations = {"meta.helm.sh/release-name": "site", "meta.helm.sh/release-namespace": self.namespace}
        else:
            annotations = {"kubectl.kubernetes.io/last-applied-configuration": json.dumps(document)}
        document["metadata"]["annotations"] = annotations
        if api.find(document["kind"], name_of(document)):
            api.patch(document["kind"], name_of(document), document)
        else:
            api.create(document)

    def autoscale(self, replicas: int) -> None:
        """Write what the HorizontalPodAutoscaler controller writes, under its name."""
        api = self.api.acting_as("kube-controller-manager/v1.34.3")
        api.patch("Deployment", "web/scale", {"spec": {"replicas": replicas}})
        if api.find("HorizontalPodAutoscaler", "web"):
            status = {"currentReplicas": replicas, "desiredReplicas": replicas}
            api.patch("HorizontalPodAutoscaler", "web/status", {"status": status})

    def settle(self, quiet_seconds: float) -> None:
        """Wait until the pods stop changing. They need not be healthy."""
        since = time.monotonic()
        poll(lambda: self.machines.is_quiet(self.namespace, since, quiet_seconds), interval_seconds=0.2)
