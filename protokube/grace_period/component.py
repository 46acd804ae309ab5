"""The "gracePeriod" component, whose control loop runs on every control-plane node.

While the grace period is off, each node only watches the StorageClasses. While it is on, each node lists them every few
seconds, and the holder of a Lease watches the PersistentVolumes.
"""

from __future__ import annotations

import logging
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from threading import Event

from agents.clock import Clock
from agents.errors import AgentError, ConflictError, NotFoundError
from agents.host.protocol import Host
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import ApiServerUnreachableError, Document, KubeApi, PatchType, ThrottledError
from agents.kube.grace_period import (
    CLASSES_PATH,
    PROTECTED,
    STATE_LABEL,
    VOLUMES_PATH,
    WAITING,
    get_setting,
)
from agents.kube.lease import KubeLease
from agents.kube.options import NODE_ADMIN_KUBECONFIG
from agents.kube.watch_loop import Watch
from agents.service.daemon import Daemon
from protokube.component import ComponentStatus, run_in_background
from protokube.grace_period.execute import FIELD_MANAGER, ORPHANS_NAME, Claims, Executor, Notices
from protokube.grace_period.rules import (
    Action,
    ClusterView,
    HandBack,
    Pause,
    build_ownership_patch,
    decide,
    describe_removal,
    list_problems,
)
from protokube.grace_period.volume import Volume, parse_volume
from protokube.restores.inventory import is_restore

log = logging.getLogger(__name__)
#: The longest time that a pass spends on the watch, and on the sweep over all volumes.
_PASS_INTERVAL = timedelta(seconds=10)
_LEASE_DURATION = timedelta(seconds=45)

#: `undelete` replaces a terminating volume with a copy, which takes two requests.
_REPLACEMENT_SECONDS = 5


class GracePeriodComponent:
    """The component that keeps the disks of deleted claims, if a StorageClass asks for that."""

    name = "gracePeriod"

    def __init__(self, node: str, host: Host, clock: Clock) -> None:
        self._controller = GracePeriodController(node, host, clock)

    async def run(self, daemon: Daemon) -> None:
        """Run the controller until `daemon.stopping` is set."""
        await run_in_background(daemon, "grace-period", self._controller.run)

    def tell(self) -> ComponentStatus:
        """Return the counts of the last pass. A missing API server does not make protokube unhealthy."""
        summary = self._controller.summary
        details = {
            "leader": summary.leader,
            "protected": summary.protected,
            "waiting": summary.waiting,
            "error": self._controller.error,
        }
        return ComponentStatus(details=details, troubles=summary.problems)


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """The result of the last pass, for the status document. Only the leader has counts and problems."""

    #: The node that holds the Lease, or "" if the grace period is off.
    leader: str = ""
    protected: int = 0
    waiting: int = 0
    problems: tuple[str, ...] = ()


