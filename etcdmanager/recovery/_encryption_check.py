"""Check that the API servers have the keys with which the values in a backup are encrypted at rest."""

from __future__ import annotations

import logging
import os
from collections.abc import Collection

from agents.errors import AgentError
from agents.kube.encryption_config import EncryptionConfig, names_local_key
from agents.stores.kops_state import ClusterState
from etcdmanager.backups.restoring.safety_rules import RestoreRefusal
from etcdmanager.target.target import Target

log = logging.getLogger(__name__)


def read_keys_after_rotation(target: Target) -> frozenset[str] | None:
    """Return the keys in the cluster's encryption configuration, or None if no key is known to have been retired.

    An unreadable state store does not stop a restore, because the backup store may be all that is left.
    """
    if not target.kops_config_base:
        return None
    cluster = ClusterState(target.kops_config_base, os.environ)
    try:
        if not (cluster.is_encrypted and cluster.read_retired_configs()):
            return None
        content = cluster.read_encryption_config()
        keys = () if content is None else EncryptionConfig.parse(content, where="encryptionconfig").keys
    except AgentError as error:
        log.warning("cannot check that the API servers have the encryption keys of the backup: %s", error)
        return None
    return frozenset(map(str, keys))


def check_keys_are_readable(used: Collection[str], readable: Collection[str]) -> RestoreRefusal | None:
    """Refuse a backup with values that the API servers could not decrypt. They would never become ready."""
    if not (missing := [key for key in used if names_local_key(key) and key not in readable]):
        return None
    return RestoreRefusal(
        code="encryption-key-retired",
        reason=(
            f"the backup has values that are encrypted with {', '.join(missing)}, which the API servers no longer "
            "have; first run nodeup rotate encryption-key reinstate"
        ),
        override="--anyway",
    )
