"""Releases in the replicated state: their objects, their refusals, and their bounds."""

import random
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.appconfig.rollout.commands import OVERTAKEN, AdvanceRollout, EndRollout
from registry.features.appconfig.rollout.records import BAKING, RETURNING, STARTING, Instance
from registry.features.appconfig.rollout.storage import (
    ROLLOUTS,
    get_rollout,
)
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.features.appconfig.serve.status import ReleaseStatus
from registry.features.appconfig.store import retention
from registry.features.appconfig.store.apply_release import MOVED, ApplyRelease, Outcome
from registry.features.appconfig.store.release_queries import GetRelease, ListReleases
from registry.features.appconfig.store.retention import PurgeRelease
from registry.features.appconfig.tables import releases
from registry.features.appconfig.tables.objects import OBJECTS, get_revision
from registry.features.appconfig.tables.reports import REPORTERS, REPORTS
from registry.raft.messages import Entry, EntryKind
from registry.runtime.background import ComputationCancelled, Throttle, Unthrottled
from registry.state.base import Refused, WriteOrigin
from registry.state.catalog.commands import Deregister, Register
from registry.state.kv import KvSet, list_entries
from registry.state.machine import StateMachine, encode_command
from registry.storage.store import Reader
from registry.values.catalog import Service
from support.access.guarded import Guarded
from support.agents.servers import cluster_of
from support.agents.state import Replica, newest_replica
from support.inputs.release_api import APPLY, follow, rollback, setting
from support.inputs.releases import release_of, report_of, values_of
from support.invariants import assert_state
from support.timing.waiting import until

#: The room that a small release takes.
RELEASE_BYTES = 66 << 10


def release(replica: Replica, **apps: dict[str, Any] | None) -> Any:
    return releases.get_release(replica.machine.reader, replica.apply(release_of(apps)).number)


def values(reader: Reader, app: str = "web") -> dict[str, Any]:
    return values_of(ReadSources(app=app).run(reader)[1])


def numbered(count: int, value: int = 0) -> dict[str, Any]:
    return {f"k{number}": value for number in range(count)}


def object_count(replica: Replica) -> int:
    return len(list(OBJECTS.scan(replica.machine.reader)))


def test_an_illegal_transition_is_only_logged(illegal_transitions: Mock) -> None:
    replica = newest_replica()
    replica.apply(release_of({"web": {"a": 1}}, state=State.PROMOTED))
    assert (illegal_transitions.call_count, values(replica.machine.reader)) == (1, {"a": 1})
    illegal_transitions.reset_mock()


def test_a_missing_revision_is_not_an_empty_one() -> None:
    reader = newest_replica().machine.reader
    assert not get_revision(reader, "").content.files
    with pytest.raises(LookupError):
        get_revision(reader, "revision-lost")


def test_an_object_is_stored_once() -> None:
    replica = newest_replica()
    release(replica, web={"a": 1})
    assert object_count(replica) == 3  # the file, its document, and the revision
    release(replica, db={"a": 1})
    assert object_count(replica) == 4
    for value in (2, 1, 2, 1):
        release(replica, web={"a": value})
        assert object_count(replica) == 7


def test_a_purge_erases_the_files_and_keeps_the_number() -> None:
    replica = newest_replica()
    release(replica, web={"password": "hunter2"}, db={"a": 1})
    assert "still served" in replica.apply(PurgeRelease(number=1)).reason
    release(replica, web=None)
    assert replica.apply(PurgeRelease(number=1)) is None
    assert (object_count(replica), values(replica.machine.reader, "db")) == (3, {"a": 1})
    assert "purged" in replica.ask(GetRelease(number=1)).reason
    assert release(replica, web={"password": ""}).number == 3


