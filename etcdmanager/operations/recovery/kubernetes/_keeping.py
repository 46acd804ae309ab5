"""Read from a receipt whether a restore kept the objects that record the outside world. No I/O."""

from __future__ import annotations

from dataclasses import replace

from etcdmanager.operations.recovery.kubernetes._health import describe_problems
from etcdmanager.operations.recovery.kubernetes.model import ClusterOutcome, RestoreImpact
from etcdmanager.peering._kept import KeptObjects
from etcdmanager.stored.control.receipt import RestoreReceipt


def has_kept_objects(receipt: RestoreReceipt | None) -> bool:
    """Return False if the restore was exact. `receipt` is None after a restore by upstream."""
    return receipt is not None and receipt.kept is not None and not receipt.kept.failure


def explain_exact_restore(receipt: RestoreReceipt | None, planned: RestoreImpact) -> str:
    """Return the reason why a restore was exact, or "" if it kept objects or was never meant to."""
    if receipt is not None and receipt.kept is not None:
        return receipt.kept.failure
    if not planned.keeps_latest:
        return planned.exact_because
    return "upstream etcd-manager ran it" if receipt is None else "a manager runs release 0.5.0 or earlier"


def add_kept_objects(outcome: ClusterOutcome, kept: KeptObjects | None) -> ClusterOutcome:
    """Add the volumes that the leader protected, and the kinds to which it could not apply their rules."""
    if kept is None:
        return outcome
    doubt = f"{', '.join(kept.opaque)}; the leader could not decrypt them, so deleted ones may need undelete or --exact"
    return replace(
        outcome,
        problems=outcome.problems + describe_problems({"jobs-suspended": kept.suspended}),
        notes=outcome.notes + describe_problems({"volumes-retained": kept.retained}),
        not_checked=(*outcome.not_checked, doubt) if kept.opaque else outcome.not_checked,
    )
