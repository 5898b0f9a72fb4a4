"""Releases in the replicated state: their keys, their refusals, and their bounds."""

from __future__ import annotations

import zlib
from typing import Any

import msgspec
import pytest

from registry.features.appconfig.layers.keys import JSON_FLAGS
from registry.features.appconfig.releases import storage, trees
from registry.features.appconfig.releases.applying import ApplyRelease
from registry.features.appconfig.releases.drafts import MOVED
from registry.features.appconfig.releases.plans import DiffReleases, PlanRelease
from registry.features.appconfig.releases.purging import PurgeRelease
from registry.features.appconfig.releases.queries import GetRelease, ListReleases
from registry.features.appconfig.releases.running import (
    APPLICATIONS_MAX,
    REPORTERS,
    REPORTS,
    ReleaseStatus,
    ReportRunning,
)
from registry.features.appconfig.releases.trees import (
    Documents,
    InvalidRelease,
    Leaf,
    documents_from,
    pack,
    tree_from,
)
from registry.raft.messages import Entry, EntryKind
from registry.runtime.background import ComputationCancelled, Throttle, Unthrottled
from registry.state.base import Refused
from registry.state.catalog.commands import Deregister, Register
from registry.state.kv import KvDelete, KvSet, SecretValue, list_entries
from registry.state.level import CONFIG_LEVEL, state_level
from registry.state.machine import encode_command
from registry.storage.store import Reader
from registry.values.catalog import Service
from support.agents.servers import cluster_of
from support.agents.state import Replica, newest_replica
from support.timing.waiting import until


def no_step() -> None:
    pass


def packed(**apps: dict[str, Any] | Documents) -> dict[str, bytes]:
    """A dictionary is the default layer."""
    given = {app: Documents(each) if isinstance(each, dict) else each for app, each in apps.items()}
    return pack({app: tree_from(app, each, no_step) for app, each in given.items()})


def release(replica: Replica, **apps: dict[str, Any] | Documents) -> Any:
    return replica.apply(ApplyRelease(trees=packed(**apps)))


def values(reader: Reader, prefix: bytes = b"config/web/") -> dict[bytes, Any]:
    return {key.removeprefix(prefix): entry.value for key, entry in list_entries(reader, prefix)}


def numbered(count: int, value: int = 0) -> dict[str, Any]:
    return {f"k{number}": value for number in range(count)}


def test_a_purge_erases_the_trees_and_keeps_the_number() -> None:
    replica = newest_replica()
    release(replica, web={"password": "hunter2"}, db={"a": 1})
    replica.apply(PurgeRelease(number=1))
    assert list(storage.TREES.scan(replica.machine.reader)) == []
    assert release(replica, web={"password": ""}).number == 2


def test_a_release_is_ordinary_keys_at_one_index() -> None:
    replica = newest_replica()
    default = {"db": {"host": "h", "port": 5432}, "log.level": "info", "hosts": {"a.example": []}}
    made = release(replica, web=Documents(default, {"prod": {}}, {"type": "object"}))

    entries = dict(list_entries(replica.machine.reader, b"config/"))
    assert {key: (each.value, each.flags) for key, each in entries.items()} == {
        b"config/web/default/db/host": (b"h", 0),
        b"config/web/default/db/port": (b"5432", JSON_FLAGS),
        b"config/web/default/hosts": (b'{"a.example":[]}', JSON_FLAGS),
        b"config/web/default/log/level": (b"info", 0),
        b"config/web/profile/prod/": (b"", 0),
        b"config/web/schema.json": (b'{"type":"object"}', JSON_FLAGS),
    }
    assert {each.modify_index for each in entries.values()} == {made.modify_index}
    assert (made.number, made.written, made.deleted) == (1, 6, 0)


@pytest.mark.parametrize(
    "documents",
    [
        Documents({"a": {"b": [1, {"c": None}], "d": {}, "e": "1"}, "f": {"/x": 1.5, "": True}}),
        Documents({"log": None, "log.level": "info"}),
        Documents(None, {"prod": {}, "eu": {"a": ""}}, {}),
    ],
    ids=["types and odd names", "a value with names below", "no default"],
)
def test_documents_come_back_as_they_were(documents: Documents) -> None:
    assert documents_from(tree_from("web", documents, no_step), no_step) == documents


