"""Servers find a difference between their states, name it, and remember it."""

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress

import pytest

from registry.calls.base import encode
from registry.errors import EngineUnavailable, RemoteProtocolError
from registry.raft.messages import Entry, EntryKind
from registry.server.digests import comparer
from registry.server.digests.calls import CompareCall, ComparisonReport, ReportCall, ResultsCall
from registry.server.digests.results import Comparison, ComparisonResults, judge, merge, verdicts
from registry.server.skipped_entries import log_failure
from registry.state import digest
from registry.state.digest import MARK, NO_TABLE, StateDigest
from registry.state.kv import ENTRIES, KvSet
from registry.state.machine import StateMachine, encode_command
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch, Reader, Snapshot
from support.agents.servers import LocalCluster, LocalServer, cluster_of
from support.timing.waiting import until

# The digest


def digests_of(reader: Reader) -> dict[str, bytes]:
    computation = StateDigest()
    while (tables := computation.advance(reader)) is None:
        pass
    return tables


def store_of(rows: dict[bytes, bytes]) -> MemoryStore:
    store = MemoryStore()
    batch = Batch()
    for key, value in rows.items():
        batch.put(key, value)
    store.write(batch)
    return store


def test_the_digest_is_that_of_other_versions_in_steps_of_any_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = store_of({b"skv\0\0a": b"1", b"skv\0\0b": b"", b"aown": b"x", b"rlog": b"y"})
    # printf '\0\0\0\6\0\0\0\1skv\0\0a1\0\0\0\6\0\0\0\0skv\0\0b' | sha256sum
    expected = {
        "kv": bytes.fromhex("577abe8a55e0e76ab837da6347f78831af5ea5657bb6a960f786157b98b7ace1")
    }
    assert digests_of(store) == expected
    monkeypatch.setattr(digest, "_STEP_BYTES", 1)
    assert digests_of(store) == expected


def test_damaged_keys_are_not_shown_and_make_no_long_report() -> None:
    assert list(digests_of(store_of({b"skv/db/password": b""}))) == [NO_TABLE]
    many = store_of({b"s%d\0\0" % number: b"" for number in range(2 * digest.TABLES_MAX)})
    assert len(digests_of(many)) == digest.TABLES_MAX + 1


def test_a_mark_within_a_batch_shows_the_state_at_its_index() -> None:
    first, second = (encode_command(KvSet(key=key)) for key in (b"a", b"b"))
    entries = [
        Entry(1, 1, EntryKind.COMMAND, first),
        Entry(2, 1, EntryKind.BARRIER, MARK + b"id"),
        Entry(3, 1, EntryKind.COMMAND, second),
    ]
    whole, stopped = (StateMachine(MemoryStore(), report=log_failure) for _ in range(2))
    seen: dict[str, Snapshot] = {}
    whole.marks.subscribe(lambda mark_id: seen.setdefault(mark_id, whole.snapshot()))
    assert len(whole.apply(entries)) == 3
    stopped.apply(entries[:2])
    assert digests_of(seen["id"]) == digests_of(stopped.reader) != digests_of(whole.reader)


# The rules. A letter is the state of one server, and "-" a server that does not answer.


def judged(*comparisons: str) -> ComparisonResults:
    known = ComparisonResults()
    for number, states in enumerate(comparisons, 1):
        answers: dict[str, dict[str, bytes] | str] = {
            str(server): "does not answer" if state == "-" else {"kv": state.encode()}
            for server, state in enumerate(states)
        }
        known = judge(known, Comparison(number, f"id{number}", number), answers)
    return known


def signs(known: ComparisonResults, count: int) -> str:
    """For each server "=" equal, "X" outvoted, "?" different without a majority, "-" unknown."""
    return "".join(
        {"equal": "=", "not-compared": "-"}.get(each.status) or "?X"[each.finding.has_majority]
        for each in verdicts(known, {str(server): str(server) for server in range(count)})
    )


