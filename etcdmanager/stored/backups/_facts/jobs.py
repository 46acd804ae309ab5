"""The rules for Jobs and CronJobs, whose status records work that has been done. No I/O."""

from __future__ import annotations

from etcdmanager.stored.backups._facts.kinds import Kind
from etcdmanager.stored.backups._facts.objects import KubeObject, Objects
from etcdmanager.stored.backups._facts.states import States


def keep_jobs(states: States, kind: Kind) -> Objects:
    """Use the latest version of every Job of the backup, and keep newer Jobs that have finished or were scheduled.

    A finished Job stays, because the next deploy would otherwise create and run it again.
    """
    latest = states.select_latest(kind)
    jobs = {name: job for name, job in latest.items() if is_finished(job) or _has_cron_job(states, job)}
    for name, old in states.backup[kind].items():
        if name not in jobs and (job := _choose_version(states, old, latest.get(name))):
            jobs[name] = job
    return jobs


def keep_schedule_status(states: States, kind: Kind) -> Objects:
    """Rewind CronJobs, but keep their status, from which the controller knows the times that have been run."""
    cron_jobs = dict(states.backup[kind])
    for name, old in cron_jobs.items():
        new = states.latest[kind].get(name) or states.find_last_version(kind, old)
        if new is None:
            # The CronJob was deleted at an unknown time, and may have run until then.
            cron_jobs[name] = old.edit()
            cron_jobs[name].body.status.lastScheduleTime.FromSeconds(int(states.now.timestamp()))
        elif new.body.status.lastScheduleTime.seconds > old.body.status.lastScheduleTime.seconds:
            cron_jobs[name] = old.edit()
            cron_jobs[name].body.status.CopyFrom(new.body.status)
    return cron_jobs


def is_finished(job: KubeObject) -> bool:
    """Return True if a Job starts no more pods."""
    return job.has_condition("Complete", "Failed", "SuccessCriteriaMet", "FailureTarget")


def _choose_version(states: States, old: KubeObject, new: KubeObject | None) -> KubeObject | None:
    """Return the version of a Job of the backup that exists afterwards, or None."""
    if new is not None and not new.is_terminating:
        return old if new.uid != old.uid and is_finished(old) else new
    last = states.find_last_version(Kind.JOB, old)
    if last is not None:
        return _cancel_deletion(last) if last.is_terminating and not old.is_terminating else last
    # Without a history, a Job that Kubernetes removes by itself when it has finished is taken to have finished.
    cleans_up = old.body.spec.HasField("ttlSecondsAfterFinished") or _has_cron_job(states, old)
    return None if cleans_up and not is_finished(old) else old


def _cancel_deletion(terminating: KubeObject) -> KubeObject:
    job = terminating.edit()
    job.body.metadata.ClearField("deletionTimestamp")
    job.body.metadata.ClearField("deletionGracePeriodSeconds")
    return job


def _has_cron_job(states: States, job: KubeObject) -> bool:
    owner = job.controller
    return owner is not None and states.has_result(Kind.CRON_JOB, f"{job.namespace}/{owner.name}", owner.uid)