def test_a_release_owns_only_the_layers_of_its_applications() -> None:
    replica = newest_replica()
    others = (b"web/instance/w1/a", b"web/data", b"web/profile/note", b"db/default/a")
    for key in (*others, b"web/default/by-hand", b"web/default/a"):
        replica.apply(KvSet(key=b"config/" + key, value=b"x"))
    replica.apply(KvSet(key=b"config/web/default/password", value=SecretValue(sealed=b"s")))

    assert release(replica, web={"a": "x", "b": "y"}).deleted == 1
    kept = {b"web/default/a", b"web/default/b", b"web/default/password", *others}
    assert values(replica.machine.reader, b"config/").keys() == kept
    assert "holds a secret" in release(replica, web={"a": "x", "password": "p"}).reason


def test_only_a_difference_makes_a_release() -> None:
    replica = newest_replica()
    replica.apply(KvSet(key=b"config/web/default/a", value=b"x"))
    assert release(replica, web={"a": "x"}, db={"a": 1}).changed == ("db", "web")
    assert release(replica, web={"a": "x"}, db={"a": 1}) is None
    replica.apply(KvSet(key=b"config/web/default/a", value=b"by hand"))
    assert release(replica, web={"a": "x"}, db={"a": 1}).changed == ("web",)

    def served() -> list[int]:
        return [replica.ask(ReleaseStatus(app=app)).release for app in ("db", "web")]

    assert served() == [1, 2]
    release(replica, _shared={"a": 1})
    assert served() == [3, 3]


@pytest.mark.parametrize(
    ("meanwhile", "has_moved"),
    [
        (KvSet(key=b"config/web/profile/prod/a"), True),
        (KvDelete(key=b"config/web/default/a"), True),
        (KvSet(key=b"config/_shared/default/a"), True),
        (KvSet(key=b"config/db/default/a"), False),
        (KvSet(key=b"config/web/instance/w1/a"), False),
    ],
)
def test_a_moved_base_is_refused(meanwhile: KvSet | KvDelete, has_moved: bool) -> None:
    replica, new = newest_replica(), packed(web={"a": 2})
    release(replica, web={"a": 1})
    base = replica.ask(PlanRelease(trees=new)).base
    replica.apply(meanwhile)
    assert (replica.apply(ApplyRelease(trees=new, base=base)) == MOVED) is has_moved


@pytest.mark.parametrize(
    ("new", "error"),
    [
        (Documents(numbered(3), {"prod": {"renamed": 1}}), ""),
        (Documents(numbered(2), {"prod": {"a": 1}}), "4 of 6 keys under config/web/default/"),
        (Documents(numbered(6), {"prod": {}}), "1 of 1 keys under config/web/profile/prod/"),
        (Documents(numbered(6)), "1 of 1 keys under config/web/profile/prod/"),
    ],
    ids=["half", "most", "an empty file", "a missing file"],
)
def test_deleting_most_of_a_layer_needs_consent(new: Documents, error: str) -> None:
    replica = newest_replica()
    release(replica, web=Documents(numbered(6), {"prod": {"a": 1}}))
    result = release(replica, web=new)
    if error:
        assert error in result.reason
        result = replica.apply(ApplyRelease(trees=packed(web=new), allows_deletes=True))
    assert result.number == 2


def raw_tree(*paths: str) -> bytes:
    return zlib.compress(msgspec.msgpack.encode([Leaf(path, "") for path in paths]))


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ({}, "at least one application"),
        ({"web/instance": raw_tree()}, "no name for an application"),
        ({"_schemas": raw_tree()}, "no name for an application"),
        ({"web": raw_tree("instance/w1/a")}, "no key of a layer"),
        ({"web": raw_tree("default/a", "default/a")}, "no key of a layer"),
        ({"web": b"junk"}, "damaged"),
        ({"web": zlib.compress(bytes(trees.BYTES_MAX + 1), 1)}, "at most 8 MiB"),
        ({"web": raw_tree(*[""] * (trees.KEYS_MAX + 1))}, "at most 10000 keys"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_trees_of_a_hostile_agent_are_refused(given: dict[str, bytes], error: str) -> None:
    assert error in newest_replica().apply(ApplyRelease(trees=given)).reason


def test_a_name_with_and_without_dots_is_refused() -> None:
    with pytest.raises(InvalidRelease, match="web/default/a/b is set twice"):
        packed(web={"a": {"b": 1}, "a.b": 2})


def test_a_busy_team_pushes_out_only_its_own_releases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage, "STORED_BYTES_MAX", 6 * (65 << 10))
    replica = newest_replica()
    for app, count in (("quiet", 2), ("busy", 10)):
        for value in range(count):
            release(replica, **{app: {"a": value}})
    assert [each.number for each in replica.ask(ListReleases())] == [12, 11, 10, 9, 2, 1]
    assert len(list(storage.TREES.scan(replica.machine.reader))) == 6
    assert replica.ask(GetRelease(number=3)).kind == "not-found"