def random_request(rng: random.Random, last: int) -> tuple[str, Any]:
    app = rng.choice(("web", "db"))
    repository = rng.choice("rs")
    paths = rng.choice(
        (["web.yml", "db.yml", "application.yml"], ["web/default.yaml", "db/x.yaml"])
    )
    files = {
        path: rng.choice(("a: 1", "a: 2", f"a: {last}", "["))
        for path in paths
        if rng.random() < 0.8
    }
    flags = {name: rng.random() < 0.5 for name in ("Prune", "TakeOver", "Now")}
    body = {"Files": files, "Repository": repository, "Only": rng.choice(([], [], [app])), **flags}
    requests = (
        (APPLY, body),
        (APPLY, setting("b", str(last), app, Secret=rng.random() < 0.5)),
        (APPLY, rollback(app)),
        (APPLY, {"Resume": app, "Force": flags["Now"]}),
        (APPLY, {"Remove": repository}),
        (f"PUT release/purge/{rng.randint(max(0, last - 4), last)}", None),
        (f"PUT release/promote/{app}", None),
    )
    return rng.choices(requests, (10, 2, 3, 3, 1, 2, 2))[0]


def _noting(snapshot: Any, readers: list[Reader]) -> Any:
    """The agent does not show its state machine, but each release takes a snapshot of it."""

    def noted(machine: StateMachine) -> Any:
        readers.append(machine.reader)
        return snapshot(machine)

    return noted


@pytest.mark.parametrize("seed", [0, 2])
async def test_no_object_is_left_or_lost(
    agent: Guarded, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 6 * RELEASE_BYTES)
    rng = random.Random(seed)
    seen = set[State]()
    readers = list[Reader]()
    monkeypatch.setattr(StateMachine, "snapshot", _noting(StateMachine.snapshot, readers))
    await agent.ok(APPLY, body={"Files": {"web/default.yaml": "a: 0"}, "Repository": "r"})
    reader = readers[0]
    await follow(agent, "web")
    for _ in range(150):
        line, body = random_request(rng, releases.last_number(reader))
        assert await agent.status(line, body=body) < 500
        assert_state(reader)
        seen.update(each.state for each in ROLLOUTS.scan(reader))
    assert seen >= {State.APPLIED, State.RUNNING, State.REPLACED}
    assert len(list(releases.RELEASES.scan(reader))) < releases.last_number(reader)


def test_a_release_whose_object_was_erased_meanwhile_stores_nothing() -> None:
    replica = newest_replica()
    command = release_of({"web": {"a": 1}, "db": {"a": 2}})
    assert command.prepared is not None
    for lost in command.prepared.objects:
        rest = {each: it for each, it in command.prepared.objects.items() if each != lost}
        prepared = replace(command.prepared, objects=rest)
        assert replica.apply(replace(command, prepared=prepared)) == MOVED
        assert replica.ask(ListReleases()) == []
        assert_state(replica.machine.reader)


def test_a_release_has_one_index_and_leaves_keys_alone() -> None:
    replica = newest_replica()
    replica.apply(KvSet(key=b"config/web/default/by-hand", value=b"x"))
    keys = list(list_entries(replica.machine.reader, b""))
    default = {"a": {"b": [1, {"c": None}], "d": {}, "e": "1"}, "f": {"/x": 1.5, "": True}}
    made = release(replica, web=default, db={"a": 1})
    assert {replica.index_of(ReadSources(app=app)) for app in made.applications} == {
        made.create_index
    }
    assert values(replica.machine.reader) == default
    assert list(list_entries(replica.machine.reader, b"")) == keys


@pytest.mark.parametrize(
    ("meanwhile", "has_moved"),
    [
        ({"web": {"a": 3}}, True),
        ({"web": None}, True),
        ({"db": {"a": 1}}, False),
    ],
)
def test_a_moved_base_is_refused(meanwhile: dict[str, Any], has_moved: bool) -> None:
    replica = newest_replica()
    expected = {"web": release(replica, web={"a": 1}).create_index}
    release(replica, **meanwhile)
    assert (replica.apply(release_of({"web": {"a": 2}}, expected=expected)) == MOVED) is has_moved


