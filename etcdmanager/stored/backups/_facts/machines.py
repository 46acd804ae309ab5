"""The rules for Nodes, and for the objects without which Karpenter terminates a machine. No I/O."""

from __future__ import annotations

from collections.abc import Collection

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.pods import mark_not_ready
from etcdmanager.stored.backups._facts.states import States, keep_and_undelete, keep_unless_wiped

_EXCLUDED_LABEL = "node.kubernetes.io/exclude-from-external-load-balancers"
_UNREACHABLE = {"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}


def keep_nodes(states: States, kind: Kind) -> Objects:
    """Use the latest Nodes, and bring back deleted ones as unreachable.

    Nothing in etcd shows whether the machine of a deleted Node still runs. If it does, its kubelet reports and the
    taint is removed. Otherwise the cloud controller deletes the Node at once, and no pod was scheduled to it.
    """
    latest = states.latest[kind]
    used_ranges = {cidr for node in latest.values() for cidr in node.body.spec.podCIDRs}
    nodes = dict(keep_and_undelete(states, kind))
    saved = {claim.uid for claim in states.result[Kind.NODE_CLAIM].values() if not claim.is_terminating}
    saved &= {claim.uid for claim in states.latest[Kind.NODE_CLAIM].values() if claim.is_terminating}
    for name, node in nodes.items():
        if name not in latest:
            nodes[name] = _mark_unreachable(states, node, used_ranges)
        elif node is not latest[name] or any(owner.uid in saved for owner in node.body.metadata.ownerReferences):
            nodes[name] = _cancel_termination(latest[name])
    return nodes


def keep_node_claims(states: States, kind: Kind) -> Objects:
    """Use the latest NodeClaims, and bring back deleted ones. One without an instance would launch a machine."""
    launched = {name: one for name, one in keep_and_undelete(states, kind).items() if one.body.status.providerID}
    return {name: _rewind_pool(states, claim) for name, claim in {**states.latest[kind], **launched}.items()}


def keep_cilium_nodes(states: States, kind: Kind) -> Objects:
    """Use the latest CiliumNodes, and bring back those of machines that still have pods, whose agent keeps running."""
    in_use = {pod.body.spec.nodeName for pod in states.latest[Kind.POD].values()}
    undeleted = {name: old for name, old in states.backup[kind].items() if name in in_use}
    return {**undeleted, **keep_unless_wiped(states, kind)}


def keep_pools_in_use(states: States, kind: Kind) -> Objects:
    """Rewind NodePools, but keep a newer one that owns a NodeClaim. The garbage collector would delete those claims."""
    claims = states.result[Kind.NODE_CLAIM].values()
    owners = {owner.uid for claim in claims for owner in claim.body.metadata.ownerReferences}
    return {**{name: pool for name, pool in states.latest[kind].items() if pool.uid in owners}, **states.backup[kind]}


def keep_classes_in_use(states: States, kind: Kind) -> Objects:
    """Rewind node classes, but keep one that a NodeClaim names and the backup lacks."""
    used = {claim.body.spec.nodeClassRef.name for claim in states.result[Kind.NODE_CLAIM].values()}
    return {**{name: one for name, one in states.latest[kind].items() if name in used}, **states.backup[kind]}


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


def _rewind_pool(states: States, claim: KubeObject) -> KubeObject:
    """Give a NodeClaim to the backup's NodePool, and cancel a deletion that began with that of its pool."""
    owner = next((one for one in claim.body.metadata.ownerReferences if one.kind == "NodePool"), None)
    pool = states.backup[Kind.NODE_POOL].get(owner.name) if owner else None
    if owner is None or pool is None or pool.is_terminating:
        return claim
    latest = states.latest[Kind.NODE_POOL].get(owner.name)
    if latest is None or latest.is_terminating or latest.uid != owner.uid:
        claim = claim.cancel_deletion()
    if owner.uid == pool.uid:
        return claim
    claim = claim.edit()
    for reference in claim.body.metadata.ownerReferences:
        if reference.uid == owner.uid:
            reference.uid = pool.uid
    return claim


def _cancel_termination(terminating: KubeObject) -> KubeObject:
    """Return the latest Node without its deletion, and without the label that Karpenter sets before it drains."""
    node = terminating.cancel_deletion()
    if node.is_edited and node.body.metadata.labels.get(_EXCLUDED_LABEL) == "karpenter":
        del node.body.metadata.labels[_EXCLUDED_LABEL]
    return node