def test_a_diff_finds_the_last_release_of_each_application() -> None:
    replica = newest_replica()
    release(replica, web={"a": 1, "b": 1})
    release(replica, db={"a": 1})
    release(replica, web={"a": "1", "c": 1})
    changes = replica.ask(DiffReleases(number=3)).changes
    assert [(each.name, each.old, each.new) for each in changes] == [
        ("a", b"1", b'"1"'),
        ("b", b"1", None),
        ("c", None, b"1"),
    ]
    assert replica.ask(DiffReleases(number=1, first=3)).changes[0].new == b"1"


def test_a_prepared_release_is_invisible_and_has_the_same_bytes() -> None:
    prepared, direct = newest_replica(), newest_replica()
    made = release(direct, web=numbered(20))
    entry, before = direct.log[-1], prepared.checksum()
    assert prepared.machine.first_slow_entry([entry]) == 0
    prepare = prepared.machine.preparation(entry)
    assert prepare is not None
    prepare(Unthrottled())
    assert prepared.checksum() == before

    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(ApplyRelease, "apply")  # it has run already
        assert prepared.machine.apply([entry]) == [made]
    assert prepared.checksum() == direct.checksum()


def test_a_cancelled_preparation_does_not_refuse_the_release() -> None:
    replica, throttle = newest_replica(), Throttle()
    command = encode_command(ApplyRelease(trees=packed(web={"a": 1})))
    entry = Entry(replica.index + 1, 1, EntryKind.COMMAND, command)
    prepare, throttle.is_given_up = replica.machine.preparation(entry), True
    assert prepare is not None
    throttle.begin()
    with pytest.raises(ComputationCancelled):
        prepare(throttle)
    assert replica.machine.apply([entry])[0].number == 1


def test_a_restore_brings_back_keys_and_releases_together() -> None:
    replica = newest_replica()
    release(replica, web=numbered(5, 1))
    dump = replica.dump()
    release(replica, web=numbered(5, 2))
    assert replica.restore(dump) is None
    assert set(values(replica.machine.reader).values()) == {b"1"}
    assert replica.ask(ReleaseStatus(app="web")).release == 1
    assert replica.ask(GetRelease(number=1)).trees == packed(web=numbered(5, 1))


@pytest.mark.slow
async def test_no_server_shows_half_a_release_when_its_leader_dies() -> None:
    count, seen = 2000, set[int]()
    async with cluster_of(3) as cluster:
        leader = await cluster.leader()
        machines = [each.server.machine for each in cluster.members]
        await until(lambda: all(state_level(each.reader) >= CONFIG_LEVEL for each in machines))
        for machine in machines:
            machine.topics.listen(lambda _, at=machine.reader: seen.add(len(values(at))))  # type: ignore[misc]
        command = ApplyRelease(trees=packed(web=numbered(count)))
        leader = await cluster.leader()
        others = [each for each in cluster.members if each is not leader]
        leader.driver.submit(encode_command(command)).cancel()

        def has_entry(store: Reader) -> bool:
            return any(command.trees["web"] in value for _, value in store.scan(b""))

        await until(lambda: any(has_entry(each.store) for each in others))
        await cluster.kill(leader)
        await until(lambda: all(storage.last_number(each.store) == 1 for each in others))
        cluster.restart(leader)
        await until(lambda: all(storage.last_number(each.store) == 1 for each in cluster.members))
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
def test_reports_are_bounded_and_end_with_their_instance(end: Deregister | Register) -> None:
    replica = newest_replica()

    def report(app: str) -> Refused | None:
        result: Refused | None = replica.apply(ReportRunning(app=app, node="N", service_id="W1"))
        return result

    assert report("web") == Refused(
        "node N has no service instance W1: register it first", "not-found"
    )
    replica.apply(Register(node="n", address="10.0.0.1", service=Service(id="w1", name="web")))
    *accepted, last = (report(f"app{number}") for number in range(APPLICATIONS_MAX + 1))
    assert not any(accepted)
    assert last is not None
    assert len(replica.ask(ReleaseStatus(app="app0")).reports) == 1
    replica.apply(end)
    assert not [*REPORTS.scan(replica.machine.reader), *REPORTERS.scan(replica.machine.reader)]