@pytest.mark.parametrize(
    ("token", "name"),
    [("quiet", "busy"), ("busy", "busy{}"), ("login{}", "quick{}")],
    ids=["one token", "new names", "new tokens too"],
)
def test_a_busy_team_pushes_out_only_its_own_releases(
    monkeypatch: pytest.MonkeyPatch, token: str, name: str
) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 6 * RELEASE_BYTES)
    replica = newest_replica()
    for accessor, app, count in (("quiet", "quiet", 2), (token, name, 10)):
        for value in range(count):
            origin = WriteOrigin(accessor=accessor.format(value))
            replica.apply(release_of({app.format(value): {"a": value}}, origin=origin))
    numbers = [each.release.number for each in replica.ask(ListReleases())]
    assert (numbers[0], numbers[4:]) == (12, [2, 1])
    assert replica.ask(GetRelease(number=min({*range(1, 12)} - {*numbers}))).kind == "not-found"
    assert_state(replica.machine.reader)


def test_aborted_rollouts_do_not_push_out_the_last_good_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 3 * RELEASE_BYTES)
    replica = newest_replica()
    replica.apply(Register(node="n", address="10.0.0.1", service=Service(id="w1", name="web")))
    release(replica, web={"a": 1})
    for number in range(2, 7):
        replica.apply(release_of({"web": {"a": number}}, strategy=RolloutStrategy()))
        replica.apply(EndRollout(app="web", number=number, state=State.FAILED))
    assert [each.release.number for each in replica.ask(ListReleases())] == [6, 5, 1]


def returning_replica() -> Replica:
    """Release 2 has failed, and its two canaries have not both returned to release 1."""
    replica = newest_replica()
    canaries = [
        Instance(app="web", node="n", id=name, service="web", follows=True) for name in ("w1", "w2")
    ]
    for each in canaries:
        service = Service(id=each.id, name="web")
        replica.apply(Register(node="n", address="10.0.0.1", service=service))
    release(replica, web={"a": 1})
    replica.apply(release_of({"web": {"a": 2}}, strategy=RolloutStrategy()))
    replica.apply(AdvanceRollout(app="web", number=2, step=0, phase=BAKING, taken=tuple(canaries)))
    assert replica.apply(EndRollout(app="web", number=2, state=State.FAILED)) is None
    assert get_rollout(replica.machine.reader, "web", 2).phase == RETURNING
    return replica


@pytest.mark.parametrize(
    "late",
    [
        EndRollout(app="web", number=2, state=State.PROMOTED),
        AdvanceRollout(app="web", number=2, step=1, phase=STARTING),
    ],
    ids=["a verdict", "a step"],
)
def test_a_late_decision_does_not_revive_a_failed_rollout(late: Any) -> None:
    replica = returning_replica()
    failed = get_rollout(replica.machine.reader, "web", 2)
    assert replica.apply(late) == OVERTAKEN
    assert get_rollout(replica.machine.reader, "web", 2) == failed
    assert values(replica.machine.reader) == {"a": 1}


@pytest.mark.parametrize("phase", [RETURNING, ""])
def test_a_failed_rollout_continues_or_finishes_its_return(phase: Any) -> None:
    assert (
        returning_replica().apply(AdvanceRollout(app="web", number=2, step=0, phase=phase)) is None
    )


def test_the_oldest_release_goes_and_is_still_served(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 3 * RELEASE_BYTES)
    replica = newest_replica()
    release(replica, web={"a": 1}, db={})
    for value in range(4):
        release(replica, db={}, **{f"job{value}": {"a": value}})
    assert 1 not in [each.release.number for each in replica.ask(ListReleases())]
    served = replica.ask(ReadSources(app="web"))
    assert (served.release, values_of(served)) == (1, {"a": 1})


def test_a_prepared_release_is_invisible_and_has_the_same_bytes() -> None:
    prepared = newest_replica()
    direct = newest_replica()
    made = release(direct, web=numbered(20))
    entry = direct.log[-1]
    before = prepared.checksum()
    assert prepared.machine.first_slow_entry([entry]) == 0
    prepare = prepared.machine.preparation(entry)
    assert prepare is not None
    prepare(Unthrottled())
    assert prepared.checksum() == before

    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(ApplyRelease, "apply")  # it has run already
        assert prepared.machine.apply([entry]) == [Outcome(made.number)]
    assert prepared.checksum() == direct.checksum()


