"""An operator that runs in a pod, with that pod's token, and only while it holds its Lease.

- A Database owns a StatefulSet, and has the primary in its status.
- A Rollout owns a ReplicaSet for each image, and stops the earlier ones when the newest one is ready.
- A Workflow runs one pod, once.

A version whose tag ends in `-deletes-KIND` has a bug: it deletes the users' objects of that kind.
"""

from __future__ import annotations

import time
import uuid
from contextlib import suppress
from functools import partial

from tests.etcdmanager.workloads.client import ApiError, Client, build, format_now, is_deleting, name_of
from tests.etcdmanager.workloads.database import LOCK, Ledger, read_lock
from tests.etcdmanager.workloads.informer import Informer
from tests.etcdmanager.workloads.kubelet import Process
from tests.etcdmanager.workloads.manifests import OPERATOR, build_owner, build_template, build_workload, image_of

#: The defaults of controller-runtime's leader election.
_LEASE_SECONDS = 15
_RENEW_DEADLINE_SECONDS = 10
_RETRY_PERIOD_SECONDS = 2
#: A restore raises the revision by at least this number, which no test reaches otherwise.
_RESTORED_REVISION = 1_000_000_000
#: Each custom resource, and the kind of its children.
WATCHED = {"Database": "StatefulSet", "Rollout": "ReplicaSet", "Workflow": "Pod"}
BUGS = {"configmaps": ("ConfigMap", "tenant"), "databases": ("Database", "")}