@pytest.mark.parametrize(
    ("comparisons", "expected"),
    [
        pytest.param([], "---", id="none-yet"),
        pytest.param(["aaa"], "===", id="equal"),
        pytest.param(["aab"], "==X", id="outvoted"),
        pytest.param(["abc"], "???", id="all-differ"),
        pytest.param(["ab"], "??", id="two"),
        pytest.param(["aa-"], "==-", id="silent"),
        pytest.param(["ab-"], "??-", id="no-majority-answers"),
        pytest.param(["a--"], "---", id="nobody-reached"),
        pytest.param(["aaabb"], "===XX", id="two-of-five"),
        pytest.param(["aaa", "aa-"], "==-", id="old-evidence-is-not-equal"),
        pytest.param(["aab", "a--"], "--X", id="stays-if-nobody-is-reached"),
        pytest.param(["aab", "aa-"], "==X", id="stays-if-it-is-silent"),
        pytest.param(["aab", "-ab"], "-?X", id="stays-outvoted"),
        pytest.param(["aaabb", "---bb"], "---XX", id="a-minority-does-not-clear-itself"),
        pytest.param(["aab", "aaa"], "===", id="repaired"),
        pytest.param(["aab"], "==", id="removed"),
        pytest.param(["aa"], "==-", id="added"),
        pytest.param(["ab"], "-", id="left-alone"),
    ],
)
def test_the_verdicts(comparisons: list[str], expected: str) -> None:
    assert signs(judged(*comparisons), len(expected)) == expected


def test_each_table_has_its_own_majority() -> None:
    good = {"kv": b"1", "sessions": b"2"}
    answers = {"a": good, "b": good | {"kv": b"0"}, "c": {"kv": b"1", "extra": b"3"}}
    found = judge(ComparisonResults(), Comparison(1, "id"), answers).servers
    assert [found[each].tables for each in "abc"] == [(), ("kv",), ("extra", "sessions")]


def test_a_server_that_missed_a_difference_does_not_erase_it() -> None:
    informed = judged("aaa", "aab")
    answers: dict[str, dict[str, bytes] | str] = {"0": {}, "1": {}, "2": "does not answer"}
    later = judge(judged("aaa"), Comparison(3, "id3"), answers)
    assert merge(informed, later, "012") == merge(later, informed, "012")
    assert signs(merge(informed, later, "012"), 3) == "==X"


# Whole servers

PLANTS: dict[str, Callable[[Batch], None]] = {
    "changed": lambda batch: batch.put(ENTRIES + b"planted", b"hunter2"),
    "missing": lambda batch: batch.delete(ENTRIES + b"planted"),
    "extra": lambda batch: batch.put(ENTRIES + b"planted-too", b"hunter2"),
}


async def plant(cluster: LocalCluster, member: LocalServer, kind: str = "changed") -> None:
    await (await cluster.leader()).server.write_router.write(KvSet(key=b"planted", value=b"1"))
    await cluster.contact(member)
    PLANTS[kind](batch := Batch())
    member.store.write(batch)


async def compare(member: LocalServer) -> ComparisonReport:
    report = await member.server.ask(CompareCall())
    while report.running:
        report = await member.server.ask(CompareCall(id=report.running.id))
    return report


def different(report: ComparisonReport) -> dict[str, tuple[str, ...]]:
    return {each.id: each.finding.tables for each in report.servers if each.status == "different"}


