"""Change sinks receive every change, in order and at least once."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest

from registry.errors import NotLeader, PluginError
from registry.hooks import Change, ChangeSink, CursorLost, Origin
from registry.http.schemas.catalog_objects import show_record
from registry.runtime.backoff import Backoff
from registry.server import change_feed
from registry.server.change_feed import ChangeFeed
from registry.state import base
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, Register
from registry.state.changes import LAST, Cursor
from registry.state.kv import TREE_KEYS_MAX, KvDelete, KvDeleteTree, KvSet
from registry.state.sinks import sink_cursor
from registry.values.catalog import Check, Service
from support.agents.state import START_MS, Replica
from support.timing.waiting import until


class Recording:
    """A sink that records changes, and fails as often as a test wants."""

    def __init__(self, **details: Any) -> None:
        self.changes: list[Change] = []
        self.failures = 0
        self.calls = 0
        self.sink = ChangeSink(name="recording", deliver=self.deliver, **details)

    async def deliver(self, changes: Sequence[Change]) -> None:
        self.calls += 1
        if self.failures:
            self.failures -= 1
            raise PluginError("recording", "registry_change_sinks", "no connection")
        self.changes += changes

    @property
    def keys(self) -> list[str]:
        return [change.key for change in self.changes if change.kind != "reset"]

    def after_reset(self) -> list[Change]:
        resets = [at for at, change in enumerate(self.changes) if change.kind == "reset"]
        return self.changes[resets[-1] + 1 :]


class Proposer:
    """The leader of a single server: commands are applied at once."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.is_leader = True
        self.proposed: list[Command] = []

    async def propose(self, command: Command) -> Any:
        if not self.is_leader:
            raise NotLeader("")
        self.proposed.append(command)
        return self._replica.apply(command)


class Fed:
    """A replica with a feed for some sinks."""

    def __init__(self, *sinks: ChangeSink, replica: Replica | None = None) -> None:
        self.replica = replica or Replica()
        self.proposer = Proposer(self.replica)
        self.feed = ChangeFeed(self.replica.machine, self.proposer.propose, sinks, show_record)


@asynccontextmanager
async def running(*works: Callable[[], Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work()) for work in works]
        yield
        for task in tasks:
            task.cancel()


async def test_a_new_sink_receives_the_state_and_then_the_changes() -> None:
    recording = Recording()
    replica = Replica()
    replica.apply_all([KvSet(key=b"b"), KvSet(key=b"a")])
    fed = Fed(recording.sink, replica=replica)
    async with running(fed.feed.lead):
        await until(lambda: len(recording.keys) == 2)
        fed.replica.apply(KvDelete(key=b"a"))
        await until(lambda: len(recording.keys) == 3)
    kinds = [(change.kind, change.key, change.value is None) for change in recording.changes]
    assert kinds == [
        ("reset", "", True),
        ("kv", "a", False),
        ("kv", "b", False),
        ("kv", "a", True),
    ]
    places = [(change.index, change.sequence) for change in recording.changes]
    assert places == sorted(set(places))


async def test_all_fields_of_a_change() -> None:
    recording = Recording()
    fed = Fed(recording.sink)
    async with running(fed.feed.lead):
        await until(lambda: len(recording.changes) == 1)
        origin = base.WriteOrigin("192.0.2.1", "because")
        fed.replica.apply(KvSet(key=b"a", value=b"1", flags=7, origin=origin))
        await until(lambda: len(recording.changes) == 2)
    change = recording.changes[1]
    index = change.index
    assert change == Change(
        index=index,
        sequence=0,
        time_ms=START_MS,
        kind="kv",
        key="a",
        value={
            "Value": b"1",
            "Flags": 7,
            "Session": "",
            "LockIndex": 0,
            "CreateIndex": index,
            "ModifyIndex": index,
        },
        origin=Origin("192.0.2.1", "because"),
    )


