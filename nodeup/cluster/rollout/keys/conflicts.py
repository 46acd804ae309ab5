"""Find the changes of keys that would break a cluster. No I/O.

Nodes change one after another, and any of them may roll back. Every node's keys from before and after a change must
therefore work with all others. A key is first accepted everywhere, then used, and dropped only when it is no longer
used. A mismatch that exists already is not a conflict, so that a rollout can repair it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from agents.kube.node_annotations import KeyUse, NodeKeys
from nodeup.cluster.rollout.keys.encryption import get_for_resource


class KeyStep(Enum):
    """A step of a rotation that depends on the other nodes."""

    #: Some node starts to sign or write with a key.
    PROMOTE = auto()
    #: Some node stops accepting a key.
    DROP = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyPurpose:
    """A keyset, or a resource that is encrypted at rest."""

    name: str
    is_encryption: bool

    def get_use(self, keys: NodeKeys) -> KeyUse | None:
        """Return a node's keys for this purpose, or None if the node has no part in it."""
        return get_for_resource(keys.encryption, self.name) if self.is_encryption else keys.keysets.get(self.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyChange:
    """A step that some node takes."""

    purpose: KeyPurpose
    step: KeyStep
    #: The nodes that are not ready for the step. Empty if it is safe.
    blockers: tuple[str, ...]

    def describe(self, nodes: str) -> str:
        """Return what the step would break on `nodes`."""
        name = self.purpose.name
        if self.step is KeyStep.DROP:
            if self.purpose.is_encryption:
                return f"the encryption configuration drops a key with which {name} are still written on {nodes}"
            return f"a key of {name} would be distrusted, but it is still in use on {nodes}"
        if self.purpose.is_encryption:
            return f"{name} would be written with a key that cannot be read on {nodes}"
        return f"a key of {name} would be promoted, but it is not trusted on {nodes}"


def find_key_changes(before: Mapping[str, NodeKeys], after: Mapping[str, NodeKeys]) -> Iterator[KeyChange]:
    """Yield the steps that the nodes in `after` take. `before` has the present keys of these and all other nodes."""
    states = [*before.items(), *after.items()]
    keysets = {name for keys in after.values() for name in keys.keysets}
    resources = {name for _node, keys in states for name in keys.encryption}
    for purpose in (
        *(KeyPurpose(name=name, is_encryption=False) for name in sorted(keysets)),
        *(KeyPurpose(name=name, is_encryption=True) for name in sorted(resources)),
    ):
        promoted = set[str]()
        dropped = set[str]()
        for node, keys in after.items():
            if (old := purpose.get_use(before[node])) and (new := purpose.get_use(keys)):
                promoted |= set(new.uses) - set(old.uses)
                dropped |= set(old.accepts) - set(new.accepts)
        uses = [(node, use) for node, keys in states if (use := purpose.get_use(keys))]
        if promoted:
            blockers = {node for node, use in uses if not promoted.issubset(use.accepts)}
            yield KeyChange(purpose=purpose, step=KeyStep.PROMOTE, blockers=tuple(sorted(blockers)))
        if dropped:
            blockers = {node for node, use in uses if dropped.intersection(use.uses)}
            yield KeyChange(purpose=purpose, step=KeyStep.DROP, blockers=tuple(sorted(blockers)))


def find_own_conflict(before: NodeKeys, after: NodeKeys) -> str:
    """Return how a change skips a step of a rotation, as far as one node can tell, or ""."""
    changes = find_key_changes({"": before}, {"": after})
    return next((change.describe("this node") for change in changes if change.blockers), "")
