"""Read clusters from a state store, run all checks on them, and assemble the reports."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from agents.errors import AgentError, NotFoundError, SpecError, VerificationError, capture_error
from agents.exit_codes import ExitCode
from agents.kube.api import Document, KubeApi
from agents.kube.grace_period import CLASSES_PATH
from agents.kube.options import list_unattended_logins
from agents.stores.bucket_features import BucketFeatures, read_bucket_features
from agents.stores.concurrent import RequestBatch, map_requests
from agents.stores.protocol import Store
from agents.stores.url import open_store
from agents.values.backup_layout import KOPS_STORES
from agents.values.counts import count_of
from nodeup.cluster.etcd_manager_cli import run_for_operator
from nodeup.cluster.grouping import group_by
from nodeup.cluster.kops_base_url import STALE_URL_FIX, check_base_url
from nodeup.cluster.spec_part import build_file_assets, build_user_data_item
from nodeup.preflight.checks import backups as backup_checks
from nodeup.preflight.checks import cluster as cluster_checks
from nodeup.preflight.checks.backups import BackupStore
from nodeup.preflight.checks.groups import GroupChecker, GroupResult, list_groups
from nodeup.preflight.checks.images import recognize_image
from nodeup.preflight.checks.install import Way, check_control_plane, check_nodes, list_etcd_differences
from nodeup.preflight.checks.storage import check_storage_classes
from nodeup.preflight.reader import TIMEOUT, ClusterReader
from nodeup.preflight.release import OfferedRelease
from nodeup.preflight.report import ClusterReport, EtcdReport, Finding, Severity, Verdict, build_unknown, merge_findings
from nodeup.preflight.stored_cluster import StoredCluster
from nodeup.removal.observe import require_named_cluster
from nodeup.rollout.coordinator.caches import list_nodes
from nodeup.rollout.model.nodes import ClusterNode
from nodeup.spec.boot import CloudProvider, Role
from nodeup.spec.section import Section

#: The checks mostly wait for the store, so this many groups, and this many clusters, are checked at the same time.
_PARALLEL_GROUPS = 12
_PARALLEL_CLUSTERS = 4
_CLUSTER_FILES = ("config", "cluster-completed.spec", "kops-version.txt")

_TIMEOUT = timedelta(seconds=10)


@dataclass(frozen=True, slots=True, kw_only=True)
class Preflight:
    """The checks for the clusters of one state store."""

    state: str
    environment: Mapping[str, str]
    now: datetime
    #: The image name to assume for groups whose own does not reveal the operating system.
    assumed_image: str = ""
    #: None if no backup is to be restored.
    restore_test: RestoreTest | None = None
    #: The release for which the reports contain the part of the spec.
    release: OfferedRelease | None = None
    #: Lists the Nodes, given the state store and a cluster. It is called only if a group's spec installs the agents.
    list_nodes: Callable[[str, str], Sequence[ClusterNode]] | None = None
    #: Lists the StorageClasses in the same way. If it fails, the report says nothing about them.
    list_storage_classes: Callable[[str, str], Sequence[Document]] | None = None

    def __post_init__(self) -> None:
        if self.assumed_image and recognize_image(self.assumed_image) is None:
            raise SpecError(
                f"unknown operating system {self.assumed_image!r}",
                code="usage",
                hint="use a name such as ubuntu-24.04, debian-12, al2023, rhel-9, rocky-9, flatcar or cos",
            )

    def check_cluster(self, name: str) -> ClusterReport:
        """Check one cluster. Raise an error only if the cluster's own spec cannot be read."""
        return _drop_parts_if_blocked(self._test_restores(self._check(self._open_state(), name)))

    def check_all(self) -> tuple[ClusterReport, ...]:
        """Check every cluster. One that cannot be read gets the verdict "unknown".

        Raises:
            NotFoundError: If the state store has no clusters.
        """
        state = self._open_state()
        paths = (entry.key.partition("/") for entry in ClusterReader(state, self.environment).list(state.url))
        names = sorted({name for name, _, key in paths if key in _CLUSTER_FILES[:2]})
        if not names:
            raise NotFoundError(f"{state.url} has no clusters", hint="check --state or KOPS_STATE_STORE")

        def check(name: str) -> ClusterReport:
            try:
                return self._check(state, name)
            except AgentError as error:
                return ClusterReport(name=name, findings=(build_unknown("unreadable", "the cluster", error),))

        reports = tuple(map_requests(check, names, limit=_PARALLEL_CLUSTERS))
        # Each test restore needs disk space and memory for a whole database, so they run one at a time.
        return tuple(_drop_parts_if_blocked(self._test_restores(report)) for report in reports)

    def _open_state(self) -> Store:
        return open_store(self.state, environment=self.environment, patience=TIMEOUT)

    def _check(self, state: Store, name: str) -> ClusterReport:
        reader = ClusterReader(state.child(name), self.environment)
        with RequestBatch(limit=_PARALLEL_GROUPS) as batch:
            cluster = _read_cluster(reader, name)
            etcd_clusters = cluster.completed.section("spec").sections("etcdClusters")
            get_storage = batch.start(lambda: self._check_storage_classes(name))
            stores = map_requests(lambda etcd: _list_backups(reader, cluster, etcd), etcd_clusters)
            get_report = batch.start(lambda: self._check_stores(stores))
            groups, findings = self._check_groups(reader, cluster, batch)
            report = get_report()
        specs = [result.spec for result in groups if result.spec is not None]
        expiries = cluster_checks.read_ca_expiries(specs)
        pinned = cluster_checks.find_pinned_images(cluster, specs)
        loaded = [result.configuration for result in groups if result.spec is not None]
        findings += (
            *(
                Finding(severity=Severity.WARNING, check="kops-base-url", message=message, fix=STALE_URL_FIX)
                for message in check_base_url(loaded, cluster.kops_version, self.environment)
            ),
            *cluster_checks.check_cluster(cluster, [result.configuration for result in groups if result.configuration]),
            *(finding for result in groups for finding in result.findings),
            *_check_karpenter(reader, cluster, groups),
            *cluster_checks.check_cas(expiries, self.now),
            *self._check_installation(cluster, groups, pinned),
            *report.findings,
            *get_storage(),
        )
        report = replace(
            report,
            name=name,
            findings=merge_findings(findings),
            cloud=cluster.cloud_name,
            kops_version=cluster.kops_version,
            kubernetes_version=cluster.spec.text("kubernetesVersion"),
            dns=cluster.dns,
            pinned_images=len(pinned),
            ca_expiry=min(filter(None, expiries.values()), default=None),
            groups=tuple(result.report for result in groups),
            etcd_differences=list_etcd_differences(cluster),
        )
        return self._add_parts(report, cluster)

    def _check_installation(
        self, cluster: StoredCluster, results: Sequence[GroupResult], pinned: frozenset[str]
    ) -> Iterator[Finding]:
        """Yield the findings about the ways in which the groups get the agents, and about the agents that run."""
        groups = [result.group for result in results if not result.is_skipped]
        has_switched = any(result.report.release for result in results)
        if any(result.report.install == Way.BASE_URL.value for result in results):
            yield from cluster_checks.check_base_url_effects(cluster, pinned)
        if self.release:
            yield from self.release.findings
        nodes: Sequence[ClusterNode] | AgentError = ()
        if has_switched and (list_nodes := self.list_nodes):
            nodes = capture_error(lambda: list_nodes(self.state, cluster.name))
            yield from check_nodes(groups, nodes, self.now)
        if has_switched or self.release:
            yield from check_control_plane(groups, () if isinstance(nodes, AgentError) else nodes)

    def _check_storage_classes(self, cluster: str) -> list[Finding]:
        try:
            classes = self.list_storage_classes(self.state, cluster) if self.list_storage_classes else ()
        except AgentError:
            return []
        return list(check_storage_classes(classes))

    def _add_parts(self, report: ClusterReport, cluster: StoredCluster) -> ClusterReport:
        if self.release is None:
            return report
        release = self.release.for_encrypted_backups() if cluster.encrypts_backups else self.release
        ways = {group.install for group in report.groups}
        return replace(
            report,
            part=build_user_data_item(release.user_data_script) if Way.USER_DATA.value in ways else None,
            file_assets=build_file_assets(release.script) if Way.FILE_ASSETS.value in ways else (),
        )

    def _check_groups(
        self, reader: ClusterReader, cluster: StoredCluster, batch: RequestBatch
    ) -> tuple[Sequence[GroupResult], list[Finding]]:
        """Return the result of each instance group, and the findings about the list of groups."""
        try:
            objects, configurations = batch.map(
                reader.list, (f"{reader.url}/instancegroup", f"{cluster.base}/igconfig")
            )
        except AgentError as error:
            return (), [build_unknown("unreadable", "the instance groups", error)]
        roles = list_groups(objects, configurations)
        checker = GroupChecker(
            reader=reader,
            cluster=cluster,
            existing=frozenset(entry.key for entry in objects),
            assumed_image=self.assumed_image,
            offered=self.release,
        )
        results = tuple(batch.map(lambda name: checker.check(name, roles[name]), roles))
        if any(result.group.role is Role.CONTROL_PLANE and not result.is_skipped for result in results):
            return results, list(cluster_checks.check_etcd_members(cluster.spec, checker.existing or roles))
        missing = NotFoundError("the state store has no such group", hint="check `kops get instancegroups`")
        return results, [build_unknown("not-planned", "the control plane", missing)]

    def _check_stores(self, listed: Iterable[BackupStore]) -> ClusterReport:
        """Return the part of a report that describes the backups and their buckets."""
        stores = tuple(listed)
        by_bucket = group_by((store for store in stores if store.url), lambda store: store.bucket)
        buckets = [(self._read_features(members[0].url), members) for members in by_bucket.values()]
        etcd = tuple(map(backup_checks.describe_backups, stores))
        return ClusterReport(
            name="",
            findings=(
                *backup_checks.check_backups(stores, self.now),
                *(finding for bucket in buckets for finding in backup_checks.check_bucket(*bucket)),
            ),
            etcd=etcd,
            buckets=tuple(backup_checks.describe_bucket(*bucket) for bucket in buckets),
            monthly_cost=backup_checks.estimate_cost(etcd) if buckets else None,
        )

    def _read_features(self, url: str) -> BucketFeatures:
        try:
            return read_bucket_features(url, environment=self.environment, patience=TIMEOUT)
        except AgentError as error:
            return BucketFeatures(is_versioned=error, lifecycle=error, has_conditional_writes=None)

    def _test_restores(self, report: ClusterReport) -> ClusterReport:
        if self.restore_test is None:
            return report
        findings = list(report.findings)
        tested = []
        for etcd in report.etcd:
            try:
                tested.append(replace(etcd, restore_test=_restore(self.restore_test, etcd, self.environment)))
            except AgentError as error:
                tested.append(etcd)
                findings.append(_explain_failed_restore(etcd, error))
        return replace(report, etcd=tuple(tested), findings=merge_findings(findings))