class GracePeriodController:
    """Applies `rules.decide` to each volume whenever it changes, and to all volumes in every pass."""

    def __init__(self, node: str, host: Host, clock: Clock, *, interval: timedelta = _PASS_INTERVAL) -> None:
        self._node = node
        self._host = host
        self._clock = clock
        self._interval = interval
        self._lease = KubeLease("protokube-grace-period", node, duration=_LEASE_DURATION, clock=clock)
        self._notices = Notices(clock)
        self._executor = Executor(Claims(clock), self._notices)
        self._inventory = Inventory(clock)
        self._watch = Watch(VOLUMES_PATH, clock)
        self._cluster = ClusterView(settings={}, revision=0)
        self._classes: dict[str, Document] = {}
        #: The names that the current sweep has not reached. A long sweep takes several passes.
        self._unswept: deque[str] = deque()
        #: The reason why a volume is not handled as its class demands, by the volume's name.
        self._problems: dict[str, str] = {}
        self.summary = Summary()
        #: The reason why the last pass failed, or "".
        self.error = ""

    def run(self, stopping: Event) -> None:
        """Run passes until `stopping` is set."""
        while not stopping.is_set():
            try:
                # The kubeconfig is read for every pass, because its certificate may have been renewed.
                with KubeApi(read_kubeconfig_access(self._host, NODE_ADMIN_KUBECONFIG)) as api:
                    must_wait = self._run_pass(api)
                self.error = ""
            except AgentError as error:
                if not self.error and self.summary.leader == self._node:
                    log.warning("failed to update the grace periods of volumes, retrying: %s", error)
                self.error = str(error)
                self._watch.version = ""
                must_wait = True
            if must_wait:
                stopping.wait(self._interval.total_seconds())

    def _run_pass(self, api: KubeApi) -> bool:
        """Return True if the pass has not spent any time in a watch."""
        had_period = [name for name, setting in self._cluster.settings.items() if setting]
        self._read_classes(api)
        for name in had_period if self.summary.leader == self._node else ():
            self._report_removal(api, name)
        is_needed = any(self._cluster.settings.values()) or self._has_held_volumes(api)
        leader = self._lease.acquire_or_renew(api) if is_needed else ""
        if leader != self._node:
            self._stand_by(leader)
            if not is_needed:
                self._await_change_of_classes(api)
            return is_needed

        if not self._watch.version:
            self._list_volumes(api)
        self._sweep(api)
        self._summarize([*self._maintain_classes(api), *self._record_orphans(api)])
        self._receive_events(api)
        return False

    def _read_classes(self, api: KubeApi) -> None:
        listing = api.get(CLASSES_PATH)
        revision = int(listing["metadata"]["resourceVersion"])
        restored_at = self._cluster.restored_at
        if is_restore(self._cluster.revision, revision):
            restored_at = revision
            self._watch.version = ""
        self._classes = {each["metadata"]["name"]: each for each in listing["items"]}
        settings = {name: get_setting(each) for name, each in self._classes.items()}
        self._cluster = ClusterView(settings=settings, revision=revision, restored_at=restored_at)

    def _report_removal(self, api: KubeApi, name: str) -> None:
        """Warn if a class that had a grace period exists without one."""
        if self._cluster.settings.get(name) == "":
            metadata = self._classes[name]["metadata"]
            version = metadata["resourceVersion"]
            self._notices.warn(api, "StorageClass", name, metadata["uid"], describe_removal(name), version=version)

    def _has_held_volumes(self, api: KubeApi) -> bool:
        """A node that has seen another leader assumes so, until it has taken over and listed the volumes."""
        if self.summary.leader == self._node and self._watch.version:
            return self._inventory.has_work
        # With this version, the API server searches its cache instead of etcd.
        query = {"labelSelector": STATE_LABEL, "resourceVersion": "0"}
        return bool(self.summary.leader or api.get(VOLUMES_PATH, query)["items"])

    def _stand_by(self, leader: str) -> None:
        self._inventory = Inventory(self._clock)
        self._watch.version = ""
        self._problems.clear()
        self.summary = Summary(leader=leader)

    def _await_change_of_classes(self, api: KubeApi) -> None:
        watch = Watch(CLASSES_PATH, self._clock, version=str(self._cluster.revision))
        with closing(watch.iter_events(api)) as events:
            for kind, _ in events:
                if kind != "BOOKMARK":
                    return

    def _maintain_classes(self, api: KubeApi) -> list[str]:
        """Warn about the settings of the classes, and protect those from kops and Flux. Return the failures."""
        problems = []
        volumes = self._inventory.list_volumes()
        for name, storage_class in self._classes.items():
            for problem in list_problems(storage_class, volumes):
                self._notices.warn(api, "StorageClass", name, storage_class["metadata"]["uid"], problem)
            try:
                if patch := build_ownership_patch(storage_class):
                    with suppress(ConflictError):
                        api.patch(f"{CLASSES_PATH}/{name}", patch, PatchType.APPLY, FIELD_MANAGER)
            except AgentError as error:
                problems.append(f"kops or Flux may remove the grace period of StorageClass {name}: {error}")
        return problems

    def _record_orphans(self, api: KubeApi) -> list[str]:
        """Return a problem if the record cannot be written. The next pass then tries again."""
        try:
            with self._inventory.taking_orphans() as orphans:
                self._notices.record_orphans(api, orphans, self._inventory.has_disk)
        except AgentError as error:
            return [f"failed to record the disks of deleted volumes in the ConfigMap {ORPHANS_NAME}: {error}"]
        return []

    def _list_volumes(self, api: KubeApi) -> None:
        volumes: list[Volume] = []
        for page in api.iter_pages(VOLUMES_PATH):
            volumes += map(parse_volume, page["items"])
        self._inventory.replace_all(volumes)
        self._problems.clear()
        self._unswept.clear()
        self._watch.start_after_list(page["metadata"]["resourceVersion"])

    def _sweep(self, api: KubeApi) -> None:
        if not self._unswept:
            self._unswept.extend(volume.name for volume in self._inventory.list_volumes())
        deadline = self._clock.monotonic() + self._interval.total_seconds()
        while self._unswept and self._clock.monotonic() < deadline:
            if volume := self._inventory.find(self._unswept.popleft()):
                self._reconcile(api, volume)

    def _receive_events(self, api: KubeApi) -> None:
        is_behind = bool(self._unswept) and not self._problems
        timeout = timedelta(seconds=1) if is_behind else self._interval
        deadline = self._clock.monotonic() + self._interval.total_seconds()
        with api.clone() as writer:
            for kind, document in self._watch.iter_events(api, timeout=timeout):
                if kind == "BOOKMARK":
                    continue
                volume = parse_volume(document)
                self._inventory.put(volume)
                if kind == "DELETED":
                    self._inventory.remove(volume.name)
                    self._problems.pop(volume.name, None)
                elif self._clock.monotonic() < deadline:  # The rest of a burst is left to the sweep.
                    self._reconcile(writer, volume)

    def _reconcile(self, api: KubeApi, volume: Volume) -> None:
        self._problems.pop(volume.name, None)
        if (action := self._inventory.decide(volume, self._cluster)) is None:
            return
        self._report_action(api, volume, action)
        try:
            self._inventory.put(self._executor.execute(api, volume, action))
        except ConflictError, NotFoundError:
            return  # The watch delivers the newer version.
        except ApiServerUnreachableError:
            raise
        except ThrottledError as error:
            self._clock.sleep(min(error.retry_after, self._interval))
        except AgentError as error:
            message = f"failed to update the grace period of volume {volume.name}: {error}"
            if not self._problems:  # One Event is enough if a policy rejects the patches of all volumes.
                self._notices.warn(api, "PersistentVolume", volume.name, volume.uid, message)
            self._problems[volume.name] = message

    def _report_action(self, api: KubeApi, volume: Volume, action: Action) -> None:
        if isinstance(action, Pause):
            self._problems[volume.name] = f"volume {volume.name} is kept without a deadline: {action.cause}"
        elif isinstance(action, HandBack) and volume.policy == "Delete":
            # The annotation may have been removed while no protokube was leading.
            self._report_removal(api, volume.storage_class)

    def _summarize(self, class_problems: Sequence[str]) -> None:
        states = [volume.state for volume in self._inventory.list_volumes()]
        problems = list(self._problems.values())
        if problems[1:]:
            problems = [f"{problems[0]} (and {len(problems) - 1} more)"]
        self.summary = Summary(
            leader=self._node,
            protected=states.count(PROTECTED),
            waiting=states.count(WAITING),
            problems=(*class_problems, *problems),
        )


