"""The rules for Nodes, and for the objects without which Karpenter terminates a machine. No I/O."""

from __future__ import annotations

from collections.abc import Collection

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.pods import mark_not_ready
from etcdmanager.stored.backups._facts.states import States, keep_and_undelete, keep_unless_wiped

_UNREACHABLE = {"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}


def keep_nodes(states: States, kind: Kind) -> Objects:
    """Use the latest Nodes, and bring back deleted ones as unreachable.

    Nothing in etcd shows whether the machine of a deleted Node still runs. If it does, its kubelet reports and the
    taint is removed. Otherwise the cloud controller deletes the Node at once, and no pod was scheduled to it.
    """
    latest = states.latest[kind]
    used_ranges = {cidr for node in latest.values() for cidr in node.body.spec.podCIDRs}
    nodes = dict(keep_and_undelete(states, kind))
    for name, node in nodes.items():
        if name not in latest:
            nodes[name] = _mark_unreachable(states, node, used_ranges)
        elif node is not latest[name]:
            nodes[name] = _cancel_deletion(node, latest[name])
    return nodes


def keep_node_claims(states: States, kind: Kind) -> Objects:
    """Use the latest NodeClaims, and bring back deleted ones. One without an instance would launch a machine."""
    latest = states.latest[kind]
    claims = keep_and_undelete(states, kind)
    launched = {name: claim for name, claim in claims.items() if claim.body.status.providerID}
    return {**latest, **launched}


def keep_cilium_nodes(states: States, kind: Kind) -> Objects:
    """Use the latest CiliumNodes, and bring back those of machines that still have pods, whose agent keeps running."""
    in_use = {pod.body.spec.nodeName for pod in states.latest[Kind.POD].values()}
    undeleted = {name: old for name, old in states.backup[kind].items() if name in in_use}
    return {**undeleted, **keep_unless_wiped(states, kind)}


def keep_pools_in_use(states: States, kind: Kind) -> Objects:
    """Rewind NodePools, but keep one that owns a NodeClaim. The garbage collector would delete those claims."""
    claims = states.result[Kind.NODE_CLAIM].values()
    owners = {owner.uid for claim in claims for owner in claim.body.metadata.ownerReferences}
    missing = owners - {pool.uid for pool in states.backup[kind].values()}
    return {**states.backup[kind], **{name: pool for name, pool in states.latest[kind].items() if pool.uid in missing}}


def keep_classes_in_use(states: States, kind: Kind) -> Objects:
    """Rewind node classes, but keep one that a NodeClaim names and the backup lacks."""
    used = {claim.body.spec.nodeClassRef.name for claim in states.result[Kind.NODE_CLAIM].values()}
    return {**{name: one for name, one in states.latest[kind].items() if name in used}, **states.backup[kind]}


def add_created(states: States, kind: Kind) -> Objects:
    """Use the backup's objects, and keep those that were created since."""
    return {**states.latest[kind], **states.backup[kind]}


def _mark_unreachable(states: States, old: KubeObject, used_ranges: Collection[str]) -> KubeObject:
    node = mark_not_ready(old, "Unknown", states.now)
    spec = node.body.spec
    if not any((taint.key, taint.effect) == tuple(_UNREACHABLE.values()) for taint in spec.taints):
        spec.taints.add(**_UNREACHABLE)
    # Deleting this Node would release the range, although another machine has it now.
    if any(cidr in used_ranges for cidr in spec.podCIDRs):
        spec.ClearField("podCIDR")
        spec.ClearField("podCIDRs")
    # The attach/detach controller would wait six minutes for these disks to be unmounted.
    node.body.status.ClearField("volumesInUse")
    node.body.status.ClearField("volumesAttached")
    return node


def _cancel_deletion(old: KubeObject, terminating: KubeObject) -> KubeObject:
    """Return the backup's Node with the latest status, which lists the disks that the machine uses."""
    node = old.edit()
    node.body.status.CopyFrom(terminating.body.status)
    return node
