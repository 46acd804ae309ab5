"""Compare an approved configuration with the state store, and accept the store's, for `nodeup apply`."""

from __future__ import annotations

import logging
from dataclasses import replace

from agents.clock import Clock
from agents.errors import AgentError, BusyError, RefusedError, none_on_error
from agents.host.protocol import Host
from nodeup.approval import approve_config, keep_approved_authorities, load_running_spec, load_stored_config
from nodeup.bootstrap.approved import TRIAL_FILE
from nodeup.cluster.rollout.node.applied import has_running_task, refuse_skipped_rotation_step
from nodeup.cluster.rollout.objects.configuration import compute_revision
from nodeup.load import restrict_to_role
from nodeup.session.bootstrap_client import create_bootstrap_client
from nodeup.session.inputs import open_config_source
from nodeup.session.load_and_plan import open_session
from nodeup.session.model import NodeSession
from nodeup.session.options import SessionOptions
from nodeup.spec.node import NodeSpec

log = logging.getLogger(__name__)

_ACCEPT = "`nodeup apply --accept-stored-config`"


def accept_stored_config(host: Host, clock: Clock, options: SessionOptions) -> None:
    """Approve the configuration that the state store has now. The caller holds the apply lock.

    A node with an API server needs only the store. A worker needs kops-controller.

    Raises:
        AgentError: If the configuration is unavailable, invalid or would make data unreadable. Nothing is approved.
    """
    if has_running_task(host):
        raise BusyError(
            "a rollout's trial on this machine has not ended",
            hint="it ends even without an API server; follow it with journalctl -fu nodeup-rollout-task",
        )
    source = open_config_source(host, options)
    if source.boot.config_server is None:
        config = load_stored_config(source)
    else:
        config = create_bootstrap_client(host, source.boot, options, clock, None).request_current_config()
        config = keep_approved_authorities(host, source.boot, config)
    spec = open_session(replace(options, candidate=config), clock=clock).spec
    refuse_skipped_rotation_step(host, spec, config)
    _refuse_downgrade(none_on_error(AgentError, lambda: load_running_spec(host, source)), spec)
    host.remove(TRIAL_FILE)
    approve_config(host, source, config)
    log.info("approved revision %s, which this machine keeps until the next rollout", compute_revision(config)[:12])


def warn_about_ignored_store(session: NodeSession, options: SessionOptions, *, reads_store: bool) -> None:
    """Warn if the run has applied an approved configuration although the store has, or may have, another one."""
    if session.approval is None or session.approval.boot_id:
        return
    boot = session.spec.boot
    is_different = _differs_from_store(session, options) if reads_store and boot.config_server is None else None
    if is_different is False:
        return
    # An enrolled machine's copy of the store is older than any rollout, unless the machine was enrolled again.
    first = "`kops toolbox enroll` and then " if boot.has_local_config and not boot.config_hash else ""
    log.warning(
        "%s: this machine keeps its approved configuration; to change it, run `nodeup rollout`, or %s%s",
        "the configuration in the state store was NOT applied" if is_different else "the state store was not checked",
        first,
        _ACCEPT,
    )


def _differs_from_store(session: NodeSession, options: SessionOptions) -> bool | None:
    """Return None if the store cannot be read."""
    stored = none_on_error(AgentError, lambda: load_stored_config(open_config_source(session.host, options)))
    approved = restrict_to_role(session.config, session.spec.boot.role)
    return None if stored is None else compute_revision(stored) != compute_revision(approved)


def _refuse_downgrade(running: NodeSpec | None, stored: NodeSpec) -> None:
    if running is None or not stored.api_server:
        return
    old = running.kubernetes_version
    new = stored.kubernetes_version
    if (new.major, new.minor) < (old.major, old.minor):
        raise RefusedError(
            f"the stored configuration has Kubernetes {new}, which may not read what this API server ({old}) has "
            "written, so nothing was changed",
            code="stored-config-downgrade",
            hint="correct kubernetesVersion and run kops update cluster --yes; on bare metal, enroll the machine "
            "again; to undo an upgrade, use nodeup rollout",
        )