@pytest.mark.parametrize(
    ("count", "engine", "role", "kind"),
    [
        (2, "", "follower", "extra"),
        (3, "", "follower", "changed"),
        (3, "", "leader", "missing"),
        (3, "one", "follower", "missing"),
        (3, "one", "leader", "extra"),
        (5, "", "leader", "changed"),
    ],
)
async def test_a_planted_difference_is_named_and_stops_no_server(
    count: int, engine: str, role: str, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with cluster_of(count, engine=engine) as cluster:
        victim = await getattr(cluster, role)()
        report = await compare(await cluster.follower())
        assert [each.status for each in report.servers] == ["equal"] * count
        await plant(cluster, victim, kind)
        report = await compare(await cluster.follower())
        blamed = cluster.members if count == 2 else [victim]
        assert different(report) == {each.id: ("kv",) for each in blamed}
        assert len(cluster.alive) == count
    assert "the state of a server differs" in caplog.text
    assert "hunter2" not in caplog.text + repr(report)


@pytest.mark.parametrize("engine", ["", "one"])
async def test_servers_are_equal_under_continuous_writes(
    engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(digest, "_STEP_BYTES", 10_000)  # so that writes come between the steps
    async with cluster_of(3, engine=engine) as cluster, asyncio.TaskGroup() as group:
        leader = await cluster.leader()

        async def write(writer: int) -> None:
            for number in itertools.count():
                key = b"%d/%d" % (writer, number % 20)
                await leader.server.write_router.write(KvSet(key=key, value=b"%d" % number))

        writers = [group.create_task(write(number)) for number in range(4)]
        reports = [await compare(leader) for _ in range(5)]
        for each in writers:
            each.cancel()
    assert {each.status for report in reports for each in report.servers} == {"equal"}
    assert reports[-1].last.index - reports[0].last.index > len(reports)


async def test_requests_share_one_comparison(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    reports = await asyncio.gather(*(compare(leader) for _ in range(20)))
    assert len({each.last for each in reports}) == 1


async def test_a_server_that_does_not_reach_the_mark_is_not_compared(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(comparer, "LAG_MAX_S", 0.0)
    monkeypatch.setattr("registry.server.digests.local.WAIT_S", 0.5)
    async with cluster_of(3) as cluster:
        late = await cluster.follower()
        monkeypatch.setattr(late.driver._loop.applier, "apply", lambda entries: None)
        report = await compare(await cluster.leader())
        found = next(each for each in report.servers if each.id == late.id)
        assert (found.status, found.reason) == ("not-compared", "is too far behind the leader")


async def test_a_difference_outlasts_its_leader_restarts_and_silence() -> None:
    async with cluster_of(5) as cluster:
        leader = await cluster.leader()
        absent = await cluster.follower()
        await cluster.kill(absent)
        await plant(cluster, leader)
        expected = {leader.id: ("kv",)}
        assert different(await compare(leader)) == expected
        for member in cluster.alive:
            await cluster.kill(member)
        for member in cluster.members:
            if member is not leader:
                cluster.restart(member)
        await cluster.leader()
        assert different(await absent.server.ask(ReportCall())) == expected
        report = await compare(absent)
        assert different(report) == expected
        assert [each.reason for each in report.servers if each.reason] == ["does not answer"]


async def test_a_server_with_damaged_findings_learns_them_again(cluster: LocalCluster) -> None:
    await plant(cluster, victim := await cluster.follower())
    await compare(await cluster.leader())
    (batch := Batch()).put(comparer._FINDINGS_KEY, b"\x81")
    victim.store.write(batch)
    await cluster.kill(victim)
    cluster.restart(victim)
    await cluster.contact(victim)
    assert different(await victim.server.ask(ReportCall())) == {victim.id: ("kv",)}


async def test_a_caller_cannot_erase_a_difference(cluster: LocalCluster) -> None:
    """Without access control, each client agent can send the calls of servers."""
    leader = await cluster.leader()
    await plant(cluster, victim := await cluster.follower())
    await compare(leader)
    answers: dict[str, dict[str, bytes] | str] = {each.id: {} for each in cluster.members}
    forged = judge(ComparisonResults(), Comparison(2**63, "forged"), answers)
    for content in (forged, "stranger", leader.id, victim.id):
        with suppress(RemoteProtocolError):
            await leader.server.ask(ResultsCall.from_body(encode([content])))
    assert different(await leader.server.ask(ReportCall())) == {victim.id: ("kv",)}


async def test_a_comparison_that_cannot_start_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(data: bytes) -> None:
        raise EngineUnavailable("one", "it is down")

    async with cluster_of(3) as cluster:
        leader = await cluster.leader()
        with monkeypatch.context() as patch:
            patch.setattr(leader.driver, "mark", refuse)
            with pytest.raises(EngineUnavailable, match="it is down"):
                await leader.server.ask(CompareCall())
        assert {each.status for each in (await compare(leader)).servers} == {"equal"}


async def test_the_leader_compares_without_a_request(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("INTERVAL_S", "RETRY_S", "PAUSE_MIN_S"):
        monkeypatch.setattr(comparer, name, 0.05)
    async with cluster_of(3) as cluster:
        await plant(cluster, victim := await cluster.follower())
        verdicts_there = victim.server.comparer.verdicts
        await until(lambda: [each.id for each in verdicts_there() if each.finding.tables] != [])
        assert different(await victim.server.ask(ReportCall())) == {victim.id: ("kv",)}