@dataclass(frozen=True, slots=True)
class _Sighting:
    volume: Volume
    #: A monotonic time.
    since: float


class Inventory:
    """The latest known version of every volume."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: Each volume, with the time at which its countdown was first seen. That is never before it was written.
        self._volumes: dict[str, _Sighting] = {}
        self._disks: Counter[str] = Counter()
        #: The held volumes that were deleted, with the time of their deletion.
        self._deleted: list[_Sighting] = []

    def list_volumes(self) -> list[Volume]:
        """Return all volumes."""
        return [each.volume for each in self._volumes.values()]

    def find(self, name: str) -> Volume | None:
        """Return a volume, or None if it does not exist."""
        return found.volume if (found := self._volumes.get(name)) else None

    def has_disk(self, disk: str) -> bool:
        """Return True if a volume has this disk."""
        return self._disks[disk] > 0

    def put(self, volume: Volume) -> None:
        """Record a new version of a volume."""
        since = self._clock.monotonic()
        if old := self._volumes.get(volume.name):
            self._disks[old.volume.disk] -= 1
            if (old.volume.uid, old.volume.countdown) == (volume.uid, volume.countdown):
                since = old.since
        self._volumes[volume.name] = _Sighting(volume, since)
        self._disks[volume.disk] += 1

    def remove(self, name: str) -> None:
        """Record that a volume was deleted."""
        if (volume := self.find(name)) is None:
            return
        del self._volumes[name]
        self._disks[volume.disk] -= 1
        if not self._disks[volume.disk]:
            del self._disks[volume.disk]
        if volume.is_held and volume.policy == "Delete":
            self._deleted.append(_Sighting(volume, self._clock.monotonic()))

    def replace_all(self, volumes: Iterable[Volume]) -> None:
        """Record a complete list."""
        missing = set(self._volumes)
        for volume in volumes:
            self.put(volume)
            missing.discard(volume.name)
        for name in missing:
            self.remove(name)

    def decide(self, volume: Volume, cluster: ClusterView) -> Action | None:
        """Return the action for a recorded volume."""
        return decide(
            volume,
            cluster,
            now=self._clock.now(),
            unsaved_seconds=self._clock.monotonic() - self._volumes[volume.name].since,
            is_disk_shared=bool(volume.disk) and self._disks[volume.disk] > 1,
        )

    @property
    def has_work(self) -> bool:
        """True if a volume is held, or if the deletion of one has not been reported yet."""
        return bool(self._deleted) or any(each.is_held or each.state for each in self.list_volumes())

    @contextmanager
    def taking_orphans(self) -> Iterator[list[Volume]]:
        """Provide the held volumes whose object is gone, and forget them unless the block fails."""
        limit = self._clock.monotonic() - _REPLACEMENT_SECONDS
        due = [each.volume for each in self._deleted if each.since <= limit]
        yield [each for each in due if not self.has_disk(each.disk)]
        del self._deleted[: len(due)]
