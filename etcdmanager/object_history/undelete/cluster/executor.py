"""Execute a plan through the API server. A failure affects only its object and the objects that require it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from urllib.parse import urlencode

from agents.clock import SystemClock
from agents.errors import AgentError, ConflictError, NotFoundError, RefusedError, TransientError
from agents.waiting import delays_within, poll
from etcdmanager.object_history.objects.formatting import encode_like_server
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete.client import ParallelClient, object_path
from etcdmanager.object_history.undelete.field_managers import assign_content, build_handover_patch, list_appliers
from etcdmanager.object_history.undelete.kinds import handler_for
from etcdmanager.object_history.undelete.model import Action, Document, Plan, Step, get_uid, is_terminating
from etcdmanager.object_history.undelete.planning.differences import (
    build_replacement,
    extract_content,
    list_differences,
)
from etcdmanager.object_history.undelete.planning.rewrite import (
    attach_owners,
    build_owner_patch,
    has_pending_owners,
    remap_owners,
)

_RETRY_DELAY = timedelta(seconds=2)


@dataclass(kw_only=True)
class Outcome:
    """The progress of one step."""

    step: Step
    #: True if this run created the object. False if it existed, or if something else created it first.
    is_created: bool = False
    #: True once the object exists and can be used. Its owner references may still be missing.
    is_present: bool = False
    #: The cause of the latest failure, or "" if there was none.
    error: str = ""
    is_retryable: bool = False
    notes: list[str] = field(default_factory=list)
    #: Losses that were found during execution, in addition to those that the plan predicted.
    losses: list[str] = field(default_factory=list)


class Executor:
    """Runs the steps of one plan. `outcomes` is also valid after an interruption."""

    def __init__(self, client: ParallelClient, plan: Plan, *, report_progress: Callable[[str], None]) -> None:
        self._client = client
        self._plan = plan
        self._report_progress = report_progress
        self._uids = dict(plan.uids)
        self._awaiting_owners: set[ObjectKey] = set()
        self.outcomes = {step.key: Outcome(step=step) for step in plan.steps}

    def run(self, retry_period: timedelta) -> None:
        """Run all steps, and then repeat those that failed temporarily for up to `retry_period`.

        A webhook may be down because its own server is among the objects that are coming back.
        """

        def delays() -> Iterator[timedelta]:
            # A generator starts at the first delay, so a long first round does not use up the period.
            yield from delays_within(SystemClock(), retry_period, _RETRY_DELAY)

        poll(
            self._run_round,
            until=lambda _: not any(each.error and each.is_retryable for each in self.outcomes.values()),
            delays=delays(),
        )

    def _run_round(self) -> None:
        due = {key for key, outcome in self.outcomes.items() if not outcome.error or outcome.is_retryable}
        done = sum(outcome.is_present for outcome in self.outcomes.values())
        for stage in self._plan.stages:
            pending = [self.outcomes[step.key] for step in stage if step.key in due]
            for succeeded in self._client.map(
                lambda outcome: _record_errors(self._restore, outcome),
                [each for each in pending if not each.is_present],
            ):
                done += succeeded
                self._report_progress(f"brought back {done} of {len(self.outcomes)} objects")
        adoptable = [self.outcomes[key] for key in due & self._awaiting_owners if self.outcomes[key].is_present]
        list(self._client.map(lambda outcome: _record_errors(self._add_owners, outcome), adoptable))

    def _restore(self, outcome: Outcome) -> None:
        step = outcome.step
        path = object_path(step.key, step.manifest["apiVersion"])
        self._require_others(step)
        created = self._create(outcome) if step.action is Action.CREATE and not outcome.is_created else None
        if not outcome.is_created:
            self._use_existing(outcome, path)
        if step.status:
            self._restore_status(outcome, step.status, path)
        self._hand_over(outcome, path, created)
        handler_for(step.key).make_usable(self._client, path, step)
        outcome.is_present = True

    def _require_others(self, step: Step) -> None:
        for key in step.requires:
            if not (required := self.outcomes[key]).is_present:
                raise (TransientError if required.is_retryable else RefusedError)(f"it needs {key}, which failed")

    def _create(self, outcome: Outcome) -> Document | None:
        """Create and return the object. Return None if something else has created it since the plan was made."""
        step = outcome.step
        owners = remap_owners(step.owners, self._uids)
        is_pending = len(owners) < len(step.owners) or step.status is not None
        manifest = attach_owners(step.manifest, owners, is_pending=is_pending)
        path = object_path(step.key, manifest["apiVersion"], collection=True)
        notes: list[str] = []
        while True:
            try:
                # Some fields, such as the immutable `data` of a ControllerRevision, are stored as the bytes that were
                # sent. In any other encoding than the server's, every later patch would change them.
                body = encode_like_server(manifest)
                created = self._client.call(lambda api: api.create(path, body, self._client.field_manager))  # noqa: B023
                break
            except AgentError as error:
                if isinstance(error, ConflictError) and "already exists" in str(error):
                    return None
                if (fallback := handler_for(step.key).amend_rejected(manifest, str(error))) is None:
                    raise
                manifest = fallback[0]
                notes.append(fallback[1])
        outcome.is_created = True
        outcome.notes = notes
        self._uids[step.old_uid] = get_uid(created)
        if is_pending:
            self._awaiting_owners.add(step.key)
        outcome.losses += handler_for(step.key).list_losses(manifest, created)
        return created

    def _hand_over(self, outcome: Outcome, path: str, known: Document | None) -> None:
        """Give up the ownership of the written fields. A policy that forbids updates must not block other objects."""
        step = outcome.step
        try:
            self._client.update(path, lambda current: build_handover_patch(current, step.managed_fields), known=known)
        except TransientError, ConflictError:
            raise
        except AgentError as error:
            if list_appliers(step.managed_fields):
                outcome.losses.append(
                    f"its field managers, so the next apply needs --force-conflicts: {_describe_error(error, step)}"
                )

    def _restore_status(self, outcome: Outcome, status: Document, path: str) -> None:
        """Write the status. After an interruption, the operator may have written newer fields, which are kept."""
        step = outcome.step
        known: Document = {}
        if not outcome.is_created:
            current = self._client.get(path)
            if not has_pending_owners(current) or get_uid(current) == step.old_uid:
                return
            known = current.get("status") or {}
        handler_for(step.key).restore_status(self._client, path, status, known)

    def _use_existing(self, outcome: Outcome, path: str) -> None:
        """Use the object that has this name in place of the deleted one."""
        step = outcome.step

        def restore_settings(current: Document) -> Document | None:
            if patch := handler_for(step.key).build_settings_patch(step.manifest, current):
                # A blank object has no managers, and the API server tracks updates only if there are some.
                patch.setdefault("metadata", {})["managedFields"] = assign_content(current, step.managed_fields)
            return patch

        current = self._client.update(path, restore_settings)
        if is_terminating(current):
            raise TransientError("an object with this name is being deleted")
        fields = list_differences(step.key, step.manifest, current)
        if fields and step.replaces:
            self._replace(step, step.replaces, current, path)
        elif fields and step.action is Action.CREATE:
            outcome.losses = [f"its old {', '.join(fields)}; add --replace to put the old content back"]
        self._uids[step.old_uid] = get_uid(current)
        self._awaiting_owners.add(step.key)

    def _replace(self, step: Step, planned: Document, current: Document, path: str) -> None:
        """Overwrite only the content that the plan showed. The update fails if `current` is outdated."""
        if extract_content(current) != extract_content(planned):
            raise RefusedError("it changed after the plan was made")
        # An object keeps its live owners. If it has none, it gets its old ones at the end, with their current UIDs.
        needs_owners = bool(step.owners) and not current["metadata"].get("ownerReferences")
        replacement = attach_owners(build_replacement(step.key, step.manifest, current), (), is_pending=needs_owners)
        replacement["metadata"]["managedFields"] = assign_content(current, step.managed_fields)
        stored = self._client.call(
            lambda api: api.replace(f"{path}?{urlencode(self._client.field_manager)}", replacement)
        )
        if fields := list_differences(step.key, step.manifest, stored):
            self.outcomes[step.key].losses = [f"its old {', '.join(fields)}, which the API server changed"]

    def _add_owners(self, outcome: Outcome) -> None:
        step = outcome.step
        owners = remap_owners(step.owners, self._uids)
        if len(owners) < len(step.owners):
            # The owner's failure is reported. The mark stays, so that a later round or run adds the references.
            return
        path = object_path(step.key, step.manifest["apiVersion"])
        self._hand_over(outcome, path, self._client.update(path, lambda current: build_owner_patch(current, owners)))
        self._awaiting_owners.discard(step.key)


def _record_errors(act: Callable[[Outcome], None], outcome: Outcome) -> bool:
    try:
        act(outcome)
    except AgentError as error:
        outcome.error = _describe_error(error, outcome.step)
        # Another API server may not have seen the new namespace or CRD yet, and a new quota has no usage at first.
        outcome.is_retryable = isinstance(
            error, TransientError | NotFoundError | ConflictError
        ) or "status unknown for quota" in str(error)
        return False
    outcome.error = ""
    return True


def redact_error(error: AgentError, key: ObjectKey, sent: Document, live: Document) -> str:
    """Return the cause of a failed write, without the free text of either version of the object."""
    cause = str(error).partition(" failed with ")[2] or str(error)
    redact = handler_for(key).redact
    return redact(redact(cause, sent), live)


def _describe_error(error: AgentError, step: Step) -> str:
    return redact_error(error, step.key, step.manifest, step.replaces or {})