async def test_changes_of_the_catalog_and_of_members() -> None:
    recording = Recording()
    fed = Fed(recording.sink)
    alive = Check(check_id="serfHealth", name="Serf Health Status", status="passing")
    service = Service(id="web1", name="web", port=80)
    async with running(fed.feed.lead):
        await until(lambda: len(recording.changes) == 1)
        node: dict[str, Any] = {"node": "N1", "address": "192.0.2.1"}
        fed.replica.apply(Register(**node, service=service, checks=(alive,)))
        failed = Check(check_id="serfHealth", name="Serf Health Status", status="critical")
        fed.replica.apply(Register(**node, checks=(failed,)))
        fed.replica.apply(Deregister(node="N1"))
        await until(lambda: recording.keys.count("N1") >= 5)
    delivered = [
        (change.kind, change.key, change.value if change.kind == "member" else change.value is None)
        for change in recording.after_reset()
    ]
    assert delivered[:4] == [
        ("node", "N1", False),
        ("service", "N1/web1", False),
        ("check", "N1/serfHealth", False),
        ("member", "N1", {"Status": "alive"}),
    ]
    assert delivered[4:6] == [
        ("check", "N1/serfHealth", False),
        ("member", "N1", {"Status": "failed"}),
    ]
    assert sorted(delivered[6:], key=str) == sorted(
        [
            ("service", "N1/web1", True),
            ("check", "N1/serfHealth", True),
            ("member", "N1", None),
            ("node", "N1", True),
        ],
        key=str,
    )
    web = next(change for change in recording.changes if change.kind == "service")
    assert (web.value["Node"], web.value["Service"], web.value["Port"]) == ("N1", "web", 80)


async def test_a_sink_receives_only_the_kinds_it_wants() -> None:
    recording = Recording(kinds=frozenset({"node"}))
    fed = Fed(recording.sink)
    async with running(fed.feed.lead):
        fed.replica.apply(KvSet(key=b"a"))
        fed.replica.apply(Register(node="n1", address="192.0.2.1"))
        await until(lambda: recording.keys == ["n1"])


async def test_a_failed_delivery_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_feed, "BACKOFF", Backoff(0.001, 60.0))
    recording = Recording(batch_max=10)
    fed = Fed(recording.sink)
    recording.failures = 5
    async with running(fed.feed.lead):
        for number in range(25):
            fed.replica.apply(KvSet(key=b"%02d" % number))
        await until(lambda: len(set(recording.keys)) == 25)
    assert recording.keys == sorted(recording.keys)
    assert recording.failures == 0


async def test_a_slow_sink_does_not_delay_others() -> None:
    released = asyncio.Event()

    async def wait(changes: Sequence[Change]) -> None:
        await released.wait()

    recording = Recording()
    fed = Fed(ChangeSink(name="slow", deliver=wait), recording.sink)
    async with running(fed.feed.lead):
        fed.replica.apply(KvSet(key=b"a"))
        await until(lambda: "a" in recording.keys)
        released.set()


async def test_the_next_leader_continues_at_the_saved_cursor() -> None:
    first = Recording()
    second = Recording()
    replica = Replica()
    fed = Fed(first.sink, replica=replica)
    async with running(fed.feed.lead):
        replica.apply(KvSet(key=b"a"))
        await until(lambda: first.keys == ["a"])
        await until(lambda: _had(replica) >= 1)
    replica.apply(KvSet(key=b"b"))
    next_leader = Fed(second.sink, replica=replica)
    async with running(next_leader.feed.lead):
        await until(lambda: "b" in second.keys)
    assert all(change.kind != "reset" for change in second.changes)
    assert set(second.keys) == {"b"}


async def test_changes_after_the_saved_cursor_are_delivered_again() -> None:
    first = Recording()
    second = Recording()
    replica = Replica()
    fed = Fed(first.sink, replica=replica)
    async with running(fed.feed.lead):
        await until(lambda: _had(replica) >= 0)
        fed.proposer.is_leader = False
        replica.apply(KvSet(key=b"a"))
        await until(lambda: first.keys == ["a"])
    next_leader = Fed(second.sink, replica=replica)
    async with running(next_leader.feed.lead):
        await until(lambda: second.keys == ["a"])


async def test_a_leader_that_lacks_changes_sends_the_whole_state() -> None:
    """It received the state as a snapshot, so its journal lacks the earlier changes."""
    recording = Recording()
    replica = Replica()
    fed = Fed(recording.sink, replica=replica)
    async with running(fed.feed.lead):
        replica.apply(KvSet(key=b"a"))
        await until(lambda: "a" in recording.keys)
        replica.apply(KvSet(key=b"b"))
        dump = list(replica.machine.dump(replica.machine.snapshot()))
    late = Replica()
    again = Recording()
    other = Fed(again.sink, replica=late)
    async with running(other.feed.lead):
        await until(lambda: len(again.changes) >= 1)
        late.machine.restore(dump)
        await until(lambda: {"a", "b"} <= set(again.keys))
    assert again.changes[-3].kind == "reset"