def list_cluster_nodes(state: str, cluster: str) -> tuple[ClusterNode, ...]:
    """Return the Nodes of a cluster in the state store `state`."""
    return _read(state, cluster, list_nodes)


def list_storage_classes(state: str, cluster: str) -> tuple[Document, ...]:
    """Return the StorageClasses of a cluster in the state store `state`."""
    return _read(state, cluster, lambda api: api.iter_objects(CLASSES_PATH))


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreTest:
    """The options that are passed on to `etcd-manager drill`."""

    download: bool = False
    binaries: tuple[str, ...] = ()
    key_file: str = ""

    def run(self, etcd: str, backup_store: str, environment: Mapping[str, str]) -> str:
        """Restore the newest backup into a temporary etcd, and return a description of the result.

        Raises:
            VerificationError: If the backup is corrupt.
            AgentError: If the test could not be run.
        """
        options = [
            *(["--download"] if self.download else []),
            *(f"--binaries={directory}" for directory in self.binaries),
            *([f"--key-file={self.key_file}"] if self.key_file else []),
        ]
        command = ["drill", etcd, "latest", f"--backup-store={backup_store}", "--no-record", *options]
        (output,) = run_for_operator([command], environment=environment)
        result = output.result
        error = output.error
        if output.exit_code == ExitCode.OK and result.get("ok"):
            keys = count_of(result.get("keys", 0), "key")
            return f"restored {keys} from {result.get('backup')} with etcd {result.get('etcdVersion')}"
        kind = VerificationError if output.exit_code == ExitCode.VERIFICATION else AgentError
        raise kind(error.message, code=error.code or None, hint=error.hint)


