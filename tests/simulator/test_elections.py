"""Test the election in the simulator: random faults, failover time, request counts and each safety rule."""

from __future__ import annotations

import importlib
import inspect
import logging
import multiprocessing
import sys
from types import FunctionType, ModuleType

import pytest

from tests.simulator.cluster import make_empty_cluster
from tests.simulator.election_scenarios import (
    continue_script,
    generate_script,
    list_leaders,
    run_election_scenario,
    run_script,
)
from tests.support.examples import examples

pytestmark = pytest.mark.extended

STORES = ("", "unconditional", "immutable")


@pytest.fixture(autouse=True)
def _disable_logging(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.ERROR)


@pytest.mark.generated
def test_random_election_scenarios_violate_no_invariant() -> None:
    seeds = range(examples(100))
    broken = {seed: (law, generate_script(seed)) for seed in seeds if (law := run_election_scenario(seed))}
    assert broken == {}


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("fault", ["die @", "die @; die c", "store-cut @; apart @"])
def test_failover_takes_under_8_seconds_at_any_time(store: str, fault: str) -> None:
    machines = "abcde" if store and "die c" in fault else "abc"
    for at in (9.0, 10.1, 11.9, 14.0, 19.0, 21.3, 22.01):
        world = run_script(f"{at}; {fault}; 7.9", machines=machines, store=store)
        assert [name for name, _ in list_leaders(world)] in (["etcd-b"], ["etcd-c"]), at
        assert not world.broken


@pytest.mark.parametrize("store", STORES)
def test_orderly_stop_hands_over_within_a_second(store: str) -> None:
    assert [epoch for _, epoch in list_leaders(run_script("30; stop a; 1", store=store))] == [2]


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("fault", ["die c", "kill c", "apart c", "cut a", "deaf c", "nap c", "store-cut c"])
def test_leader_keeps_its_epoch_if_one_follower_fails(store: str, fault: str) -> None:
    assert list_leaders(run_script(f"30; {fault}; 70; links; boot c; 20", store=store)) == [("etcd-a", 1)]


@pytest.mark.parametrize("store", STORES)
def test_leader_without_store_makes_way_after_its_next_renewal(store: str) -> None:
    assert [name for name, _ in list_leaders(run_script("30; store-cut a; 75", store=store))] in (
        ["etcd-b"],
        ["etcd-c"],
    )


@pytest.mark.parametrize("store", STORES)
def test_leader_whose_work_stalls_without_store_is_replaced_within_10_seconds(store: str) -> None:
    for at in (30.0, 30.7, 31.4):
        world = run_script(f"{at}; store-cut a", store=store)
        with world.elections.processes["etcd-a"].leadership.watch_store():
            continue_script(world, "10")
        assert [name for name, _ in list_leaders(world)] in (["etcd-b"], ["etcd-c"]), at
        assert not world.broken


@pytest.mark.parametrize("store", ["", "unconditional"])
def test_leader_whose_work_stalls_keeps_its_epoch_if_the_store_responds(store: str) -> None:
    world = run_script("30", store=store)
    with world.elections.processes["etcd-a"].leadership.watch_store():
        continue_script(world, "100")
    assert list_leaders(world) == [("etcd-a", 1)]


@pytest.mark.parametrize("store", ["", "unconditional"])
def test_leader_that_can_only_read_the_store_is_replaced(store: str) -> None:
    world = run_script("30; unwritable a; suspect a; 10", store=store)
    assert [name for name, _ in list_leaders(world)] in (["etcd-b"], ["etcd-c"])


def test_majority_nearly_always_has_a_leader_if_no_manager_can_write() -> None:
    world = run_script("30; unwritable a; unwritable b; unwritable c; suspect a; 60", store="unconditional")
    leaders = []
    for _ in range(300):
        continue_script(world, "3")
        leaders.append(len(list_leaders(world)))
    assert leaders.count(1) >= 0.9 * len(leaders)


