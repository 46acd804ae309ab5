"""The agent in each pod of a Database, which elects the primary with a heartbeat lock as Patroni does.

Each promotion raises the lock's term. A lower term than one that was stored means that the primary went backwards.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass, field

from tests.etcdmanager.workloads.client import ApiError, Client, build, format_now, uid_of
from tests.etcdmanager.workloads.kubelet import Process

LOCK = "db-leader"
LOCK_KINDS = ("ConfigMap", "Endpoints", "Lease")
_TTL_SECONDS = 12
_PERIOD_SECONDS = 3


@dataclass(slots=True, kw_only=True)
class Ledger:
    """What the programs of one namespace have done. A restore cannot change this record."""

    lock_kind: str
    #: The highest term that was stored in a lock or in a Database's status, by the object's UID.
    terms: dict[str, int] = field(default_factory=dict)
    #: A description of each object that was read with a lower term, by its UID.
    rewound: dict[str, str] = field(default_factory=dict)
    #: The images of the operators that have reconciled restored objects.
    operators_after_restore: set[str] = field(default_factory=set)
    #: If this is set, the primary hands over to a replica.
    wants_switchover: bool = False
    #: The monotonic time at which the lock's holder last changed. It stands in for a watch of the lock.
    holder_changed_at: float = 0.0

    def check_term(self, known: dict[str, int], document: dict, primary: str, term: int) -> None:
        """Compare an object with the terms that were `known` before it was read."""
        if term < (highest := known.get(uid_of(document), 0)):
            message = f"the {document['kind']} names {primary} in term {term}, after term {highest}"
            self.rewound.setdefault(uid_of(document), message)

    def record_term(self, document: dict, term: int) -> None:
        self.terms[uid_of(document)] = max(term, self.terms.get(uid_of(document), 0))


def read_lock(lock: dict | None) -> tuple[str, int]:
    """Return the holder and the term."""
    if lock is None:
        return "", 0
    if lock["kind"] == "Lease":
        return lock["spec"].get("holderIdentity", ""), lock["spec"]["leaseTransitions"]
    annotations = lock["metadata"]["annotations"]
    return annotations["leader"], int(annotations["transitions"])


class Agent:
    def __init__(self, ledger: Ledger, process: Process, api: Client) -> None:
        self._ledger = ledger
        self._process = process
        self._api = api.acting_as("db-agent/1.0")
        self._version = ""
        self._observed_at = 0.0
        self._abstains_until = 0.0

    def run(self) -> None:
        elected_at = 0.0
        while not self._process.terminated.wait(0.2):
            is_notified = self._ledger.wants_switchover or self._ledger.holder_changed_at > elected_at
            if is_notified or time.monotonic() > elected_at + _PERIOD_SECONDS:
                elected_at = time.monotonic()
                with suppress(ApiError):
                    self._elect()
        with suppress(ApiError):
            lock = self._api.find(self._ledger.lock_kind, LOCK)
            holder, term = read_lock(lock)
            if holder == self._process.name:
                self._write(lock, "", term)

    def _elect(self) -> None:
        known = self._ledger.terms.copy()
        lock = self._api.find(self._ledger.lock_kind, LOCK)
        holder, term = read_lock(lock)
        now = time.monotonic()
        if lock:
            self._ledger.check_term(known, lock, holder, term)
            if lock["metadata"]["resourceVersion"] != self._version:
                self._version = lock["metadata"]["resourceVersion"]
                self._observed_at = now
        if holder == self._process.name and self._ledger.wants_switchover:
            self._write(lock, "", term)
            self._ledger.wants_switchover = False
            self._abstains_until = now + _PERIOD_SECONDS
        elif holder == self._process.name:
            self._write(lock, holder, term)
        elif now > self._abstains_until and (not holder or now - self._observed_at > _TTL_SECONDS):
            self._write(lock, self._process.name, term + 1)

    def _write(self, lock: dict | None, holder: str, term: int) -> None:
        earlier_holder, _ = read_lock(lock)
        document = lock or build(self._ledger.lock_kind, LOCK)
        if document["kind"] == "Lease":
            timing = {"renewTime": format_now(), "leaseDurationSeconds": _TTL_SECONDS}
            document["spec"] = {"holderIdentity": holder, "leaseTransitions": term, **timing}
        else:
            timing = {"renewTime": format_now(), "ttl": str(_TTL_SECONDS)}
            document["metadata"]["annotations"] = {"leader": holder, "transitions": str(term), **timing}
        self._ledger.record_term(self._api.update(document) if lock else self._api.create(document), term)
        if holder != earlier_holder:
            self._ledger.holder_changed_at = time.monotonic()
