"""Follow docs/incidents.md from top to bottom on one cluster of real managers and etcd.

Each section has a function that causes the incident, runs the section's commands as the page spells them, and checks
what the page promises. A command that is added to the page fails the test until its section runs it or `NOT_RUN` lists
it. Run with `-s` to read the transcript.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import shutil
import tarfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from agents.errors import RefusedError, TransientError, none_on_error
from agents.exit_codes import ExitCode
from agents.host.local import LocalHost
from etcdmanager.daemon.member.tls.certificates import CLIENTS_CA, issue_etcd_client_keypair, load_ca
from etcdmanager.daemon.status.read import read_report
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.etcd.responses import Alarm
from etcdmanager.stored.control.store import ControlStore
from tests.etcdmanager.maintenance_setup import FAST_MAINTENANCE_ENV, corrupt_value
from tests.etcdmanager.scenarios.helpers import queue_restore, read_value, store_path, take_backup
from tests.operator.runbook import PAGE, Command, Operator, find_printed_command, read_commands, require_all_run
from tests.support.command_lines import PROGRAMS, find_parse_error
from tests.support.etcd_binaries import VERSION, etcd_binaries
from tests.support.etcd_server import raise_alarm
from tests.support.managers import ManagerGroup, manager_group
from tests.support.versioned_buckets import versioned_bucket
from tests.support.waiting import wait_until

CLUSTER = "demo.example.com"
#: The page's example of a backup name.
BACKUP = r"\d{4}-\S+Z-\d{6}"
#: On a busy machine, the doctor warns about a slow disk even if the cluster is healthy.
DOCTOR_RAN = (ExitCode.OK, ExitCode.FINDING)
NOTHING_SEVERE = r"(?s)\A(?!.*!!)"

#: The commands that this test does not run, by reason. Those of the agents are still parsed.
NOT_RUN = {
    "needs systemd; where a section depends on it, the test stops and starts the processes itself": (
        "journalctl -u etcd-manager@main",
        "journalctl -u kops-configuration",
        "journalctl -u kubelet -n 100",
        "systemctl disable data.mount",
        "systemctl kill --signal=KILL etcd-manager@main",
        "systemctl kill etcd-manager@main",
        "systemctl restart etcd-manager@main",
        "systemctl restart protokube",
        "systemctl start containerd kubelet",
        "systemctl start etcd-manager@main",
        "systemctl status etcd-manager@main",
        "systemctl stop etcd-manager@main",
        "timedatectl",
    ),
    "needs a node's root account, disks or directories": (
        "cat /run/node-agents/volumes/main.json",
        "cd /mnt/master-main",
        "cd /srv/kubernetes/kube-apiserver",
        "dmesg",
        "e2fsck DEVICE",
        "echo 'runs without /data' > /etc/node-agents/nodeup-hold",
        "export PATH=$PATH:/opt/kops/bin",
        "fsck -f DEVICE",
        "lsblk -o NAME,SERIAL,LABEL,UUID",
        "rm /etc/node-agents/nodeup-hold; systemctl enable data.mount; reboot",
        "rm /etc/systemd/system/*.service.d/nodeup-volumes.conf; systemctl daemon-reload",
        "sudo -i",
    ),
    "needs a booted node": (
        "nodeup apply",
        "nodeup apply --accept-stored-config",
        "nodeup apply --lift-hold",
        "nodeup certs",
        "nodeup certs renew",
        "nodeup doctor",
        "nodeup status",
        "nodeup support",
        "protokube status",
        "protokube volumes",
    ),
    "needs a Kubernetes API server": (
        "etcd-manager undelete namespace/shop",
        "etcd-manager undo --namespace shop",
        "etcd-manager undo 342-9f3a1c",
        "kubectl get all,pvc --namespace shop",
        "nodeup rollout --skip-rehearsal",
    ),
    "needs kops and its state store; tests/aws/test_deleted_cluster.py runs most of these": (
        "etcd-manager restore-keys",
        "export KOPS_STATE_STORE=s3://bucket KOPS_CLUSTER_NAME=demo.example.com",
        "kops toolbox enroll",
        "kops update cluster --yes",
        "kops update cluster --yes --admin",
        "kops validate cluster --wait 10m",
    ),
    "is only mentioned, without its arguments": (
        "kubectl patch",
        "etcdutl snapshot restore",
        "kubectl scale --replicas 0",
    ),
}
_NOT_RUN = {line for lines in NOT_RUN.values() for line in lines}


def read_commands_to_run() -> dict[str, list[str]]:
    sections = read_commands(PAGE.read_text())
    remaining = {title: [line for line in lines if line not in _NOT_RUN] for title, lines in sections.items()}
    return {title: lines for title, lines in remaining.items() if lines}


def test_every_section_with_commands_to_run_has_a_function() -> None:
    assert list(read_commands_to_run()) == list(SECTIONS)


@pytest.mark.parametrize("reason", NOT_RUN)
def test_commands_that_are_not_run_are_on_the_page_and_parse(reason: str) -> None:
    on_page = {line for lines in read_commands(PAGE.read_text()).values() for line in lines}
    ours = [words for line in NOT_RUN[reason] if (words := shlex.split(line))[0] in PROGRAMS]

    assert set(NOT_RUN[reason]) - on_page == set()
    assert [(words, error) for words in ours if (error := find_parse_error(words[0], words[1:]))] == []


@pytest.mark.etcd
@pytest.mark.timeout(900)
def test_runbook_resolves_every_incident(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("KOPS_STATE_STORE", "KOPS_CLUSTER_NAME"):
        monkeypatch.delenv(name, raising=False)
    store = f"file://{tmp_path}/{CLUSTER}/backups/etcd/main"
    with manager_group(tmp_path / "main", 3, store_url=store, environment=dict(FAST_MAINTENANCE_ENV)) as group:
        group.start_all()
        asyncio.run(group.until_healthy())
        operator = Operator(group=group, cluster=CLUSTER)
        for title, lines in read_commands_to_run().items():
            started = time.monotonic()
            with require_all_run(lines) as commands:
                SECTIONS[title](operator, group, *commands)
            print(f"== {title}: done in {time.monotonic() - started:.1f} s\n")


# --- The sections. Each function takes the section's commands in the page's order.


def before_you_start(operator: Operator, group: ManagerGroup, status: Command, doctor: Command) -> None:
    back_up(group)
    # A new cluster's deltas get their full backup only after a few seconds.
    write(operator, b"before the incidents")
    wait_for_deltas(operator)
    operator.repeat(status, shows="main +ok +3/3")
    operator.repeat(doctor, code=DOCTOR_RAN, shows=NOTHING_SEVERE)


def one_of_three_is_left(
    operator: Operator, group: ManagerGroup, list_sources: Command, restore: Command, recover: Command
) -> None:
    operator.machine = survivor = group.leader()
    write(operator, b"only the members have this")
    for name in others(operator):
        group.kill(name, etcd=True)
    wait_until_reported_absent(group, others(operator))

    advice = operator.repeat(list_sources, shows=f"Next: etcd-manager \\S+ main {survivor}")
    assert recover.text.replace("etcd-a", survivor) in find_printed_command(advice, "Next:").text
    # The alternative is advised only if the store has newer data, so only its plan can be shown here.
    operator.run(restore, {"$": " --plan --discard-newer" + "".join(f" --gone {name}" for name in others(operator))})
    operator.run(recover, {"etcd-a": survivor})

    assert read(operator) == b"only the members have this"


def all_data_is_gone(
    operator: Operator,
    group: ManagerGroup,
    list_backups: Command,
    restore: Command,
    status: Command,
    restore_events: Command,
) -> None:
    store = group.store_url.replace("/etcd/main", "/etcd/events")
    directory = group.directory.with_name("events")
    with manager_group(directory, 1, store_url=store, extra=("--cluster-name=etcd-events",)) as events:
        events.start_all()
        on_events = Operator(group=events, cluster=CLUSTER)
        for one in (operator, on_events):
            write(one, b"in a backup")
            back_up(one.group)
            write(one, b"in a delta")
        for one in (operator, on_events):
            wait_for_deltas(one)
            lose_all_disks(one.group)
        for one in (operator, on_events):
            wait_for_code(one.group, "S1-cluster-was-created")
            # restore-backup reads this report. A new leader replaces it a few seconds after its first status.
            read_report = ControlStore(one.group.store).read_leader_report
            wait(one.group, lambda read=read_report: (report := read()) is not None and not report.has_quorum)

        operator.run(list_backups, shows="restorable to any point")
        operator.run(restore, {"$": " --again"})  # The previous section has just restored the cluster.
        assert read(operator) == b"in a delta"
        operator.repeat(status, shows="main +ok +3/3")
        on_events.run(restore_events)
        assert read(on_events) == b"in a delta"


def cluster_was_deleted(_operator: Operator, group: ManagerGroup, *commands: Command) -> None:
    """Use a second cluster, because only a bucket keeps versions."""
    plan, recover, status, *restores = commands
    with versioned_bucket("s3") as bucket, ExitStack() as stack:
        for key in ("config", "pki/private/kubernetes-ca/keyset.yaml", "pki/private/service-account/keyset.yaml"):
            bucket.put(f"{CLUSTER}/{key}", b"{}")
        operators = []
        for etcd, name in (("main", "etcd"), ("events", "etcd-events")):
            managers = manager_group(
                group.directory.with_name(f"deleted-{etcd}"),
                1,
                store_url=f"{bucket.url}/{CLUSTER}/backups/etcd/{etcd}",
                extra=(f"--cluster-name={name}",),
                environment=dict(bucket.environment),
            )
            operators.append(Operator(group=stack.enter_context(managers), cluster=CLUSTER))
            operators[-1].group.start_all()
        for one in operators:
            write(one, b"before the deletion")
            back_up(one.group)
            one.group.stop_all()
            shutil.rmtree(one.group.managers["etcd-a"].data_dir)
        bucket.delete_tree(f"{CLUSTER}/")

        operators[0].run(plan, {"$": " --plan"}, shows="backups of etcd events")
        operators[0].run(recover, shows="The state is complete")
        for one in operators:
            one.group.start_all()
        for one, restore in zip(operators, restores, strict=True):
            one.repeat(
                status, {"$": f" --backup-store {one.group.store_url}"}, code=DOCTOR_RAN, shows="S1-cluster-was-created"
            )
            one.run(restore)
            assert read(one) == b"before the deletion"


def recover_individual_objects(operator: Operator, group: ManagerGroup, log: Command) -> None:
    back_up(group)
    for namespace in ("shop", "blog"):
        document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "prices", "namespace": namespace}}
        key = f"/registry/configmaps/{namespace}/prices".encode()
        write(operator, json.dumps(document).encode(), key)
        call_etcd(operator, lambda client, key=key: client.delete(key))
    wait_for_deltas(operator)

    assert "blog" not in operator.run(log, shows="prices")


def restore_to_an_earlier_time(
    operator: Operator, group: ManagerGroup, list_backups: Command, plan: Command, status: Command, resume: Command
) -> None:
    write(operator, b"before the mistake")
    moment = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
    wait(group, lambda: datetime.now(UTC) > moment + timedelta(seconds=1))
    write(operator, b"after the mistake")
    wait_for_deltas(operator)

    operator.run(list_backups, shows="restorable to any point")
    shown = operator.repeat(
        plan, {r"\d{4}-\S+Z": f"{moment:%Y-%m-%dT%H:%M:%SZ}"}, code=ExitCode.REFUSED, shows="S3-newer-data"
    )
    # The second rule applies only because an earlier section has just restored the cluster.
    assert set(re.findall(r"^! ([\w-]+)", shown, re.MULTILINE)) <= {"S3-newer-data", "S7-restored-recently"}
    operator.run(Command("etcd-manager pause"))
    operator.run(find_printed_command(shown, "To proceed:"), code=ExitCode.REFUSED, shows="paused")
    operator.run(resume)
    operator.run(find_printed_command(shown, "To proceed:"), shows="Undo: etcd-manager restore-backup")

    assert read(operator) == b"before the mistake"
    operator.repeat(status, shows="main +ok +3/3")


def undo_a_restore(
    operator: Operator,
    _group: ManagerGroup,
    list_backups: Command,
    undo: Command,
    history: Command,
    trash: Command,
    to_backup: Command,
) -> None:
    listing = operator.repeat(list_backups, shows="pre-restore")
    backup = max(re.findall(f"({BACKUP}).*pre-restore", listing))
    operator.run(undo, {BACKUP: backup})
    assert read(operator) == b"after the mistake"

    operator.repeat(history, shows=backup)
    name = operator.run(trash).splitlines()[1].split()[0]
    operator.run(to_backup, {"NAME": name}, shows=BACKUP)


def a_restore_hangs(operator: Operator, group: ManagerGroup, status: Command, resume: Command) -> None:
    operator.machine = group.leader()
    write(operator, b"to be restored")
    backup = back_up(group)
    group.kill(others(operator)[0], etcd=True)
    operator.run(Command("etcd-manager pause"))
    queue_restore(group, backup)

    operator.repeat(status, code=ExitCode.FINDING, shows="paused")
    operator.run(resume)
    operator.repeat(status, code=ExitCode.FINDING, shows="restore-waits-for-peers")
    assert read(operator) == b"to be restored", "the old cluster is serving"


def restore_without_a_machine(operator: Operator, group: ManagerGroup, cancel: Command, restore: Command) -> None:
    missing = others(operator)[0]
    backup = re.findall(BACKUP, operator.run(cancel))[0]
    wait_until_reported_absent(group, [missing])
    # The page says to repeat any overrides.
    operator.run(restore, {BACKUP: backup, "etcd-b": f"{missing} --discard-newer --again"})
    assert read(operator) == b"to be restored"

    group.start(missing)
    asyncio.run(group.until_healthy(within=180))


def replace_a_stuck_restore(operator: Operator, group: ManagerGroup, supersede: Command) -> None:
    operator.machine, backup = group.leader(), back_up(group)
    lost = others(operator)
    stuck = queue_restore(group, backup)
    wait(group, lambda: (claim := group.control.read_claim(stuck)) and claim.document.committing_at)
    # Kill the managers first, so that neither starts an etcd whose PID has not been read.
    for name in lost:
        group.kill(name)
    for name in lost:
        group.kill(name, etcd=True)
    wait_for_code(group, "restored-members-starting")
    wait_until_reported_absent(group, lost)

    # The command would also wait 45 seconds while the leader asks the lost machines for the replaced data.
    operator.run(supersede, {BACKUP: backup, "etcd-b": lost[0], "etcd-c": lost[1], "$": " --no-wait"})
    wait(group, lambda: not group.control.observe().open_commands)

    assert read(operator) == b"to be restored"
    assert group.control.read_failure(stuck).code == "restore-superseded"
    for name in lost:
        shutil.rmtree(group.managers[name].data_dir)
        group.start(name)
    asyncio.run(group.until_healthy(within=180))


def the_store_is_gone(
    operator: Operator,
    group: ManagerGroup,
    doctor: Command,
    fix: Command,
    configure: Command,
    copy_from_secondary: Command,
    copy_from_spool: Command,
) -> None:
    old_backups = sorted(list_names(group))
    secondary = group.directory / "second"
    spool = group.directory / "spool"
    store_path(group).rename(secondary)
    store_path(group).mkdir(exist_ok=True)
    spool.mkdir()
    (secondary / old_backups[0]).rename(spool / old_backups[0])

    write(operator, b"etcd keeps serving")
    operator.repeat(doctor, code=ExitCode.FINDING, shows="EM021")
    operator.run(fix, code=DOCTOR_RAN, shows="fixed: recreated control/etcd-cluster-spec")
    group.store.delete("control/etcd-cluster-spec")
    operator.run(configure, {"COUNT": "3", "VERSION": VERSION})
    assert "EM021" not in operator.run(doctor, code=DOCTOR_RAN)

    operator.run(copy_from_secondary, {"s3://second/main": f"file://{secondary}", "s3://new/main": group.store_url})
    operator.run(copy_from_spool, {"/mnt/master-main/backup-spool": str(spool), "s3://new/main": group.store_url})
    assert list_names(group) >= set(old_backups)


def the_store_is_full(operator: Operator, group: ManagerGroup, prune: Command, prune_more: Command) -> None:
    newest = group.backups.list()[-1].text
    expired, recent = (f"{datetime.now(UTC) - timedelta(days):%Y-%m-%dT%H:%M:%SZ}-000001" for days in (1000, 60))
    for name in (expired, recent):
        shutil.copytree(store_path(group, newest), store_path(group, name))

    operator.run(prune)
    assert list_names(group) & {expired, recent, newest} == {recent, newest}
    operator.run(prune_more)
    assert list_names(group) & {expired, recent, newest} == {newest}


def etcd_is_out_of_space(
    operator: Operator, group: ManagerGroup, history: Command, browse: Command, list_keys: Command
) -> None:
    write(operator, b"small", b"/registry/configmaps/shop/prices")
    with pytest.raises(RefusedError, match="database space exceeded"):
        call_etcd(operator, fill_database)
    assert read(operator) == b"etcd keeps serving"

    operator.repeat(history, shows="(?s)(?=.*compacted)(?=.*defragmented).*disarmed NOSPACE")
    write(operator, b"as it was written")
    back_up(group)
    operator.run(browse, shows="(?s)/registry/secrets/.*/registry/configmaps/")
    assert "/registry/secrets/shop/large" in run_etcdctl(operator, list_keys)


def a_member_is_corrupt(
    operator: Operator,
    group: ManagerGroup,
    status: Command,
    safe_to_stop: Command,
    back_up_corrupt: Command,
    back_up_healthy: Command,
    diff: Command,
    replace_member: Command,
    history: Command,
) -> None:
    # The emptied store may have no lock yet, and the leader is then still the survivor of the last restore.
    operator.machine = group.leader() or operator.machine
    corrupt = find_follower(operator)
    # The spare machine.
    shutil.copytree(group.directory / "pki", group.directory / "pki-etcd-d")
    group.names += ("etcd-d",)
    group.start("etcd-d")
    corrupt_value(group, corrupt, b"as it was written", b"as it was DAMAGED")
    member = next(one for one in asyncio.run(group.members(corrupt)) if one.name == corrupt)
    raise_corrupt_alarm(operator, member.id)

    operator.repeat(status, code=ExitCode.FINDING, shows=f"the keys of {corrupt} differ")
    operator.run(safe_to_stop, {"etcd-b": corrupt})
    first = re.findall(BACKUP, operator.run(back_up_corrupt, {"etcd-b": corrupt}))[0]
    operator.run(back_up_healthy, {"etcd-a": operator.machine})
    operator.run(diff, {"NAME": first}, code=ExitCode.FINDING, shows="~ key")
    operator.repeat(replace_member, {"etcd-b": corrupt})  # It is refused until the leader knows the spare machine.
    operator.repeat(history, shows="disarmed CORRUPT")

    group.kill(corrupt, etcd=True)
    group.names = tuple(name for name in group.names if name != corrupt)
    asyncio.run(group.until_healthy())
    write(operator, b"writes work again")


def reset_a_member(
    operator: Operator,
    group: ManagerGroup,
    replace_member: Command,
    safe_to_stop: Command,
    move_data: Command,
    history: Command,
) -> None:
    name = find_follower(operator)
    # The command is for a member that does not serve. tests/incidents runs it on those.
    operator.repeat(replace_member, {"etcd-b": name}, code=ExitCode.REFUSED, shows="no-peer-to-add")
    operator.repeat(safe_to_stop, {"etcd-b": name})
    group.kill(name, etcd=True)
    operator.run_in_shell(move_data, {}, directory=group.managers[name].data_dir)
    # If the member stayed in etcd's member list, the leader would wait for a minute.
    member = next(one for one in asyncio.run(group.members(operator.machine)) if one.name == name)
    # etcd refuses the removal until the other members have been connected for five seconds.
    remove = partial(call_etcd, operator, lambda client: client.remove(member.id))
    wait_until(lambda: none_on_error(TransientError, lambda: remove() or True), "etcd to remove the member", every=0.5)
    group.start(name)

    asyncio.run(group.until_healthy(within=180))
    operator.repeat(history, shows=f"promoted.*{name}")
    assert read(replace(operator, machine=name)) == b"writes work again"


def certificates_expired(operator: Operator, _group: ManagerGroup, check_leaves: Command, check_cas: Command) -> None:
    operator.run(check_leaves, shows="etcd-manager-server")
    operator.run(check_cas, shows="etcd-manager-ca")


def no_manager_is_the_leader(operator: Operator, group: ManagerGroup, doctor: Command, status: Command) -> None:
    # The managers cannot write the lock if a file is in place of its directory.
    control = store_path(group, "control")
    control.rename(group.directory / "control")
    control.touch()
    etcd = group.managers[operator.machine].etcd_pid()
    for name in group.names:
        group.kill(name)
        group.start(name)

    operator.repeat(doctor, code=ExitCode.FINDING, shows="EM0")
    operator.repeat(status, code=ExitCode.FINDING, shows="lock-fails|store-away")
    assert group.managers[operator.machine].etcd_pid() == etcd
    write(operator, b"etcd keeps serving")


def ask_for_help(operator: Operator, _group: ManagerGroup, support: Command) -> None:
    operator.run(support)

    (path,) = Path.cwd().glob("*.tar.gz")
    with tarfile.open(path) as archive:
        contents = [archive.extractfile(member).read() for member in archive if member.isfile()]
    assert contents
    assert not any(b"PRIVATE KEY" in content for content in contents)


SECTIONS: dict[str, Callable[..., None]] = {
    "Before you start": before_you_start,
    "One of three is left": one_of_three_is_left,
    "All etcd data is gone": all_data_is_gone,
    "The cluster or its state store was deleted": cluster_was_deleted,
    "Recover individual objects": recover_individual_objects,
    "Restore the whole cluster to an earlier time": restore_to_an_earlier_time,
    "Undo a restore": undo_a_restore,
    "A restore hangs": a_restore_hangs,
    "Restore without a machine": restore_without_a_machine,
    "Replace a restore that is stuck": replace_a_stuck_restore,
    "The backup store is gone": the_store_is_gone,
    "The backup store is full": the_store_is_full,
    "etcd is out of space": etcd_is_out_of_space,
    "A member is corrupt": a_member_is_corrupt,
    "Reset a member's data": reset_a_member,
    "Certificates expired": certificates_expired,
    "No manager is the leader": no_manager_is_the_leader,
    "Ask for help": ask_for_help,
}


# --- Causing incidents and checking the cluster


def others(operator: Operator) -> list[str]:
    return [name for name in operator.group.names if name != operator.machine]


def find_follower(operator: Operator) -> str:
    """Return another machine whose etcd is not the raft leader."""
    machines = (replace(operator, machine=name) for name in others(operator))
    return next(one.machine for one in machines if not call_etcd(one, lambda client: client.status()).is_leader)


def call_etcd(operator: Operator, request):
    async def call():
        async with operator.group.client(operator.machine) as client:
            return await request(client)

    return asyncio.run(call())


def write(operator: Operator, value: bytes, key: bytes = b"key") -> None:
    asyncio.run(operator.group.until_written(operator.machine, key, value))


def read(operator: Operator) -> bytes | None:
    return asyncio.run(read_value(operator.group, operator.machine))


def back_up(group: ManagerGroup) -> str:
    return asyncio.run(take_backup(group, f"r{time.monotonic_ns()}"))


def list_names(group: ManagerGroup) -> set[str]:
    return {backup.text for backup in group.backups.list()}


def wait(group: ManagerGroup, condition: Callable[[], object]) -> None:
    asyncio.run(group.until(lambda: bool(condition()), within=120))


def wait_for_code(group: ManagerGroup, code: str) -> None:
    wait(group, lambda: group.find_wait_reason(code))


def wait_until_reported_absent(group: ManagerGroup, names: list[str]) -> None:
    wait(group, lambda: not any(row.answers for row in read_report(group.store, "main").members if row.name in names))


def wait_for_deltas(operator: Operator) -> None:
    """Wait until the backup store has etcd's current revision."""
    revision = call_etcd(operator, lambda client: client.status()).revision
    operator.repeat(Command("etcd-manager list-backups"), shows=rf"any point.*\b{revision}\b")