def test_leader_that_cannot_write_makes_way_when_the_others_can_write_again() -> None:
    world = run_script("30; unwritable a; unwritable b; unwritable c; suspect a; 60", store="unconditional")
    ((leader, _),) = list_leaders(world)
    continue_script(world, f"store-well; unwritable {leader.removeprefix('etcd-')}; 200")
    ((successor, _),) = list_leaders(world)
    assert successor != leader


@pytest.mark.parametrize("request_seconds", [1.0, 1.6, 1.95])
def test_lone_survivor_keeps_its_lease_on_a_slow_store(request_seconds: float) -> None:
    world = make_empty_cluster("abc", seed=0)
    world.elections.min_store_latency = request_seconds / 2
    continue_script(world, "die b; die c; 15")
    for _ in range(100):
        assert list_leaders(world) == [("etcd-a", 1)]
        continue_script(world, "0.3")


@pytest.mark.parametrize("store", ["", "unconditional"])
def test_second_group_leads_only_after_the_first_is_gone(store: str) -> None:
    world = run_script("30; stranger c; 300", store=store)
    assert list_leaders(world) == [("etcd-a", 1)]
    continue_script(world, "die a; die b; 105")
    assert list_leaders(world) == [("etcd-c", 2)]
    assert not world.broken


@pytest.mark.parametrize(("machines", "store"), [("a", ""), ("abc", ""), ("abc", "unconditional")])
def test_idle_election_writes_every_75_seconds_and_only_a_majority_reads(machines: str, store: str) -> None:
    world = run_script("30", machines=machines, store=store)
    bucket = world.elections.bucket
    writes = bucket.writes
    reads = bucket.reads
    continue_script(world, "750.1")
    assert (bucket.writes - writes, bucket.reads - reads) == (10, 10 if store else 0)


def test_new_machines_wait_for_long_lifetime() -> None:
    world = run_script("30; fire; 79")
    assert list_leaders(world) == []
    continue_script(world, "2")
    assert len(list_leaders(world)) == 1


def test_all_managers_switch_to_majority_if_one_finds_the_store_unfit() -> None:
    world = run_script("30; misjudge c; 30")
    assert len(list_leaders(world)) == 1
    records = [process.leadership.last_seen_record for process in world.elections.processes.values()]
    assert all(record is not None and record.by_majority for record in records)


def test_managers_switch_to_majority_if_retention_policy_is_added() -> None:
    world = run_script("30")
    world.elections.bucket.kind = "immutable"
    continue_script(world, "180")
    assert [epoch for _, epoch in list_leaders(world)] == [2]