def test_a_cancelled_preparation_does_not_refuse_the_release() -> None:
    replica = newest_replica()
    throttle = Throttle()
    command = encode_command(release_of({"web": {"a": 1}}))
    entry = Entry(replica.index + 1, 1, EntryKind.COMMAND, command)
    prepare = replica.machine.preparation(entry)
    throttle.is_given_up = True
    assert prepare is not None
    throttle.begin()
    with pytest.raises(ComputationCancelled):
        prepare(throttle)
    assert replica.machine.apply([entry])[0].number == 1


def test_a_restored_rollout_is_served_to_nobody() -> None:
    replica = newest_replica()
    read = ReadSources(app="web")
    status = ReleaseStatus(app="web")
    release(replica, web={"a": 1})
    replica.apply(release_of({"web": {"a": 2}}, strategy=RolloutStrategy()))
    replica.apply(AdvanceRollout(app="web", number=2, step=2, phase=BAKING))
    replica.apply(Register(node="n", address="192.0.2.1", service=Service(id="web", name="web")))
    assert values_of(replica.ask(read)) == {"a": 2}
    assert_state(replica.machine.reader)
    assert replica.ask(status).served == [2]
    assert replica.restore(replica.dump()) is None
    served = replica.ask(read)
    assert (values_of(served), served.release, served.is_canary) == ({"a": 1}, 1, False)
    assert replica.ask(status).served == [1]


def test_a_restore_brings_back_objects_and_releases_together() -> None:
    replica = newest_replica()
    release(replica, web=numbered(5, 1))
    dump = replica.dump()
    stored = replica.ask(GetRelease(number=1))
    release(replica, web=numbered(5, 2))
    assert replica.apply(PurgeRelease(number=1)) is None
    assert replica.restore(dump) is None
    assert set(values(replica.machine.reader).values()) == {1}
    assert replica.ask(ReleaseStatus(app="web")).release == 1
    assert replica.ask(GetRelease(number=1)) == stored
    assert_state(replica.machine.reader)


@pytest.mark.slow
async def test_no_server_shows_half_a_release_when_its_leader_dies() -> None:
    count = 2000
    seen = set[int]()
    async with cluster_of(3) as cluster:
        leader = await cluster.leader()
        machines = [each.server.machine for each in cluster.members]
        for machine in machines:
            machine.topics.listen(lambda _, at=machine.reader: seen.add(len(values(at))))  # type: ignore[misc]
        command = encode_command(release_of({"web": numbered(count), "db": {"a": 1}}))
        leader = await cluster.leader()
        others = [each for each in cluster.members if each is not leader]
        leader.driver.submit(command).cancel()

        def has_entry(store: Reader) -> bool:
            return any(command in value for _, value in store.scan(b""))

        await until(lambda: any(has_entry(each.store) for each in others))
        await cluster.kill(leader)
        await until(lambda: all(releases.last_number(each.store) == 1 for each in others))
        cluster.restart(leader)
        await until(lambda: all(releases.last_number(each.store) == 1 for each in cluster.members))
        assert [len(values(each.store)) for each in cluster.members] == [count] * 3
    assert seen <= {0, count}


@pytest.mark.parametrize(
    "end",
    [
        Deregister(node="n", service_id="w1"),
        Deregister(node="n"),
        Register(node="n", address="10.0.0.1", service=Service(id="w1", name="other")),
    ],
    ids=["instance", "node", "another service"],
)
def test_reports_end_with_their_instance(end: Deregister | Register) -> None:
    replica = newest_replica()

    def report(app: str) -> Refused | None:
        result: Refused | None = replica.apply(report_of(app, "N", "W1"))
        return result

    assert report("web") == Refused("web has no such instance: W1", "not-found")
    replica.apply(Register(node="n", address="10.0.0.1", service=Service(id="w1", name="web")))
    assert report("web") is None
    assert len(replica.ask(ReleaseStatus(app="web")).reports) == 1
    replica.apply(end)
    assert not [*REPORTS.scan(replica.machine.reader), *REPORTERS.scan(replica.machine.reader)]