class Operator:
    """The informers only tell the operator when to act. It reads the objects with its own token."""

    def __init__(self, ledger: Ledger, informers: dict[str, Informer], process: Process, api: Client) -> None:
        self._informers = informers
        self._reconciled_at = dict.fromkeys(WATCHED, 0.0)
        self._ledger = ledger
        self._process = process
        self._api = api.acting_as(f"{OPERATOR}/v0.0.0")
        self._identity = f"{process.name}_{uuid.uuid4()}"
        self._version = ""
        self._observed_at = 0.0

    def run(self) -> None:
        """Run until the pod is stopped or the Lease is lost. The kubelet restarts the program in the second case."""
        renew_at = 0.0
        # The deadline is None until the operator has become the leader.
        deadline = None
        while not self._process.terminated.wait(0.3):
            now = time.monotonic()
            if deadline and now > deadline:
                return
            with suppress(ApiError):
                if now > renew_at:
                    renew_at = now + (_RETRY_PERIOD_SECONDS if deadline else 1)
                    deadline = now + _RENEW_DEADLINE_SECONDS if self._hold_lease() else None
                elif deadline:
                    self._reconcile()
        with suppress(ApiError):
            self._release_lease()

    def _hold_lease(self) -> bool:
        lease = self._api.find("Lease", OPERATOR)
        spec = {"holderIdentity": self._identity, "leaseDurationSeconds": _LEASE_SECONDS, "renewTime": format_now()}
        if lease is None:
            self._api.create(build("Lease", OPERATOR, spec={**spec, "acquireTime": format_now()}))
            return True
        if lease["metadata"]["resourceVersion"] != self._version:
            self._version = lease["metadata"]["resourceVersion"]
            self._observed_at = time.monotonic()
        holder = lease["spec"].get("holderIdentity", "")
        if holder != self._identity:
            if holder and time.monotonic() - self._observed_at < _LEASE_SECONDS:
                return False
            spec |= {"acquireTime": format_now(), "leaseTransitions": lease["spec"].get("leaseTransitions", 0) + 1}
        self._api.update({**lease, "spec": lease["spec"] | spec})
        return True

    def _release_lease(self) -> None:
        lease = self._api.find("Lease", OPERATOR)
        if lease and lease["spec"].get("holderIdentity") == self._identity:
            self._api.update({**lease, "spec": lease["spec"] | {"holderIdentity": ""}})

    def _reconcile(self) -> None:
        for kind, child in WATCHED.items():
            changes = [self._informers[watched].changed_at(self._api.namespace) for watched in (kind, child)]
            if max(*changes, self._ledger.holder_changed_at) > self._reconciled_at[kind]:
                started_at = time.monotonic()
                self._reconcile_kind(kind)
                self._reconciled_at[kind] = started_at

    def _reconcile_kind(self, kind: str) -> None:
        known = self._ledger.terms.copy()
        listed = self._api.read_list(kind)
        if int(listed["metadata"]["resourceVersion"]) > _RESTORED_REVISION:
            self._ledger.operators_after_restore.add(self._process.image)
        if bug := BUGS.get(self._process.image.partition("-deletes-")[2]):
            for victim in self._api.items(*bug):
                self._api.delete(bug[0], name_of(victim))
            return
        reconcile = {
            "Database": partial(self._reconcile_database, known=known),
            "Rollout": self._reconcile_rollout,
            "Workflow": self._reconcile_workflow,
        }[kind]
        for document in listed["items"]:
            if not is_deleting(document):
                reconcile(document)

    def _reconcile_database(self, database: dict, known: dict[str, int]) -> None:
        name = name_of(database)
        status = database.get("status", {})
        self._ledger.check_term(known, database, status.get("primary", "no primary"), status.get("term", 0))
        generation = database["metadata"]["generation"]
        # Like many operators, this one skips a spec whose generation it has already observed.
        if status.get("observedGeneration", 0) < generation or not self._api.find("StatefulSet", name):
            child = build_workload("StatefulSet", name, image_of(database), database["spec"]["replicas"])
            child["metadata"] |= build_owner("Database", database)
            self._api.apply(child)
        primary, term = read_lock(self._api.find(self._ledger.lock_kind, LOCK))
        wanted = {"observedGeneration": generation, "primary": primary, "term": max(term, status.get("term", 0))}
        if wanted != status:
            self._ledger.record_term(self._write_status(database, wanted), wanted["term"])

    def _reconcile_rollout(self, rollout: dict) -> None:
        app = name_of(rollout)
        replicas = rollout["spec"]["replicas"]
        name = image_of(rollout).replace(":", "-")
        owner = build_owner("Rollout", rollout)
        sets = {name_of(one): one for one in self._api.items("ReplicaSet", f"app={app}")}
        newest = sets.pop(name, None)
        references = newest and newest["metadata"].get("ownerReferences")
        if references != owner["ownerReferences"] or newest["spec"]["replicas"] != replicas:
            template = build_template(app, image_of(rollout))
            labels = template["metadata"]["labels"] = {"app": app, "rollouts-pod-template-hash": name}
            spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
            self._api.apply(build("ReplicaSet", name, {"labels": labels, **owner}, spec=spec))
        elif _count_ready(newest) >= replicas:
            for other in sets.values():
                if other["spec"]["replicas"]:
                    self._api.patch("ReplicaSet", name_of(other), {"spec": {"replicas": 0}})
        wanted = {"observedGeneration": rollout["metadata"]["generation"], "currentPodHash": name}
        if wanted != rollout.get("status"):
            self._write_status(rollout, wanted)

    def _reconcile_workflow(self, workflow: dict) -> None:
        if workflow.get("status", {}).get("phase") == "Succeeded":
            return
        name = name_of(workflow)
        pod = self._api.find("Pod", name)
        if pod is None:
            template = workflow["spec"]["template"]
            metadata = template["metadata"] | build_owner("Workflow", workflow)
            self._api.create(build("Pod", name, metadata, spec=template["spec"]))
            self._write_status(workflow, {"phase": "Running"})
        elif pod["status"]["phase"] == "Succeeded":
            self._write_status(workflow, {"phase": "Succeeded"})
            self._api.delete("Pod", name)
        elif pod["status"]["phase"] == "Failed":
            self._api.delete("Pod", name)

    def _write_status(self, document: dict, status: dict) -> dict:
        path = self._api.path(document["kind"], f"{name_of(document)}/status")
        return self._api.request("PUT", path, {**document, "status": status})


def _count_ready(replica_set: dict) -> int:
    status = replica_set["status"]
    is_current = status.get("observedGeneration") == replica_set["metadata"]["generation"]
    return status.get("readyReplicas", 0) if is_current else 0