def _drop_parts_if_blocked(report: ClusterReport) -> ClusterReport:
    return replace(report, part=None, file_assets=()) if report.verdict is Verdict.BLOCKED else report


def _read_cluster(reader: ClusterReader, name: str) -> StoredCluster:
    """Read a cluster's own documents. kops keeps all but the first of them in configBase, which may be elsewhere."""
    edited, completed = (reader.read_object(f"{reader.url}/{key}") for key in _CLUSTER_FILES[:2])
    if not edited and not completed:
        raise NotFoundError(
            f"cluster {name} was not found: {reader.url}/config does not exist",
            hint="check the name and the state store, or use --all",
        )
    base = (completed or edited).section("spec").text("configBase").rstrip("/") or reader.url
    if completed:
        reader.redirect(base)
    return StoredCluster(
        name=name,
        base=base,
        edited=edited,
        completed=completed or reader.read_object(f"{base}/cluster-completed.spec"),
        kops_version=reader.read_optional(f"{base}/kops-version.txt").decode("utf-8-sig", errors="replace").strip(),
    )


def _list_backups(reader: ClusterReader, cluster: StoredCluster, etcd: Section) -> BackupStore:
    name = etcd.text("name")
    url = reader.resolve(etcd.section("backups").text("backupStore") or f"{cluster.base}/{KOPS_STORES}/{name}")
    store = BackupStore(etcd=name, version=etcd.text("version"), url=url, entries=())
    # See `nodeup.planners.etcd.address`.
    if cluster.cloud is CloudProvider.METAL and len(etcd.sections("etcdMembers")) < 2:
        error = NotFoundError("they are on the control-plane node's disk", hint="look in /mnt/disks/backups there")
        return replace(store, url="", entries=error)
    return replace(store, entries=capture_error(lambda: reader.list(url)))


