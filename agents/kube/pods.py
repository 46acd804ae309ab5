"""Decide which pods a drain evicts, and describe the progress of a drain. No I/O.

The rules are those of `kubectl drain --force --ignore-daemonsets --delete-emptydir-data`, which kops uses too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from agents.values.names import format_names

_MIRROR_ANNOTATION = "kubernetes.io/config.mirror"
_PODS_SHOWN = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod:
    """A pod that must leave its node."""

    namespace: str
    name: str
    uid: str
    #: True if the pod was evicted or deleted, and its kubelet has not confirmed yet that it stopped.
    is_terminating: bool = False
    #: False if no controller creates a replacement for the pod.
    has_controller: bool = True
    #: The API server's reason for refusing the most recent eviction, or "".
    refusal: str = ""

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainProgress:
    """The pods that are still on a node after one pass of a drain."""

    remaining: tuple[Pod, ...] = ()

    @property
    def is_complete(self) -> bool:
        """True if all pods are gone."""
        return not self.remaining

    @property
    def is_evicted(self) -> bool:
        """True if all pods are gone or terminating. A drain gets no further than this if the kubelet is down."""
        return all(pod.is_terminating for pod in self.remaining)

    @property
    def message(self) -> str:
        """The pods that the drain is waiting for, or "" if it is complete."""
        if refused := [pod for pod in self.remaining if pod.refusal]:
            return f"cannot evict {_format_pods(refused)}: {refused[0].refusal}"
        return f"waiting for {_format_pods(list(self.remaining))} to terminate" if self.remaining else ""


def select_pods_to_evict(pods: Iterable[Mapping[str, Any]]) -> tuple[Pod, ...]:
    """Return the pods that a drain evicts: all except DaemonSet pods, static pods and pods that have finished."""
    selected = []
    for pod in pods:
        metadata = pod["metadata"]
        controllers = [owner["kind"] for owner in metadata.get("ownerReferences") or () if owner.get("controller")]
        is_static = _MIRROR_ANNOTATION in (metadata.get("annotations") or {})
        has_finished = (pod.get("status") or {}).get("phase") in {"Succeeded", "Failed"}
        if not (is_static or has_finished or "DaemonSet" in controllers):
            selected.append(
                Pod(
                    namespace=metadata["namespace"],
                    name=metadata["name"],
                    uid=metadata["uid"],
                    is_terminating=bool(metadata.get("deletionTimestamp")),
                    has_controller=bool(controllers),
                )
            )
    return tuple(selected)


def _format_pods(pods: list[Pod]) -> str:
    return f"{'pod' if len(pods) == 1 else 'pods'} {format_names([str(pod) for pod in pods], limit=_PODS_SHOWN)}"
