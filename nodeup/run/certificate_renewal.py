"""Renew selected certificates now and restart their consumers, without applying the rest of the plan.

Renewal empties the stored certificate, and the engine then reissues it. The graph determines which files are rewritten
and which units and containers are restarted. After a crash, the next renewal or apply completes the work.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

from agents.clock import SystemClock
from agents.errors import NotFoundError, SpecError, VerificationError
from nodeup.certificates.inventory import stored_certificate_path
from nodeup.certificates.kubelet_reload import find_reloading_kubelet, record_reloaded_certificates
from nodeup.engine.graph import Step, StepGraph
from nodeup.engine.hook_edits import keep_files
from nodeup.resources.certificate import Certificate

if TYPE_CHECKING:
    from agents.clock import Clock
    from agents.host.protocol import Host
    from nodeup.session.model import NodeSession
    from nodeup.session.options import SessionOptions

log = logging.getLogger(__name__)

#: The minimum validity. It is twice the interval at which kube-apiserver reloads its client certificates
#: (CertCallbackRefreshDuration in client-go).
MIN_VALIDITY = timedelta(minutes=10)


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateRenewalRequest:
    """The certificates to renew and the options for renewing them."""

    names: frozenset[str]
    #: The ids of the plan steps that the renewal affects, as computed in `nodeup.certificates.inventory`.
    ids: frozenset[str]
    #: The certificates that this node cannot sign itself and must request from the cluster. Their keys are always kept.
    asked: frozenset[str] = frozenset()
    #: If True, the existing keys are reused. Two files cannot be replaced atomically, so only an unchanged key
    #: guarantees that no reader sees a mismatched pair.
    keep_keys: bool = False
    #: The validity of the new certificates. If None, each has the same validity as the certificate that it replaces.
    valid_for: timedelta | None = None


def renew_certificates(renewal: CertificateRenewalRequest, options: SessionOptions) -> None:
    """Renew the certificates, and raise the first error if the renewal is incomplete.

    Raises:
        BusyError: If another nodeup run holds the lock.
    """
    from nodeup.run.apply_once import AttemptRequest, apply_once
    from nodeup.run.hold import refuse_if_hold_file_exists
    from nodeup.run.loop import select_primary_error
    from nodeup.run.plan import find_node_overwrites
    from nodeup.run.records import create_recorder
    from nodeup.session.options import open_host
    from nodeup.status.latest import hold_renewal_lock
    from nodeup.status.progress import ProgressReporter

    host = open_host(options)
    clock = SystemClock()
    with hold_renewal_lock(host, clock):
        refuse_if_hold_file_exists(host)
        progress = ProgressReporter(host, clock, is_kept=False)
        progress.start_attempt(1)
        if renewal.asked:
            options = _request_from_cluster(renewal.asked, options, host, clock)
        locally_signed = renewal.names - renewal.asked
        validities = {
            name: validity
            for name in locally_signed
            if (validity := renewal.valid_for or _read_current_validity(host, name)) is not None
        }
        after_success: list[Callable[[], None]] = []

        def choose(session: NodeSession) -> StepGraph:
            """Select the renewal's steps and empty the old certificate files, so that the engine reissues them.

            This runs only after the state store and the signing keys are known to be available.
            """
            ids = renewal.ids
            kubelet = find_reloading_kubelet(session.graph.steps, host, session.context)
            if kubelet is not None and kubelet.id in ids:
                ids -= {kubelet.id}
                after_success.append(partial(record_reloaded_certificates, kubelet, host, session.context))
            # A renewal runs no hooks, so it must not undo a hook's edit to the unit that it restarts.
            edited = {one.path for one in find_node_overwrites(session) if one.is_edit or one.kept_for}
            chosen = keep_files(_build_renewal_graph(session.graph, ids, validities), edited, session.context)
            for name in sorted(locally_signed):
                _invalidate_stored_certificate(host, name, keep_key=renewal.keep_keys)
            return chosen

        attempt = AttemptRequest(
            options=options,
            progress=progress,
            stopping=threading.Event(),
            recorder=create_recorder(host, clock, "certs renew"),
            select_steps=choose,
        )
        result = apply_once(attempt)
        if not result.is_complete:
            error = select_primary_error(result)
            progress.report_failure(error)
            raise error
        for action in after_success:
            action()
        progress.report_success(result)


def _request_from_cluster(names: frozenset[str], options: SessionOptions, host: Host, clock: Clock) -> SessionOptions:
    """Renew certificates through the cluster and return the options for the run.

    If kubelet's certificate is no longer valid, the returned options let the run bootstrap from kops-controller
    instead.
    """
    from nodeup.certificates.worker_renewal import can_request_renewal, renew_through_cluster

    if can_request_renewal(host, clock):
        renew_through_cluster(host, clock, names)
        return options
    log.warning(
        "cannot authenticate to the cluster because kubelet's certificate is not currently valid; "
        "requesting new certificates from kops-controller"
    )
    return replace(options, ask_network=options.facts is None)


def _build_renewal_graph(graph: StepGraph, ids: frozenset[str], lives: Mapping[str, timedelta]) -> StepGraph:
    """Return the subgraph with the given step ids, with the new validity set on each certificate.

    `lives` maps each certificate name to its validity.

    Raises:
        SpecError: If the graph contains none of the steps.
    """
    steps = tuple(_with_validity(step, lives) for step in graph.steps if step.id in ids)
    if not steps:
        raise SpecError("the plan contains nothing to renew")
    return graph.restrict(steps)


def _with_validity(step: Step, validities: Mapping[str, timedelta]) -> Step:
    return replace(step, valid_for=validities.get(step.name)) if isinstance(step, Certificate) else step


def _read_current_validity(host: Host, name: str) -> timedelta | None:
    from agents.pki.expiry import get_issued_lifetime

    try:
        return get_issued_lifetime(host.read(stored_certificate_path(name)))
    except NotFoundError, VerificationError:
        return None


def _invalidate_stored_certificate(host: Host, name: str, *, keep_key: bool) -> None:
    """Empty a stored certificate so that the engine reissues it.

    Deleting the file would not work, because the engine would then adopt the installed copy.
    """
    if not keep_key:
        host.write(f"{stored_certificate_path(name).removesuffix('.crt')}.key", b"", mode=0o600)
    host.write(stored_certificate_path(name), b"", mode=0o600)
