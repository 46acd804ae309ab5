"""Format the result of `restore-backup`, as text and as a JSON document."""

from __future__ import annotations

from agents.cli.options import CommonOptions
from agents.cli.output import print_result
from agents.codec.encode import encode_attributes
from agents.values._counts import count_of
from etcdmanager.commands.recovery._restore.kubernetes_output import FinishedRestore
from etcdmanager.daemon.status.advice import insert_cluster_name
from etcdmanager.daemon.status.formatting import format_count
from etcdmanager.operations.recovery.restore_queue import QueuedRestore
from etcdmanager.operations.recovery.upstream_restore import describe_queued_restore
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.backup_request import BackupResponse
from etcdmanager.stored.control.receipt import RestoreReceipt


def print_queued_restore(options: CommonOptions, queued: QueuedRestore, timeout: str) -> None:
    """Print that the restore is queued, and how to follow it."""
    print_result(options, "RestoreCommand", _identify(queued), _format_queued(queued, timeout))


def describe_finished_restore(
    target: Target, receipt: RestoreReceipt, pre_restore: BackupResponse | None, *, is_exact: bool
) -> FinishedRestore:
    """Return the output for a restore that succeeded. `pre_restore` is the backup of the replaced data."""
    # After an exact restore, the latest objects are older than those in the pre-restore backup.
    is_undo_exact = is_exact or (receipt.kept is not None and bool(receipt.kept.failure))
    undo = _format_undo_command(target, pre_restore, is_exact=is_undo_exact)
    return FinishedRestore(
        kind="RestoreResult",
        document=_build_result_document(receipt, pre_restore, undo),
        text=insert_cluster_name(_format_result(receipt, pre_restore, undo), target.etcd),
        receipt=receipt,
        pre_restore=pre_restore.backup if pre_restore is not None else "",
    )


def describe_upstream_restore(queued: QueuedRestore) -> FinishedRestore:
    """Return the output for a restore that upstream etcd-manager executed, which leaves no receipt."""
    backup = queued.command.backup
    text = f"Upstream etcd-manager restored {backup}, and is about to let clients in. Restart the API servers."
    document = {**_identify(queued), "upstream": True}
    return FinishedRestore(kind="RestoreResult", document=document, text=text, receipt=None)


def _identify(queued: QueuedRestore) -> dict[str, object]:
    return {"command": queued.command.name, "backup": queued.command.backup}


def _format_queued(queued: QueuedRestore, timeout: str) -> str:
    target = queued.plan.target
    command = queued.command
    if queued.plan.is_upstream:
        return describe_queued_restore(target, command)
    text = (
        f"queued {command.name}; the restore starts once a manager is the leader, "
        f"and expires if it has not started within {timeout}\n"
        f"to follow its progress: etcd-manager status {target.etcd}"
    )
    if queued.plan.may_run_upstream:
        text += f"\n{describe_queued_restore(target, command, is_upstream=False)}"
    return text


def _format_undo_command(target: Target, pre_restore: BackupResponse | None, *, is_exact: bool) -> str:
    if pre_restore is None or not pre_restore.backup:
        return ""
    options = "--discard-newer --again --exact" if is_exact else "--discard-newer --again"
    return f"etcd-manager restore-backup {target.etcd} {pre_restore.backup} {options} {target.options}"


def _format_result(receipt: RestoreReceipt, pre_restore: BackupResponse | None, undo: str) -> str:
    seconds = sum(receipt.took.values())
    contents = f"{format_count(receipt.keys, 'key')} at revision {receipt.revision}"
    members = count_of(len(receipt.members), "member")
    lines = [f"Restored {receipt.backup}: {contents} on {members}, in {seconds:.1f} s."]
    if not receipt.bumped:
        lines.append(
            "This etcd version cannot bump the revision during a restore. Restart the API servers, "
            "because their watches still refer to the old data."
        )
    if undo:
        lines.append(f"Undo: {undo}")
        if pre_restore is not None and pre_restore.doubt:
            lines.append(f"That backup {pre_restore.doubt} (run `etcd-manager trash` there).")
    elif pre_restore is not None:
        lines.append(f"Failed to back up the replaced data ({pre_restore.code}): {pre_restore.error}")
        lines.append(
            "The replaced data is in data-trashcan/ on each member. To undo the restore, "
            "turn that data into a backup with `etcd-manager trash` on a member."
        )
    elif receipt.undo_request:
        lines.append(
            "The replaced data is still being backed up. To undo the restore, "
            "use the backup that list-backups will show as pre-restore."
        )
    return "\n".join(lines)


def _build_result_document(receipt: RestoreReceipt, pre_restore: BackupResponse | None, undo: str) -> dict[str, object]:
    return {
        **encode_attributes(receipt, "command", "backup", "finished_at", "members", "revision", "keys", "bumped"),
        "preRestoreBackup": pre_restore.backup if pre_restore is not None else "",
        "undo": undo,
        "undoDoubt": pre_restore.doubt if pre_restore is not None else "",
        "took": receipt.took,
    }
