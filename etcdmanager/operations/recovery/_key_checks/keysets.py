"""Warn if a backup has tokens and copies of CAs that the cluster has distrusted since."""

from __future__ import annotations

import logging
import os
from datetime import datetime

from agents.errors import AgentError
from agents.pki.keyset import Keyset
from agents.stores.url import open_store
from etcdmanager.operations.target.target import Target

log = logging.getLogger(__name__)

#: The keysets that leave traces in Kubernetes objects.
_KEYSETS = ("kubernetes-ca", "apiserver-aggregator-ca", "service-account")


def warn_about_distrusted_keys(target: Target, taken: datetime) -> None:
    """Name the command that must follow the restore. An unreadable state store does not stop a restore."""
    if not target.kops_config_base or target.etcd != "main":
        return
    try:
        store = open_store(f"{target.kops_config_base.rstrip('/')}/pki/private", environment=os.environ)
        keysets = [Keyset.parse(store.read(f"{name}/keyset.yaml"), where=name) for name in _KEYSETS]
    except AgentError as error:
        log.debug("cannot check for a rotation since the backup: %s", error)
        return
    if names := [one.name for one in keysets if any((item.distrusted_at or taken) > taken for item in one.items)]:
        log.warning(
            "a key of %s was distrusted after this backup; after the restore, run nodeup rotate all repair "
            "--restart-pods",
            ", ".join(names),
        )
