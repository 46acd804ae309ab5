"""Check that the API servers have the keys with which the values in a backup are encrypted at rest."""

from __future__ import annotations

import logging
import os
from collections.abc import Collection
from dataclasses import dataclass

from agents.errors import AgentError
from agents.kube.encryption_config import ROTATION_COMMENT, EncryptionConfig, names_local_key
from agents.stores.kops_state import ClusterState
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.restoring.safety_rules import RestoreRefusal

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class _ClusterKeys:
    """The labels of a cluster's keys. If a name was used for two keys, its label can be in both sets."""

    current: frozenset[str]
    #: The keys that only the state store has.
    retired: frozenset[str]


def read_keys_after_rotation(target: Target) -> _ClusterKeys | None:
    """Return the cluster's encryption keys, or None if they are not known to have been rotated.

    An unreadable state store does not stop a restore, because the backup store may be all that is left.
    """
    if not target.kops_config_base:
        return None
    cluster = ClusterState(target.kops_config_base, os.environ)
    try:
        if not cluster.is_encrypted or (content := cluster.read_encryption_config()) is None:
            return None
        retired = [EncryptionConfig.parse(text, where=name) for name, text in cluster.read_retired_configs().items()]
        # The comment remains if the operator has deleted the retired keys.
        if not retired and ROTATION_COMMENT.encode() not in content.reveal():
            return None
        current = EncryptionConfig.parse(content, where="encryptionconfig")
        if cluster.is_reinstating():
            current = current.keep_keys({key.name for key in current.writers}.__contains__)
    except AgentError as error:
        log.warning("cannot check that the API servers have the encryption keys of the backup: %s", error)
        return None
    return _ClusterKeys(
        current=frozenset(key.label for key in current.keys),
        retired=frozenset(key.label for config in retired for key in config.list_keys_missing_from(current)),
    )


def check_keys_are_readable(used: Collection[str], keys: _ClusterKeys) -> RestoreRefusal | None:
    """Refuse a backup with values that the API servers could not decrypt. They would never become ready."""
    if not (missing := [key for key in used if names_local_key(key) and key not in keys.current - keys.retired]):
        return None
    if lost := [key for key in missing if key not in keys.retired]:
        fix = f"the state store has no copy of {', '.join(lost)}, so first add it to the secret encryptionconfig"
    else:
        fix = "first run nodeup rotate encryption-key reinstate to its end"
    return RestoreRefusal(
        code="encryption-key-retired",
        reason=(
            f"the backup has values that are encrypted with {', '.join(missing)}, which the API servers no longer "
            f"have; {fix}"
        ),
        override="--anyway",
    )