def _check_karpenter(reader: ClusterReader, cluster: StoredCluster, results: Iterable[GroupResult]) -> list[Finding]:
    groups = [result.group.name for result in results if result.group.spec.text("manager") == "Karpenter"]
    if not groups and not cluster.spec.section("karpenter").boolean("enabled"):
        return []
    try:
        addon = reader.read_optional(f"{cluster.base}/addons/karpenter.sh/k8s-1.19.yaml")
    except AgentError as error:
        return [build_unknown("karpenter", "whether Karpenter would replace its nodes", error)]
    return [cluster_checks.describe_karpenter(groups, addon)]


def _restore(test: RestoreTest, etcd: EtcdReport, environment: Mapping[str, str]) -> str:
    if not etcd.backups:
        raise NotFoundError("no backup was found", hint="run the command again when there is a backup")
    return test.run(etcd.name, etcd.backup_store, environment)


def _explain_failed_restore(etcd: EtcdReport, error: AgentError) -> Finding:
    if not isinstance(error, VerificationError):
        return build_unknown("restore-test", "that a backup restores", error)
    return Finding(
        severity=Severity.BLOCKER,
        check="restore-test",
        message=f"the newest backup of etcd {etcd.name} cannot be restored: {error}",
        fix="wait for the next backup and test again; do not migrate without a backup that restores",
    )


def _read[T](state: str, cluster: str, read: Callable[[KubeApi], Iterable[T]]) -> tuple[T, ...]:
    """Raise the first error if no kubeconfig works."""
    errors = []
    for login in list_unattended_logins(cluster):
        try:
            with KubeApi(login.load(), timeout=_TIMEOUT, source=login) as api:
                context = login.cluster_name
                require_named_cluster(api, cluster, context_cluster=context, state=state, environment=os.environ)
                return tuple(read(api))
        except AgentError as error:
            errors.append(error)
    raise errors[0]
