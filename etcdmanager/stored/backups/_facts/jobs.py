"""The rules for Jobs and CronJobs, whose status records work that has been done. No I/O."""

from __future__ import annotations

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.states import States

#: Marks a Job that a restore brought back suspended, because it may have done its work before it was deleted.
SUSPENDED_ANNOTATION = "node-agents.kops.k8s.io/suspended-by-restore"


def keep_jobs(states: States, kind: Kind) -> Objects:
    """Use the latest version of every Job of the backup, and keep newer Jobs that have finished or were scheduled.

    A finished Job stays, because the next deploy would otherwise create and run it again.
    """
    latest = states.select_latest(kind)
    jobs = {name: job for name, job in latest.items() if is_finished(job) or _has_cron_job(states, job)}
    for name, old in states.backup[kind].items():
        new = latest.get(name)
        if new is not None and _continues(new, old) and not _has_failed_with_its_namespace(states, new):
            jobs[name] = new
        elif job := _undelete(states, old):
            jobs[name] = job
    return jobs


def keep_schedule_status(states: States, kind: Kind) -> Objects:
    """Rewind CronJobs, but keep their status, from which the controller knows the times that have been run."""
    cron_jobs = dict(states.backup[kind])
    for name, old in cron_jobs.items():
        last = states.find_last_version(kind, old)
        if last is None:
            # The CronJob was deleted at an unknown time, and may have run until then.
            cron_jobs[name] = old.edit()
            cron_jobs[name].body.status.lastScheduleTime.FromSeconds(int(states.now.timestamp()))
            continue
        newest = max(old, last, states.latest[kind].get(name, old), key=_get_schedule_time)
        if newest is not old:
            cron_jobs[name] = old.edit()
            cron_jobs[name].body.status.CopyFrom(newest.body.status)
    return cron_jobs


def is_finished(job: KubeObject) -> bool:
    """Return True if a Job starts no more pods."""
    return job.has_condition("Complete", "Failed", "SuccessCriteriaMet", "FailureTarget")


def _continues(new: KubeObject, old: KubeObject) -> bool:
    """Return True if the latest Job of a name is the backup's, or a later one that has finished."""
    is_later = new.body.metadata.creationTimestamp.seconds >= old.body.metadata.creationTimestamp.seconds
    return not new.is_terminating and (new.uid == old.uid or (is_later and is_finished(new)))


def _undelete(states: States, old: KubeObject) -> KubeObject | None:
    """Return a Job of the backup that was deleted since or is being deleted, or None if it stays away."""
    last = states.find_last_version(Kind.JOB, old)
    if old.is_terminating or is_finished(old):
        return old
    if last is not None and not _has_failed_with_its_namespace(states, last):
        return last.cancel_deletion() if is_finished(last) else _restart_deadline(last.cancel_deletion())
    # It is unknown whether the work has been done. A CronJob starts another Job, and otherwise the user must decide.
    return None if _has_cron_job(states, old) else _suspend(old)


def _has_failed_with_its_namespace(states: States, job: KubeObject) -> bool:
    """Return True if the failure may be the result of deleting the namespace, which stops the pods before the Job."""
    old = states.backup[Kind.NAMESPACE].get(job.namespace)
    new = states.latest[Kind.NAMESPACE].get(job.namespace)
    is_deleted = new is None or new.is_terminating or (old is not None and old.uid != new.uid)
    return is_deleted and job.has_condition("Failed", "FailureTarget")


def _suspend(old: KubeObject) -> KubeObject:
    if old.body.spec.suspend:
        return old
    job = old.edit()
    job.body.spec.suspend = True
    job.body.metadata.annotations[SUSPENDED_ANNOTATION] = "true"
    return job


def _restart_deadline(old: KubeObject) -> KubeObject:
    """Clear the start time, so that activeDeadlineSeconds does not count the time for which the Job was deleted."""
    job = old.edit()
    job.body.status.ClearField("startTime")
    return job


def _has_cron_job(states: States, job: KubeObject) -> bool:
    owner = job.controller
    return owner is not None and states.has_result(Kind.CRON_JOB, f"{job.namespace}/{owner.name}", owner.uid)


def _get_schedule_time(cron_job: KubeObject) -> int:
    return int(cron_job.body.status.lastScheduleTime.seconds)