def lose_all_disks(group: ManagerGroup) -> None:
    # A killed leader would keep the lock for 80 seconds.
    for manager in group.managers.values():
        manager.process.terminate()
    wait(group, lambda: all(manager.process.poll() is not None for manager in group.managers.values()))
    group.stop_all()
    for manager in group.managers.values():
        manager.data_dir.rename(group.directory / f"lost-{manager.name}")
    group.start_all()


async def fill_database(client: EtcdClient) -> None:
    """Overwrite one key until etcd rejects the write. A compaction frees all but the last value."""
    for _ in range(500):
        await client.put(b"/registry/secrets/shop/large", os.urandom(1 << 20))


def raise_corrupt_alarm(operator: Operator, member_id: int) -> None:
    call_etcd(operator, lambda client: raise_alarm(client, Alarm.CORRUPT, member_id=member_id))


def run_etcdctl(operator: Operator, command: Command) -> str:
    """Run an etcdctl command with the page's connection options, in a directory with kube-apiserver's files."""
    group = operator.group
    authority = load_ca(LocalHost(), str(group.directory / "pki"), CLIENTS_CA)
    pair = issue_etcd_client_keypair(authority, "kube-apiserver", now=datetime.now(UTC), lifetime=timedelta(days=1))
    files = {
        "etcd-ca.crt": authority.bundle,
        "etcd-client.crt": pair.certificate_pem,
        "etcd-client.key": pair.key.reveal(),
    }
    for name, content in files.items():
        (group.directory / name).write_bytes(content)
    with_options = read_commands_to_run()["etcd is out of space"][-1].partition(" get ")[0]
    command.text = re.sub("^etcdctl", with_options, command.text)
    examples = {
        r"/opt/etcd-v[\d.]+": str(etcd_binaries()),
        "127.0.0.1:4001": f"{group.address(operator.machine)}:{group.client_port}",
    }
    return operator.run_in_shell(command, examples, directory=group.directory)
