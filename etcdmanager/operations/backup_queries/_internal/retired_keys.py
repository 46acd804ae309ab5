"""Give a scratch API server the encryption keys that `nodeup rotate` has retired, so that old data stays readable."""

from __future__ import annotations

import logging
from dataclasses import replace

from agents.errors import AgentError
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from agents.kube.encryption_config import EncryptionConfig
from agents.secret import Secret
from agents.stores.kops_state import ClusterState
from etcdmanager.object_history.apiserver.locate import ApiServerSetup

log = logging.getLogger(__name__)


def add_retired_keys(setup: ApiServerSetup, cluster: ClusterState) -> ApiServerSetup:
    """Return a setup that also has the retired keys. They are read only if an object is encrypted."""

    def fetch() -> Secret | None:
        if setup.encryption_config is None:
            current = setup.fetch_encryption_config()
        else:
            with translate_os_errors("read", str(setup.encryption_config)):
                current = Secret(read_user_file(setup.encryption_config))
        return None if current is None else _extend(current, cluster)

    return replace(setup, encryption_config=None, fetch_encryption_config=fetch)


def _extend(current: Secret, cluster: ClusterState) -> Secret:
    try:
        retired = [EncryptionConfig.parse(text, where=name) for name, text in cluster.read_retired_configs().items()]
        if retired:
            return Secret(EncryptionConfig.parse(current, where="encryptionconfig").add_readers(retired).serialize())
    except AgentError as error:
        log.warning("continuing without retired encryption keys: %s", error)
    return current
