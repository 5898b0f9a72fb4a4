"""Canaries in the replicated state: their instances, their evidence, and what ends them."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from registry.errors import RegistryError
from registry.features.appconfig.canaries.commands import (
    OVERTAKEN,
    AbortCanary,
    AdvanceCanary,
    PromoteCanary,
)
from registry.features.appconfig.canaries.judging import Canary, Terms
from registry.features.appconfig.canaries.starting import CanaryRequest
from registry.features.appconfig.canaries.storage import CANARIES, CHANGES, RUNNING, get_canary
from registry.features.appconfig.layers.state import ReadLayers
from registry.features.appconfig.releases import storage
from registry.features.appconfig.releases.applying import ApplyRelease
from registry.features.appconfig.releases.plans import DiffReleases
from registry.features.appconfig.releases.running import ReportRunning
from registry.features.appconfig.releases.trees import Leaf, pack
from registry.features.timeline.queries import ReadTimeline
from registry.state.base import Command, Refused
from registry.state.catalog.commands import Deregister, Register
from registry.state.kv import KvDelete, KvDeleteTree, KvSet, SecretValue
from registry.state.level import CONFIG_LEVEL, state_level
from registry.state.machine import encode_command
from registry.storage.store import Reader
from registry.values.catalog import Check, Service
from support.agents.servers import cluster_of
from support.agents.state import Replica, newest_replica
from support.timing.waiting import until

NODES = ("n1", "n2", "n3", "n4")
NO_GRACE = Terms(grace_ms=0)


def release(value: str, *apps: str, **canary: Any) -> ApplyRelease:
    trees = pack({app: [Leaf(f"default/{app}", value)] for app in apps or ("web",)})
    request = CanaryRequest(**{"terms": NO_GRACE} | canary) if canary else None
    return ApplyRelease(trees=trees, canary=request)


def instance(node: str, name: str = "web") -> Register:
    """Its id is the name of its service, on each node."""
    checks = (Check(check_id=name, status="passing", service_id=name),)
    return Register(
        node=node, address="10.0.0.1", service=Service(id=name, name=name), checks=checks
    )


def check(node: str, status: str, check_id: str = "web", service_id: str = "web") -> Register:
    checks = (Check(check_id=check_id, status=status, service_id=service_id),)
    return Register(node=node, skip_node_update=True, checks=checks)


def report(node: str, number: int, error: str = "", app: str = "web") -> ReportRunning:
    return ReportRunning(app=app, node=node, service_id=app, release=number, error=error)


def fleet() -> list[Command]:
    """Release 1 of `web` and `db`, which each node runs."""
    commands: list[Command] = [release("old", "web", "db")]
    for node in NODES:
        for app in ("web", "db"):
            commands += [instance(node, app), report(node, 1, app=app)]
        commands.append(check(node, "passing", "serfHealth", ""))
    return commands


def replica_after(*commands: Command) -> Replica:
    replica = newest_replica()
    for command in (*fleet(), *commands):
        assert not isinstance(result := replica.apply(command), Refused), result
    return replica


def stored(replica: Replica, number: int = 2) -> Canary:
    canary = get_canary(replica.machine.reader, number)
    assert canary is not None
    return canary


def state_of(reader: Reader, number: int = 2) -> tuple[str, str]:
    found = storage.get_release(reader, number)
    return (found.state, found.reason) if found else ("", "")


def served(replica: Replica, node: str, app: str = "web") -> tuple[int, list[bytes]]:
    layers = replica.ask(ReadLayers(app=app.encode(), instance=app.encode(), node=node))
    return layers.release, [each.value for each in layers.keys]


ON_N1 = release("new", instances=("n1/web",))


@pytest.mark.parametrize(
    ("given", "count"),
    [({"percent": 1}, 1), ({"percent": 51}, 2), ({"percent": 100}, 2), ({"count": 9}, 2)],
)
def test_it_takes_instances_that_pass_and_report(given: dict[str, int], count: int) -> None:
    silent = Deregister(node="n2", service_id="web"), instance("n2")
    replica = replica_after(check("n1", "warning"), *silent, release("new", **given))
    chosen = {each.node for each in stored(replica).chosen}
    assert (len(chosen), chosen <= {"n3", "n4"}) == (count, True)
    assert stored(replica).others["web"].count == 3 - count
    for node in NODES:
        assert served(replica, node) == ((2, [b"new"]) if node in chosen else (1, [b"old"]))


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (release("new", "api", count=1), "no instance of api"),
        (release("new", "web", "api", count=1), "no instance of api"),
        (release("new", count=1, services=("db",)), "no instance of web"),
        (release("new", "web", "db", instances=("n1/web",)), "the release changes db"),
        (release("new", instances=("n1/db",)), "is no instance of a changed application"),
        (release("new", instances=("web",)), "NODE/ID"),
        (release("new", instances=("n4/web",)), "are not passing"),
    ],
)
def test_a_canary_without_evidence_is_refused(command: ApplyRelease, text: str) -> None:
    replica = replica_after(check("n4", "critical"))
    assert text in replica.apply(command).reason
    assert storage.last_number(replica.machine.reader) == 1


def test_a_service_with_another_name() -> None:
    reports = ReportRunning(app="web", node="n2", service_id="front", release=1)
    replica = replica_after(instance("n2", "front"), reports)
    replica.apply(release("new", percent=100, services=("Front",)))
    assert [each.key for each in stored(replica).chosen] == [("n2", "front", "front")]


def test_a_canary_of_shared_takes_instances_of_each_application() -> None:
    replica = replica_after(release("new", "_shared", count=1))
    assert [each.application for each in stored(replica).chosen] == ["db", "web"]
    for each in stored(replica).chosen:
        assert served(replica, each.node, each.application) == (2, [b"new", b"old"])


DOWN, UP = check("n1", "critical"), check("n1", "passing")
OUTAGE = [check(node, "critical") for node in NODES]
MAINTENANCE = check("n1", "critical", "_node_maintenance", "")

#: What follows the report of `n1` -> the phase, its failures, and those of the others.
EVIDENCE: dict[str, tuple[list[Command], str, int, int]] = {
    "nothing": ([], "baking", 0, 0),
    "a short failure": ([DOWN, UP], "failing", 1, 0),
    "one failure gets worse": ([check("n1", "warning"), DOWN], "failing", 1, 0),
    "its node fails": ([check("n1", "critical", "serfHealth", "")], "failing", 1, 0),
    "another service fails": ([check("n1", "critical", "db", "db")], "baking", 0, 0),
    "it gets a failing check of another service": (
        [check("n1", "critical", "db", "db"), check("n1", "critical", "db", "web")],
        *("failing", 1, 0),
    ),
    "it is deregistered": ([Deregister(node="n1", service_id="web")], "failing", 1, 0),
    "its node is deregistered": ([Deregister(node="n1")], "failing", 1, 0),
    "another is deregistered": ([Deregister(node="n2")], "baking", 0, 0),
    "a new one fails": ([instance("n5"), check("n5", "critical")], "baking", 0, 0),
    "another fails in two checks": (
        [check("n2", "critical"), check("n2", "critical", "serfHealth", "")],
        *("baking", 0, 1),
    ),
    "a shared outage": ([*OUTAGE], "waiting", 1, 3),
    "its end": ([*OUTAGE, UP], "baking", 1, 3),
    "maintenance": ([MAINTENANCE, DOWN], "waiting", 0, 0),
    "it returns to the old release": ([report("n1", 1)], "waiting", 0, 0),
    "a rejection stays": ([report("n1", 1, "no"), report("n1", 2)], "waiting", 0, 0),
    "another rejects": ([report("n2", 1, "no")], "baking", 0, 0),
}


@pytest.mark.parametrize(("commands", "phase", "own", "others"), EVIDENCE.values(), ids=EVIDENCE)
def test_evidence(commands: list[Command], phase: str, own: int, others: int) -> None:
    canary = stored(replica_after(ON_N1, report("n1", 2), *commands))
    assert canary.phase == phase
    assert (canary.chosen[0].failures, canary.others["web"].failures) == (own, others)


def test_a_program_may_restart_during_the_grace_only() -> None:
    restart = [Deregister(node="n1", service_id="web"), instance("n1")]
    replica = replica_after(release("new", instances=("n1/web",), terms=Terms(grace_ms=9)))
    replica.apply_all([report("n1", 2), *restart])
    assert stored(replica).phase == "waiting"
    replica.apply(report("n1", 2))
    assert stored(replica).phase == "baking"
    replica.apply_all([AdvanceCanary(number=2, age_ms=9, phase_index=0, phase_ms=0), *restart])
    assert stored(replica).phase == "failing"


def test_an_earlier_rejection_is_not_held_against_the_canary() -> None:
    earlier = report("n1", 0, "release 1 does not fit")
    assert not stored(replica_after(earlier, ON_N1, earlier)).chosen[0].error


def test_a_report_from_before_the_start_is_no_evidence() -> None:
    """After a restore, an instance may run an earlier release that had this number."""
    assert stored(replica_after(report("n1", 2), ON_N1)).phase == "waiting"


def test_a_late_command_does_not_set_the_time_back() -> None:
    times = (AdvanceCanary(number=2, age_ms=each, phase_index=0, phase_ms=0) for each in (9, 8))
    assert stored(replica_after(ON_N1, *times)).age_ms == 9


def test_a_failure_overtakes_a_promotion() -> None:
    replica = replica_after(ON_N1, report("n1", 2))
    promote = PromoteCanary(number=2, phase_index=stored(replica).phase_index)
    assert replica.apply_all([*OUTAGE, UP, promote])[-1] == OVERTAKEN


SECRET = KvSet(key=b"config/web/default/password", value=SecretValue(sealed=b"1"))


@pytest.mark.parametrize(
    ("command", "state"),
    [
        (KvSet(key=b"config/web/default/web", value=b"by hand"), "aborted"),
        (KvSet(key=b"config/web/profile/p/a"), "aborted"),
        (KvSet(key=b"config/web/schema.json"), "aborted"),
        (KvDelete(key=b"config/web/default/web"), "aborted"),
        (KvDeleteTree(prefix=b"conf"), "aborted"),
        (release("new", "_shared"), "aborted"),
        (KvSet(key=b"config/web/default/web", value=b"old"), "canary"),
        (KvSet(key=SECRET.key, value=SecretValue(sealed=b"2")), "canary"),
        (KvSet(key=b"config/web/instance/web/a"), "canary"),
        (KvSet(key=b"config/_shared/default/a"), "canary"),
        (KvDeleteTree(prefix=b"config/db/"), "canary"),
        (release("new", "db"), "canary"),
        (release("new", "db", count=1), "canary"),
    ],
)
def test_other_writes_during_a_canary(command: Command, state: str) -> None:
    replica = replica_after(SECRET, ON_N1, command)
    assert state_of(replica.machine.reader)[0] == state
    entries = replica.ask(ReadTimeline(kinds=("release",), limit=9)).entries
    assert [each.action for each in entries if each.name == "release 2"][-1] == state
    assert (served(replica, "n1")[0] == 2) == (state == "canary")


@pytest.mark.parametrize(
    "second", [release("newer"), release("new", count=1), release("new", "_shared", count=1)]
)
def test_a_second_release_has_to_wait(second: ApplyRelease) -> None:
    assert "release abort 2" in replica_after(ON_N1).apply(second).reason


def test_a_difference_skips_an_aborted_release() -> None:
    replica = replica_after(ON_N1, AbortCanary(number=2), release("newer"))
    assert replica.ask(DiffReleases(number=3)).changes[0].old == b'"old"'
    assert replica.ask(DiffReleases(number=3, first=2)).changes[0].old == b'"new"'


def test_only_a_running_canary_keeps_its_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage, "STORED_BYTES_MAX", 150 << 10)  # two releases
    replica = replica_after(ON_N1, *(release(str(each), "db") for each in range(3)))
    reader = replica.machine.reader
    assert replica.apply(PromoteCanary(number=2)).state == "promoted"
    assert served(replica, "n2") == (2, [b"new"])
    replica.apply_all([release(str(each)) for each in range(3)])
    assert not [*CANARIES.scan(reader), *CHANGES.scan(reader), *RUNNING.scan(reader)]


@pytest.mark.slow
@pytest.mark.parametrize("restarts_all", [False, True], ids=["election", "restart"])
async def test_the_next_leader_continues_with_the_time_and_the_evidence(restarts_all: bool) -> None:
    hour_ms = 3_600_000
    async with cluster_of(3) as cluster:

        async def write(*commands: Command) -> Reader:
            """These commands may be repeated, so an election does no harm."""
            for command in commands:
                while True:
                    with suppress(RegistryError):
                        leader = await cluster.leader()
                        await leader.driver.submit(encode_command(command))
                        break
            return leader.store

        def states() -> set[tuple[str, ...]]:
            return {tuple(state_of(it.store, at)[0] for at in (2, 3, 4)) for it in cluster.alive}

        await until(lambda: all(state_level(each.store) >= CONFIG_LEVEL for each in cluster.alive))
        await write(release("old", "good", "bad", "early"))
        for number, app, grace_ms in ((2, "good", 0), (3, "bad", hour_ms), (4, "early", 0)):
            terms = Terms(hour_ms, grace_ms, hour_ms)
            canary = release("new", app, instances=(app,), terms=terms)
            await write(instance("n1", app), canary, report("n1", number, app=app))
        reader = await write(check("n1", "critical", "bad", "bad"))
        # An hour has passed for two of them. Only a new leader reads that. By the time of day, it
        # has passed for all three: these commands have the time 0.
        for number in (2, 3):
            found = get_canary(reader, number)
            assert found is not None
            times = {"age_ms": hour_ms, "phase_index": found.phase_index, "phase_ms": hour_ms}
            await write(AdvanceCanary(number=number, **times))

        for each in (killed := cluster.alive if restarts_all else [await cluster.leader()]):
            await cluster.kill(each)
        for each in killed if restarts_all else ():
            cluster.restart(each)
        await until(lambda: states() == {("promoted", "aborted", "canary")})
