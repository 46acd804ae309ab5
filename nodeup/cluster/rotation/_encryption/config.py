"""Prepare the next version of the secret `encryptionconfig`, and make sure that no value needs a key that it drops."""

from __future__ import annotations

import base64
import logging
import secrets
from collections.abc import Callable, Sequence
from typing import assert_never

from agents.cli.progress import StepReporter
from agents.errors import RefusedError
from agents.kube.api import KubeApi
from agents.kube.encryption_config import EncryptionConfig
from agents.values._counts import count_of
from nodeup.cluster.rotation._encryption.etcd_usage import read_used_keys
from nodeup.cluster.rotation._encryption.rewrite import rewrite_objects
from nodeup.cluster.rotation.observe import ClusterLocation
from nodeup.cluster.rotation.steps import Rotation, Step, find_keys_still_needed

log = logging.getLogger(__name__)

_LOGGED_FAILURES = 20
#: The only size that all local providers accept.
_KEY_BYTES = 32


def change_config(config: EncryptionConfig, rotation: Rotation, step: Step) -> EncryptionConfig:
    """Return the configuration after a step."""
    match step:
        case Step.ADD:
            return config.add_key(rotation.new, lambda: base64.b64encode(secrets.token_bytes(_KEY_BYTES)).decode())
        case Step.PROMOTE:
            return config.promote_keys(rotation.keeps)
        case Step.RETIRE:
            return config.keep_keys(rotation.keeps)
        case _:
            assert_never(step)


def rewrite_and_verify(
    api: KubeApi,
    cluster: ClusterLocation,
    change: tuple[EncryptionConfig, EncryptionConfig],
    etcd_clusters: Sequence[str],
    report: Callable[[str], None],
) -> None:
    """Rewrite the encrypted objects. Raise RefusedError if the second configuration could not read every value."""
    config, remaining = change
    progress = StepReporter()
    result = rewrite_objects(api, config.resources, lambda count: progress.show(f"rewrote {count_of(count, 'object')}"))
    progress.show("")
    report(f"rewrote {count_of(result.rewritten, 'object')}; checking a new backup of etcd {', '.join(etcd_clusters)}")
    used = read_used_keys(etcd_clusters, cluster=cluster.name, state=cluster.state_store)
    for failure in (*result.failures[:_LOGGED_FAILURES], *result.unavailable_apis[:_LOGGED_FAILURES]):
        log.warning("cannot rewrite: %s", failure)
    if needed := find_keys_still_needed(used, remaining):
        requests = count_of(len(result.failures), "request")
        causes = f"; {requests} failed, such as: {result.failures[0]}" if result.failures else ""
        raise RefusedError(
            f"etcd still has values that are encrypted with {', '.join(needed)}, so no key was retired{causes}",
            code="encryption-key-in-use",
            hint="fix or delete the objects that cannot be rewritten, and run this command again; etcd-manager "
            "browse lists the stored keys",
        )
    if result.failures:
        log.warning("no value needs an old key, but objects that were not rewritten may be stored unencrypted")