#: Each safety rule: its module, its source text, the text without the rule, the kind of store, and a script.
RULES = {
    "the holder needs a lease from every witness": (
        *("tenure", "min(expiry, leases.get(token, 0.0))", "expiry"),
        *("", "22; store-cut a; apart a; 15"),
    ),
    "the holder stops when the record expires": (
        *("tenure", "confirmed.record.lifetime.total_seconds()", "3600"),
        *("", "1; mute b; mute c; 12; store-cut a; 15"),
    ),
    "an unconfirmed write limits the lifetime": (
        *("tenure", "min(expiry, write.started + lifetime.total_seconds())", "expiry"),
        *("", "die b; die c; stranger a; 22; stuck-replies a; suspect a; 14; store-cut a; boot b; boot c; 65"),
    ),
    "the witnesses of an unconfirmed write count": (
        *("tenure", "in (confirmed, *tenure.unconfirmed):", "in (confirmed,):"),
        *("", "0.5; unanswered a; 1; apart a; 10"),
    ),
    "a witness waits for its lease to expire": (
        *("lock", " and self._elapsed() > self._granted_until", ""),
        *("", "latency; 30"),
    ),
    "a retired token is never used again": (
        *("lock", "                self._token = _generate_token()\n", ""),
        *("", "10; apart b; apart c; 10; latency; links; 15"),
    ),
    "the holder counts a lease from before its request": (
        *("lock", "sent_at + request.duration", "self._elapsed() + request.duration"),
        *("", "22; peer-latency; 5; store-cut a; apart a; 15"),
    ),
    "the holder counts the lifetime from before its write": (
        *("lock", "confirmed, unconfirmed=later", "replace(confirmed, started=self._elapsed()), unconfirmed=later"),
        *("", "1; mute b; mute c; 10; slow-replies a; 4.5; store-cut a; 15"),
    ),
    "other managers wait for the lifetime in the record": (
        *("lock_record", "max(record.lifetime, TTL)", "TTL"),
        *("", "die c; 22; cut a; boot c; 20"),
    ),
    "a candidate checks for the marker after its write": (
        *("lock", "stored is not None and self.lease is None", "False"),
        *("", "1; apart a; store-cut a; misjudge b; misjudge c; 1; unwritable b; unwritable c; 60; store-well; 9"),
    ),
    "a majority waits for the lock to expire": (
        *("majority", "return self.read_at < self.compute_rival_expiry()", "return False"),
        *("", "1; mute a; 12; misjudge b; misjudge c; 15"),
    ),
    "a majority allows for stale reads of the lock": (
        *("majority", "reluctance=_STALE_READ_MARGIN", "reluctance=timedelta()"),
        *("", "12; apart a; store-stale; misjudge b; misjudge c; 100"),
    ),
    "a new holder checks for the marker again": (
        *(
            "lock",
            "former=former)\n            self._should_recheck = True",
            "former=former)\n            self._should_recheck = False",
        ),
        *("", "1; apart a; store-stale; misjudge b; misjudge c; 20"),
    ),
    "a majority waits for the record of another group": (
        *("majority", " or not self._setup.is_known(record.holder)", ""),
        *("unconditional", "15; stranger c; 15"),
    ),
    "a vote is exclusive": (
        *("majority", "is_same_process or now >= vote.until", "True"),
        *("unconditional", "15; cut a; 15"),
    ),
    "a restarted manager assumes that it has voted": (
        *("majority", "setup.elapsed() + PEER_LEASE.total_seconds()", "0.0"),
        *("unconditional", "15; cut a; 15; apart a; kill b; 10"),
    ),
    "the leader needs current leases from a majority": (
        *("majority", "expiries[quorum - 1]", "expiries[0]"),
        *("unconditional", "15; apart a; 15"),
    ),
    "the leader counts a vote from before its request": (
        *("majority", "until=sent_at + request.duration", "until=self._elapsed() + request.duration"),
        *("unconditional", "15; peer-latency; 5; apart a; 3; store-well; 15"),
    ),
}
_SEEDS = range(6)


def has_two_leaders(store: str, script: str) -> bool:
    return any("two leaders" in "".join(run_script(script, store=store, seed=seed).broken) for seed in _SEEDS)


def _list_functions(module: ModuleType) -> dict[str, FunctionType]:
    own = [value for value in vars(module).values() if getattr(value, "__module__", "") == module.__name__]
    members = [*own, *(member for value in own if inspect.isclass(value) for member in vars(value).values())]
    return {member.__qualname__: member for member in members if isinstance(member, FunctionType)}


def _run_without_rule(name: str, rule: str, without: str, store: str, script: str) -> None:
    """Replace a module's functions with those of its mutated source, and run the script. Call it in a child process."""
    module = importlib.import_module(f"etcdmanager.daemon.election.{name}")
    source = inspect.getsource(module)
    mutant = ModuleType(module.__name__)
    assert source.count(rule) == 1
    exec(source.replace(rule, without), vars(mutant))  # noqa: S102 - the project's own source
    mutated = _list_functions(mutant)
    for qualified_name, function in _list_functions(module).items():
        if function.__code__.co_filename == module.__file__:
            function.__code__ = mutated[qualified_name].__code__
    sys.exit(42 if has_two_leaders(store, script) else 0)


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # The other thread belongs to xdist.
@pytest.mark.parametrize("rule", RULES)
def test_simulator_finds_two_leaders_only_if_safety_rule_is_removed(rule: str) -> None:
    assert not has_two_leaders(*RULES[rule][3:])
    child = multiprocessing.get_context("fork").Process(target=_run_without_rule, args=RULES[rule])
    child.start()
    child.join()
    assert child.exitcode == 42
