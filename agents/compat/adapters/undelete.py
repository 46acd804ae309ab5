"""The functions for particular kinds that `undelete` had before its handlers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete._kinds import handler_for
from etcdmanager.object_history.undelete._kinds.autoscaler import Autoscaler
from etcdmanager.object_history.undelete._kinds.claim import Claim
from etcdmanager.object_history.undelete._kinds.custom_resource import CustomResource
from etcdmanager.object_history.undelete._kinds.generated import Transient
from etcdmanager.object_history.undelete._kinds.secret import Secret
from etcdmanager.object_history.undelete._kinds.service import Service
from etcdmanager.object_history.undelete._kinds.service_account import ServiceAccount
from etcdmanager.object_history.undelete._kinds.volume import Volume
from etcdmanager.object_history.undelete._kinds.work import Work
from etcdmanager.object_history.undelete._planning.plan import adapt_candidates
from etcdmanager.object_history.undelete.model import Action, Candidate, Document, LeftVolume, LiveObjects, Step

TRANSIENT_RESOURCES = frozenset(Transient.resources)
choose_status = CustomResource().choose_status
plan_volume = Volume().plan
may_be_erased = Volume().may_be_erased


def adapt_to_definitions(candidates: Sequence[Candidate], live: Mapping[ObjectKey, Document]) -> list[Candidate]:
    """Return the candidates in served versions."""
    return adapt_candidates(candidates, LiveObjects(objects=live))


def adapt_to_pods(candidates: Sequence[Candidate], pods: Iterable[Document]) -> list[Candidate]:
    """Hold back the workloads that conflict with live Pods."""
    live = LiveObjects(pods=tuple(pods))
    return [_adapt(each, live) if depends_on_live_pods(each) else each for each in candidates]


def depends_on_live_pods(candidate: Candidate) -> bool:
    """Return True if live Pods can make it unsafe to recreate the object."""
    return handler_for(candidate.key).needs_live_pods(candidate)


def find_scale_target(candidate: Candidate) -> ObjectKey | None:
    """Return the StatefulSet that an autoscaler scales."""
    return Autoscaler().find_reference(candidate) if isinstance(handler_for(candidate.key), Autoscaler) else None


def find_counterpart(candidate: Candidate) -> ObjectKey | None:
    """Return the volume of a claim, the claim of a volume, or the service account of a token."""
    return None if find_scale_target(candidate) else handler_for(candidate.key).find_reference(candidate)


def hold_destructive_autoscaler(candidate: Candidate, live: Mapping[ObjectKey, Document]) -> Candidate:
    """Hold back an autoscaler that would make a StatefulSet delete claims."""
    return _adapt(candidate, LiveObjects(objects=live)) if find_scale_target(candidate) else candidate


def release_condemned_claim(candidate: Candidate) -> Candidate:
    """Return a claim without the Pod that became its owner in a scale-down."""
    return _adapt(candidate, LiveObjects()) if isinstance(handler_for(candidate.key), Claim) else candidate


def list_claim_prefixes(key: ObjectKey, document: Document) -> list[str]:
    """Return the names of a StatefulSet's claims without their ordinals."""
    return [each.name for each in handler_for(key).list_numbered_dependents(key, document)]


def is_comparable(key: ObjectKey, document: Document) -> bool:
    """Return False for an object whose content is never replaced."""
    return handler_for(key).is_comparable(document)


def is_usually_generated(key: ObjectKey) -> bool:
    """Return True for the types that controllers churn."""
    return handler_for(key).is_usually_generated


def find_replacement_obstacle(candidate: Candidate, current: Document) -> str:
    """Return the reason why a live object cannot be replaced."""
    return handler_for(candidate.key).find_replacement_obstacle(candidate, current) or candidate.obstacle


def build_account_patch(manifest: Document, current: Document) -> Document | None:
    """Return the patch that restores a `default` service account."""
    return ServiceAccount().build_settings_patch(manifest, current) if manifest["kind"] == "ServiceAccount" else None


def release_taken_address(service: Document, rejection: str) -> tuple[Document, str] | None:
    """Return a Service without the address or port that is taken."""
    return Service().amend_rejected(service, rejection)


def hide_secret_text(message: str, manifest: Document) -> str:
    """Remove a Secret's values from a message."""
    return (
        Secret().redact(message, manifest)
        if (manifest["apiVersion"], manifest["kind"]) == ("v1", "Secret")
        else message
    )


def plan_rollout(step: Step, workload: Candidate, state: Sequence[ObjectKey]) -> Step:
    """Return the step with what a stopped rollout needs."""
    step = replace(step, requires=(*step.requires, *state))
    return handler_for(step.key).plan(step, workload, LiveObjects()) if step.key.group == "apps" else step


def plan_claim(step: Step, candidate: Candidate, live: LiveObjects) -> Step:
    """Return the step for a claim."""
    return (Claim().plan_completion if step.action is Action.COMPLETE else Claim().plan)(step, candidate, live)


def find_left_volume(claim: Candidate, live: LiveObjects) -> LeftVolume | None:
    """Return the retained volume of a claim that is not recreated."""
    return Claim().find_left_volume(claim, live)


def describe_other_volume(claim: Candidate, live: LiveObjects) -> str:
    """Return how the live claim differs from the recorded one."""
    return Claim().describe_mismatch(claim, live)


def has_finished(candidate: Candidate) -> bool:
    """Return True for work that had run to its end."""
    return isinstance(handler := handler_for(candidate.key), Work) and handler.has_finished(candidate)


def is_custom_work(candidate: Candidate) -> bool:
    """Return True for a custom resource that is one-time work."""
    return isinstance(handler := handler_for(candidate.key), CustomResource) and handler.is_work(candidate)


def describe_rerun(candidate: Candidate) -> str:
    """Return the reason why recreating an object would repeat work."""
    return handler_for(candidate.key).describe_rerun(candidate)


def _adapt(candidate: Candidate, live: LiveObjects) -> Candidate:
    return adapt_candidates([candidate], live)[0]
