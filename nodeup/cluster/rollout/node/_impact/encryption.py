"""Decide whether this node's API server can change its encryption configuration in one step. No I/O.

During a rollout, the other API servers still have the current configuration, and a node that rolls back returns to it.
They must be able to read every object, including the Secrets that carry the rollout itself. Kubernetes therefore
introduces a key in two steps. Source: kubernetes.io, "Encrypting Confidential Data at Rest", "Rotate a decryption key".
"""

from __future__ import annotations

from collections.abc import Iterator

from agents.errors import SpecError
from nodeup.cluster.rollout.keys.encryption import (
    ENCRYPTION_SECRET,
    find_encryption_file,
    get_for_resource,
    parse_encryption_keys,
)
from nodeup.spec.node import NodeSpec


def find_encryption_reasons(current: NodeSpec, candidate: NodeSpec) -> Iterator[str]:
    """Yield a message for each resource that the candidate writes with a key that the current configuration lacks."""
    old, new = (find_encryption_file(spec.config, spec.secrets) for spec in (current, candidate))
    return iter(()) if old is None or new is None else compare_encryption(old, new)


def compare_encryption(current: bytes, candidate: bytes) -> Iterator[str]:
    """Compare two EncryptionConfiguration files. An empty file stands for no encryption."""
    try:
        old, new = parse_encryption_keys(current), parse_encryption_keys(candidate)
    except SpecError:
        # The rehearsal reports an invalid file.
        return
    for name in new | old:
        readable = get_for_resource(old, name)
        keys = get_for_resource(new, name)
        if readable and keys and keys[0] not in readable:
            yield (
                f"{name} would be written with {keys[0].description}, which the current API servers cannot read: "
                f"to change it in place, roll out an {ENCRYPTION_SECRET} that lists it last, "
                "then one that lists it first"
            )