async def test_every_server_delivers_to_its_own_sinks() -> None:
    recording = Recording(where="server")
    replica = Replica()
    fed = Fed(recording.sink, replica=replica)
    async with running(fed.feed.run):
        replica.apply(KvSet(key=b"a"))
        await until(lambda: recording.keys == ["a"])
        await until(lambda: replica.machine.start_recording().span.count == 0)
    again = Recording(where="server")
    fed = Fed(again.sink, replica=replica)
    async with running(fed.feed.run):
        replica.apply(KvSet(key=b"b"))
        await until(lambda: again.keys == ["b"])
    assert fed.proposer.proposed == []


async def test_a_follower_trims_changes_that_the_leader_delivered() -> None:
    recording = Recording()
    leader = Replica()
    follower = Replica()
    fed = Fed(recording.sink, replica=leader)
    following = Fed(recording.sink, replica=follower)
    async with running(fed.feed.lead, following.feed.run):
        leader.apply_all([KvSet(key=b"%d" % number) for number in range(10)])
        await until(lambda: _had(leader) >= 10)
        follower.machine.apply(leader.log)
        await until(lambda: follower.machine.start_recording().span.count == 0)


async def test_a_leader_that_stops_while_sending_the_whole_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The whole state is sent again if the sink did not receive all of it."""
    replica = Replica()
    replica.apply_all([KvSet(key=b"%d" % number) for number in range(10)])
    recording = Recording(batch_max=4)
    fed = Fed(recording.sink, replica=replica)

    async def stop_after_two(changes: Sequence[Change]) -> None:
        await recording.deliver(changes)
        if recording.calls == 2:
            leading.cancel()
            await asyncio.Event().wait()

    sink = ChangeSink(name="recording", deliver=stop_after_two, batch_max=4)
    async with asyncio.TaskGroup() as group:
        leading = group.create_task(Fed(sink, replica=replica).feed.lead())
    assert sink_cursor(replica.machine.reader, "recording") is None
    async with running(fed.feed.lead):
        await until(lambda: len(recording.after_reset()) == 10)


async def test_a_complete_change_marks_the_end_of_the_state() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"a"), KvSet(key=b"b")])
    recording = Recording(kinds=frozenset({"kv", "complete"}), batch_max=3)
    fed = Fed(recording.sink, replica=replica)
    async with running(fed.feed.lead):
        await until(lambda: len(recording.changes) == 4)
        replica.apply(KvSet(key=b"c"))
        await until(lambda: "c" in recording.keys)
    kinds = [change.kind for change in recording.changes]
    assert kinds == ["reset", "kv", "kv", "complete", "kv"]
    places = [(change.index, change.sequence) for change in recording.changes]
    assert places == sorted(set(places))


async def test_a_sink_that_lost_its_place_receives_the_whole_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(change_feed, "BACKOFF", Backoff(0.001, 60.0))
    recording = Recording(where="server")
    replica = Replica()
    is_lost = False
    failures = 0  # failed attempts to send the whole state

    async def deliver(changes: Sequence[Change]) -> None:
        nonlocal is_lost, failures
        if is_lost and changes[0].kind == "reset":
            failures += 1
            is_lost = failures < 3
        if is_lost:
            raise CursorLost
        await recording.deliver(changes)

    fed = Fed(ChangeSink(name="recording", deliver=deliver, where="server"), replica=replica)
    async with running(fed.feed.run):
        replica.apply_all([KvSet(key=b"a"), KvSet(key=b"b")])
        await until(lambda: {"a", "b"} <= set(recording.keys))
        is_lost = True
        replica.apply(KvDelete(key=b"a"))
        await until(lambda: [change.key for change in recording.after_reset()] == ["b"])
        replica.apply(KvSet(key=b"c"))
        await until(lambda: recording.keys[-1] == "c")
    assert [change.key for change in recording.after_reset()] == ["b", "c"]
    assert failures == 3


def _had(replica: Replica) -> int:
    cursor = sink_cursor(replica.machine.reader, "recording")
    return -1 if cursor is None else cursor.index


def test_cursors_are_ordered() -> None:
    assert Cursor(1, LAST) < Cursor(2, 0) < Cursor(2, 1)


# Adding and removing sinks


async def test_an_added_sink_receives_changes_at_once() -> None:
    """For example when a reload configures its plugin: on the leader and on every server."""
    replica = Replica()
    fed = Fed(replica=replica)
    leaders = Recording()
    servers = Recording(where="server")
    servers.sink = ChangeSink(name="servers", deliver=servers.deliver, where="server")
    async with running(fed.feed.lead, fed.feed.run):
        replica.apply(KvSet(key=b"before"))
        assert replica.machine.journal is None  # without sinks, no journal is kept
        fed.feed.replace([leaders.sink])
        await until(lambda: leaders.keys == ["before"])
        fed.feed.replace([leaders.sink, servers.sink])
        replica.apply(KvSet(key=b"after"))
        await until(lambda: leaders.keys == ["before", "after"])
        await until(lambda: set(servers.keys) == {"before", "after"})


async def test_an_unchanged_sink_continues_at_its_cursor() -> None:
    replica = Replica()
    stays = Recording()
    goes = Recording()
    goes.sink = ChangeSink(name="goes", deliver=goes.deliver)
    fed = Fed(stays.sink, goes.sink, replica=replica)
    async with running(fed.feed.lead):
        replica.apply(KvSet(key=b"a"))
        await until(lambda: (stays.keys, goes.keys) == (["a"], ["a"]))
        fed.feed.replace([stays.sink])
        replica.apply(KvSet(key=b"b"))
        await until(lambda: stays.keys == ["a", "b"])
        journal = replica.machine.start_recording()
        await until(lambda: journal.span.count == 0)  # the removed sink is ignored
        delivered = list(goes.keys)  # the removed sink may or may not have received "b"
        replica.apply(KvSet(key=b"c"))
        await until(lambda: stays.keys == ["a", "b", "c"])
    assert goes.keys == delivered
    assert [change.kind for change in stays.changes].count("reset") == 1


async def test_a_sink_that_comes_back_receives_what_it_missed() -> None:
    replica = Replica()
    recording = Recording()
    fed = Fed(recording.sink, replica=replica)
    async with running(fed.feed.lead):
        replica.apply(KvSet(key=b"a"))
        await until(lambda: recording.keys == ["a"])
        fed.feed.replace([])
        assert replica.machine.journal is None
        replica.apply(KvSet(key=b"b"))
        fed.feed.replace([recording.sink])
        await until(lambda: {change.key for change in recording.after_reset()} == {"a", "b"})


async def test_a_replaced_sink_ends_before_the_new_one_starts() -> None:
    replica = Replica()
    events: list[str] = []
    ended = asyncio.Event()

    def sink(name: str) -> ChangeSink:
        async def deliver(changes: Sequence[Change]) -> None:
            events.append(f"{name} begins")
            try:
                await ended.wait()
            finally:
                events.append(f"{name} ends")

        return ChangeSink(name="one", deliver=deliver)

    fed = Fed(sink("old"), replica=replica)
    async with running(fed.feed.lead):
        await until(lambda: events == ["old begins"])
        fed.feed.replace([sink("new")])
        await until(lambda: len(events) == 3)
        assert events == ["old begins", "old ends", "new begins"]
        ended.set()


async def test_a_sink_receives_each_deleted_key_of_a_large_tree() -> None:
    recording = Recording()
    fed = Fed(recording.sink)
    count = TREE_KEYS_MAX + 1
    async with running(fed.feed.run, fed.feed.lead):
        fed.replica.apply_all([KvSet(key=b"t/%d" % number) for number in range(count)])
        await until(lambda: len(recording.keys) >= count, "the sink has all keys")
        recording.changes.clear()
        fed.replica.apply(KvDeleteTree(prefix=b"t/"))
        await until(lambda: len(recording.changes) >= count, "the sink has all deletions")
    assert {change.key for change in recording.changes} == {f"t/{n}" for n in range(count)}
    assert {(change.kind, change.value) for change in recording.changes} == {("kv", None)}
