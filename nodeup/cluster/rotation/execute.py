"""Perform a rotation of the encryption key. Each step starts from what is observed, so any step can be repeated."""

from __future__ import annotations

import base64
import logging
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import assert_never

from agents.cli.progress import StepReporter
from agents.errors import ConflictError, RefusedError
from agents.kube.api import KubeApi
from agents.kube.encryption_config import EncryptionConfig
from agents.secret import Secret
from agents.values.names import format_names
from nodeup.cluster.rotation._etcd_usage import read_used_keys
from nodeup.cluster.rotation._rewrite import rewrite_objects
from nodeup.cluster.rotation.kops import Kops
from nodeup.cluster.rotation.observe import ClusterLocation, Distribution, observe_distribution
from nodeup.cluster.rotation.steps import (
    Rotation,
    Step,
    StoredConfig,
    find_keys_still_needed,
    format_stored_config,
    list_retiring_keys,
    list_steps,
)

log = logging.getLogger(__name__)

_LOGGED_FAILURES = 20
#: The only size that all local providers accept.
_KEY_BYTES = 32


class UpdateNeededError(RefusedError):
    """The secret is stored, and the operator must run `kops update cluster` before the rotation can continue."""

    code = "kops-update-needed"


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyRotator:
    """The rotation of one cluster's encryption key."""

    cluster: ClusterLocation
    api: KubeApi
    kops: Kops
    #: True if the operator runs `kops update cluster`, or applies its Terraform output.
    is_update_manual: bool
    #: True if that command may also make the other changes that its dry run lists.
    accepts_kops_changes: bool = False
    #: Finishes any rollout in progress, then updates these instance groups. Raises an error if a rollout stops.
    roll_out: Callable[[Sequence[str]], None]
    report: Callable[[str], None]

    def rotate(self, stored: StoredConfig, rotation: Rotation) -> None:
        """Take all remaining steps, and return once every API server has the result. `stored` is what the plan saw."""
        if rotation.is_aborted and (reversed_config := stored.config.promote_keys(rotation.keeps)) != stored.config:
            # Every API server still has the old keys, so this need not wait for a promotion that may be stuck.
            self._require_no_pending_update()
            self.report("Making the previous key encrypt again")
            stored = self._store(stored, format_stored_config(reversed_config, rotation))
        while True:
            distribution = self._distribute(stored)
            if not (steps := list_steps(stored.config, rotation)):
                return
            self._require_no_other_changes(distribution)
            changed = self._prepare(steps[0], stored, rotation, distribution)
            stored = self._store(stored, format_stored_config(changed, rotation))

    def reinstate(self, stored: StoredConfig, config: EncryptionConfig) -> None:
        """Store a configuration that adds the retired keys, and roll it out. Only the rollout needs an API server."""
        if config != stored.config:
            self._require_no_pending_update()
            stored = self._store(stored, format_stored_config(config, None))
        self._distribute(stored)

    def _prepare(
        self, step: Step, stored: StoredConfig, rotation: Rotation, distribution: Distribution
    ) -> EncryptionConfig:
        """Do what must precede a step, and return the configuration after the step."""
        config = stored.config
        match step:
            case Step.ADD:
                self.report(f"Adding key {rotation.new}, which only decrypts for now")
                return config.add_key(rotation.new, lambda: base64.b64encode(secrets.token_bytes(_KEY_BYTES)).decode())
            case Step.PROMOTE:
                self.report(f"Making key {rotation.new} encrypt")
                return config.promote_keys(rotation.keeps)
            case Step.RETIRE:
                remaining = config.keep_keys(rotation.keeps)
                self._rewrite_and_verify(config, remaining, distribution)
                # An API server that appeared meanwhile may have written with another key.
                self._require_applied(observe_distribution(self.api, self.cluster, stored))
                name = self.cluster.open_state().save_retired_config(stored.content)
                retiring = ", ".join(map(str, list_retiring_keys(config, rotation)))
                self.report(f"Retiring {retiring}; the kops secret {name} keeps a copy for old backups")
                return remaining
            case _:
                assert_never(step)

    def _rewrite_and_verify(self, config: EncryptionConfig, remaining: EncryptionConfig, found: Distribution) -> None:
        self.report("Rewriting the encrypted objects")
        progress = StepReporter()
        result = rewrite_objects(self.api, config.resources, lambda count: progress.show(f"rewrote {count} objects"))
        progress.show("")
        self.report(
            f"Rewrote {result.rewritten} objects; checking a new backup of etcd {', '.join(found.etcd_clusters)}"
        )
        used = read_used_keys(found.etcd_clusters, cluster=self.cluster.name, state=self.cluster.state_store)
        for failure in (*result.failures[:_LOGGED_FAILURES], *result.unavailable_apis[:_LOGGED_FAILURES]):
            log.warning("cannot rewrite: %s", failure)
        if needed := find_keys_still_needed(used, remaining):
            causes = (
                f"; {len(result.failures)} requests failed, such as: {result.failures[0]}" if result.failures else ""
            )
            raise RefusedError(
                f"etcd still has values that are encrypted with {', '.join(needed)}, so no key was retired{causes}",
                code="encryption-key-in-use",
                hint="fix or delete the objects that cannot be rewritten, and run this command again; etcd-manager "
                "browse lists the stored keys",
            )
        if result.failures:
            log.warning("no value needs an old key, but objects that were not rewritten may be stored unencrypted")

    def _store(self, previous: StoredConfig, content: Secret) -> StoredConfig:
        """Replace the secret, and let kops publish it."""
        self._require_unchanged(previous.content)
        self.kops.store_encryption_config(content)
        stored = self._require_unchanged(content)
        if not self.is_update_manual:
            self.kops.update_cluster()
        return stored

    def _distribute(self, stored: StoredConfig) -> Distribution:
        """Return once every API server has the secret."""
        distribution = observe_distribution(self.api, self.cluster, stored)
        if not distribution.is_published:
            # kops' dry run now shows the secret's hash, so other pending changes can no longer be ruled out.
            raise UpdateNeededError(
                "the secret encryptionconfig is stored, but kops has not published it yet",
                hint=f"run {self.kops.update_command} (with Terraform, add --target=terraform and apply the result), "
                "then run this command again",
            )
        if distribution.lagging:
            self.roll_out(distribution.groups)
            distribution = observe_distribution(self.api, self.cluster, stored)
            self._require_applied(distribution)
        return distribution

    def _require_no_other_changes(self, distribution: Distribution) -> None:
        if distribution.outdated:
            raise RefusedError(
                f"a rollout would also apply other changes to {format_names(distribution.outdated)}",
                code="kops-changes-pending",
                hint="review and apply them with nodeup rollout, and run this command again",
            )
        self._require_no_pending_update()

    def _require_no_pending_update(self) -> None:
        if not (self.is_update_manual or self.accepts_kops_changes):
            self.kops.require_no_pending_changes()

    def _require_unchanged(self, content: Secret) -> StoredConfig:
        stored = self.cluster.read_stored_config()
        if stored.content.reveal() != content.reveal():
            raise ConflictError(
                "another command has changed the secret encryptionconfig",
                code="encryption-config-changed",
                hint="let that command finish, then check nodeup rotate",
            )
        return stored

    @staticmethod
    def _require_applied(distribution: Distribution) -> None:
        if not distribution.is_applied:
            raise RefusedError(
                f"the keys of the API server on {format_names(distribution.lagging) or 'new machines'} differ from the "
                "secret encryptionconfig",
                code="api-server-unknown",
                hint="check nodeup rollout --plan, and run this command again",
            )
