"""Tell a replica count that an autoscaler has written from one that a person has declared. No I/O."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property

from etcdmanager.stored.backups._facts.fields import REPLICAS, Change, read_part
from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject
from etcdmanager.stored.backups._facts.states import States

#: The field manager of the HorizontalPodAutoscaler's controller.
_CONTROLLER_MANAGER = "kube-controller-manager"


class Autoscalers:
    """The programs that scale workloads in the backup. One that was installed since may be the cause of the restore."""

    def __init__(self, states: States) -> None:
        self._states = states

    def find_count(self, workload: KubeObject, change: Change) -> Change | None:
        """Return a change to the count that stays after the restore, or None if the backup's count is declared."""
        if not (isinstance(change.old, int) and isinstance(change.new, int)):
            return None
        writer = change.writer
        is_scaled_by_program = writer.subresource == "scale" and not writer.is_tool
        autoscaler = self._by_target.get(str(workload))
        # A count of 0 turns an autoscaler off, unless it has an owner such as KEDA. Scaling to 0 records no writer.
        if autoscaler is not None and (change.old or autoscaler.controller is not None):
            latest = self._states.latest[Kind.AUTOSCALER].get(autoscaler.name)
            if is_scaled_by_program and latest and read_part(latest, "spec") == read_part(autoscaler, "spec"):
                return change
            # The autoscaler will correct the count. Until then, too many pods do less harm than too few.
            return replace(change, new=max(change.old, min(change.new, autoscaler.body.spec.maxReplicas)))
        if writer.is_tool or writer.name in {"", _CONTROLLER_MANAGER} or writer.name != change.old_writer.name:
            return None
        # This is another autoscaler, an operator that passes on an autoscaled count, or a person with an unknown tool.
        may_be_autoscaled = is_scaled_by_program or workload.controller is not None
        return replace(change, new=max(change.old, change.new)) if may_be_autoscaled else None

    @cached_property
    def _by_target(self) -> dict[str, KubeObject]:
        targets = {}
        for one in self._states.backup[Kind.AUTOSCALER].values():
            target = one.body.spec.scaleTargetRef
            targets[f"{target.kind.lower()}/{one.namespace}/{target.name}"] = one
        return targets


def is_replica_count(change: Change) -> bool:
    """Return True for `spec.replicas`, and for any other field that is behind the subresource `scale`."""
    return change.path == REPLICAS or change.writer.subresource == "scale"
