"""What the timeline records, what it folds, and what it keeps."""

import asyncio
import random
from collections.abc import Callable
from typing import Any, cast
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.features.timeline import storage
from registry.features.timeline.commands import (
    FOLDER_LIMIT,
    OUTPUT_MAX,
    SUBJECT_LIMIT,
    RecordEvent,
)
from registry.features.timeline.queries import (
    FIRST,
    LIMIT_MAX,
    CheckRecords,
    ReadTimeline,
)
from registry.features.timeline.storage import FREQUENT, WINDOW_MS, Entry
from registry.server.reads import read_runner as reading
from registry.state.acl.tables import save_token
from registry.state.authors import Author
from registry.state.base import Command, ReadOptions, Transaction, WriteOrigin
from registry.state.catalog.commands import Deregister, DeregisterMember, Register
from registry.state.catalog.history import HOUR_MS, history_of
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate, SessionDestroy
from registry.state.txn import KvOperation, Txn
from registry.storage.store import Store
from registry.testing.consensus import AlwaysLeader
from registry.values.acl import ANONYMOUS_ACCESSOR, Token
from registry.values.catalog import SERF_CHECK_ID, Check, Service
from support.agents.state import Replica, RowCounter, newest_replica
from support.timing.waiting import until


def entries(replica: Replica, **fields: Any) -> list[Entry]:
    found: list[Entry] = replica.ask(ReadTimeline(**{"limit": 1000, **fields})).entries
    return found


def actions(replica: Replica, *commands: Command) -> list[str]:
    """Apply commands, and return the kind and action of their entries."""
    after = (replica.index, 1 << 31)
    replica.apply_all(commands)
    return [f"{each.kind} {each.action}" for each in entries(replica, after=after)]


def status(text: str, check_id: str = "c", output: str = "") -> Register:
    check = Check(check_id=check_id, status=text, output=output)
    return Register(node="n", address="10.0.0.1", checks=(check,))


def write(key: str, number: int = 0, client: str = "10.0.0.9") -> KvSet:
    return KvSet(key=key.encode(), value=b"%d" % number, origin=WriteOrigin(client))


def test_changes_of_the_catalog_have_entries_and_repetitions_have_none() -> None:
    replica = newest_replica()
    check = Check(check_id="w", service_id="web", status="passing")
    web = Register(node="n", address="10.0.0.1", service=Service(name="web"), checks=(check,))
    assert actions(replica, status("passing", SERF_CHECK_ID), web) == [
        *("node registered", "member joined", "service registered")
    ]
    assert actions(replica, web, status("passing"), status("passing", output="new")) == []
    assert actions(replica, status("critical", output="x" * 4000)) == ["check critical"]
    assert len(entries(replica)[-1].output) == OUTPUT_MAX
    assert actions(replica, Deregister(node="n", check_id="c")) == ["check deregistered"]
    assert actions(replica, status("critical", SERF_CHECK_ID), DeregisterMember(node="n")) == [
        *("member failed", "service deregistered", "member left", "node deregistered")
    ]


def test_changes_of_keys_and_locks_have_entries() -> None:
    replica = newest_replica()
    assert actions(replica, write("a"), write("a"), KvDelete(key=b"a"), KvDelete(key=b"a")) == [
        *("key written", "key deleted")
    ]
    replica.apply(status("passing"))
    session = replica.apply(SessionCreate(node="n", node_checks=(), checks=())).id
    assert actions(replica, KvLock(key=b"a", session=session), SessionDestroy(id=session)) == [
        *("lock acquired", "lock released")
    ]
    replica.apply_all([write(f"tree/{number}") for number in range(5)])
    assert actions(replica, KvDeleteTree(prefix=b"tree/")) == ["key deleted"]
    assert entries(replica, prefix=b"tree/3")[-1].key == b"tree/"


@pytest.mark.parametrize(
    ("noise", "folded", "single"),
    [
        ("app/heartbeat", b"app/heartbeat", SUBJECT_LIMIT),
        ("app/{}", b"app/", FOLDER_LIMIT),
        ("app/jobs/{}/state", b"app/jobs/", 100),
    ],
)
def test_noise_is_folded_and_hides_no_edit_beside_it(
    noise: str, folded: bytes, single: int
) -> None:
    replica = newest_replica()
    replica.apply_all([write(noise.format(number), number) for number in range(300)])
    replica.apply_all([write("app/db/pool"), write(noise.format(0), -1, client="10.0.0.2")])
    *first, fold, edit, by_another = entries(replica)
    assert (len(first), fold.key, fold.count) == (single, folded, 300 - single)
    assert (edit.key, edit.count, by_another.count) == (b"app/db/pool", 0, 0)


def test_a_transaction_in_a_busy_folder_counts_each_key_and_stores_the_entry_once() -> None:
    def writing(numbers: range, reason: str) -> Txn:
        operations = tuple(KvOperation(verb="set", key=b"a/%d" % n) for n in numbers)
        return Txn(operations=operations, origin=WriteOrigin(reason=reason))

    replica = newest_replica()
    replica.apply(writing(range(FOLDER_LIMIT + 1), "first"))
    with patch.object(Transaction, "put", autospec=True, side_effect=Transaction.put) as put:
        replica.apply(writing(range(100, 110), "second"))
    assert sum(b"timeline-folds" in call.args[1] for call in put.call_args_list) == 1
    (merged,) = [each for each in entries(replica) if each.is_prefix]
    assert (merged.count, merged.position, merged.reason) == (11, (replica.index, 9), "second")


def test_a_source_has_one_entry_in_each_window_until_it_calms_down() -> None:
    replica = newest_replica()
    for window in range(3):
        replica.apply_all([write("a", 100 * window + number) for number in range(30)])
        replica.now_ms += WINDOW_MS - 1
        replica.apply(write("a", -1))
        replica.now_ms += 60_000
    replica.now_ms += WINDOW_MS
    replica.apply(write("a"))
    assert [each.count for each in entries(replica)][SUBJECT_LIMIT:] == [21, 31, 31, 0]


def test_a_storm_stays_within_its_budgets_and_pushes_out_no_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(storage, "BUDGETS", {"check": 20, "check" + FREQUENT: 20})
    monkeypatch.setattr(storage, "TRIMMED_AT_ONCE", 4)
    monkeypatch.setattr(storage, "FOLDS_MAX", 3)
    replica = newest_replica()
    replica.apply(write("db/pool"))
    for text in ("critical", "passing") * 10:
        replica.apply_all([status(text, f"c{number}") for number in range(10)])
    found = entries(replica)
    assert found[0].key == b"db/pool"
    assert 20 + 20 <= sum(each.kind == "check" for each in found) < 24 + 24 + 3
    assert found[-1].index == replica.index


def instance(number: int) -> Register:
    return Register(node="n", address="10.0.0.1", service=Service(name="job", id=f"job{number}"))


def acl_change(number: int) -> Command:
    origin = WriteOrigin("10.0.0.8")
    return RecordEvent(kind="acl", action="created", node=str(number), origin=origin)


@pytest.mark.parametrize(
    ("rare", "noise"),
    [
        (write("db/pool"), lambda n: write(f"hosts/{n % 4}", n, client=f"10.1.0.{n % 4}")),
        (write("db/pool"), lambda n: write(f"{n}/state", client="10.1.0.1")),
        (status("critical"), lambda n: status(("critical", "passing")[n % 2], f"c{n % 3}")),
        (Register(node="n", address="10.0.0.1", service=Service(name="db")), instance),
        (RecordEvent(kind="acl", action="changed"), acl_change),
    ],
    ids=["heartbeats of many hosts", "many prefixes", "slow flapping", "new instances", "tokens"],
)
def test_steady_noise_below_the_limits_pushes_out_no_rare_entry(
    rare: Command, noise: Callable[[int], Command], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "BUDGETS", {})
    monkeypatch.setattr(storage, "_BUDGET", 40)
    monkeypatch.setattr(storage, "GROUP_RARE_MAX", 30)
    monkeypatch.setattr(storage, "TRIMMED_AT_ONCE", 4)
    replica = newest_replica()
    replica.apply(rare)
    first = entries(replica)
    for number in range(150):
        replica.now_ms += 60_000
        replica.apply(noise(number))
    found = entries(replica)
    assert found[: len(first)] == first
    assert found[-1].index == replica.index
    assert len(found) < 100


def test_a_source_is_rare_again_after_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage, "BUDGETS", {"key" + FREQUENT: 0})
    monkeypatch.setattr(storage, "TRIMMED_AT_ONCE", 1)
    replica = newest_replica()
    for pause_ms, kept in ((0, 5), (WINDOW_MS, 5), (2 * WINDOW_MS, 10)):
        replica.now_ms += pause_ms
        replica.apply_all([write("a", number) for number in range(5)])
        assert len(entries(replica)) == kept


def test_the_size_is_bounded_under_500_status_changes_a_second(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One second at that rate in each of three hours. The budgets are 1 % of the real ones."""
    monkeypatch.setattr(storage, "BUDGETS", {name: n // 100 for name, n in storage.BUDGETS.items()})
    monkeypatch.setattr(storage, "FOLDS_MAX", 8)
    replica = newest_replica()
    sizes = []
    replica.apply(write("db/pool"))
    for _ in range(3):
        for text in ("critical", "passing") * 5:
            replica.apply_all([replace(status(text), node=f"n{number}") for number in range(50)])
            replica.now_ms += 100
        replica.now_ms += HOUR_MS
        sizes.append(len(replica.dump()))
    assert max(sizes) < 100_000  # with all 1,500 entries, it would be twice as much
    assert entries(replica)[0].key == b"db/pool"


def test_the_deletion_of_a_busy_key_wakes_readers_at_once() -> None:
    replica = newest_replica()
    replica.apply_all([write("a", number) for number in range(SUBJECT_LIMIT + 2)])
    for command in (KvDelete(key=b"a", origin=write("a").origin), write("a")):
        with replica.machine.topics.waiting((storage.TOPIC,)) as waiter:
            replica.apply(command)
            assert waiter.event.is_set()


def test_an_instance_that_moves_to_another_service_has_an_entry_in_both() -> None:
    replica = newest_replica()
    for name in ("old", "new"):
        replica.apply(Register(node="n", address="10.0.0.1", service=Service(name=name, id="i")))
    assert [each.action for each in entries(replica, service="old")][1:] == ["deregistered"]
    assert [each.action for each in entries(replica, service="new")] == ["registered"]


@pytest.mark.parametrize(("description", "shown"), [("eve", "eve"), ("", "no description")])
def test_what_a_sender_claims_is_cut_and_never_replaces_its_token(
    description: str, shown: str
) -> None:
    replica = newest_replica()
    long = "ann" + " " * 20_000
    tx = Transaction(replica.machine.reader, replica.index)
    save_token(tx, Token(accessor_id="e", secret_id="s", description=description))
    cast("Store", replica.machine.reader).write(tx.batch())
    origin = WriteOrigin(long, long, long, accessor="e", via=long)
    replica.apply_all([KvSet(key=b"a", value=b"%d" % n, origin=origin) for n in range(12)])
    author = entries(replica)[-1].author
    assert author is not None
    assert author.description.endswith(f" ({shown})")
    assert len(replica.dump()) < len(long)


@pytest.mark.parametrize(
    ("accessor", "rules", "expected"),
    [
        ("a", "", Author("", "a", "10.0.0.9")),
        ("a", 'node "n" { policy = "read" }', Author("", "a", "10.0.0.9", "n")),
        (ANONYMOUS_ACCESSOR, "", None),
    ],
    ids=["own", "own with its node", "anonymous"],
)
def test_a_token_sees_only_itself_as_an_author(
    accessor: str, rules: str, expected: Author | None
) -> None:
    replica = newest_replica()
    replica.apply(KvSet(key=b"a", origin=WriteOrigin("10.0.0.9", accessor=accessor, via="n")))
    parsed = parse_rules(f'key "a" {{ policy = "read" }} {rules}', "p")
    _, page = ReadTimeline().run_as(Permissions(parsed, accessor=accessor), replica.machine.reader)
    assert page.entries[0].author == expected


def test_hidden_entries_change_neither_index_nor_paging() -> None:
    replica = newest_replica()
    permissions = Permissions(parse_rules('key "a" { policy = "read" }', "p"))
    replica.apply_all([write("hidden1"), write("a")])
    index = replica.index
    replica.apply_all([write("hidden2"), status("critical")])
    for query in (ReadTimeline(limit=1), ReadTimeline(limit=1, after=FIRST)):
        found, page = query.run_as(permissions, replica.machine.reader)
        assert (found, page.has_more, page.entries[0].key) == (index, False, b"a")


def test_a_read_is_bounded_and_scans_nothing_without_permissions() -> None:
    replica = newest_replica()
    replica.apply_all([write(f"k{number}", client=f"c{number}") for number in range(LIMIT_MAX + 1)])
    page = replica.ask(ReadTimeline(limit=10**6))
    assert (len(page.entries), page.has_more) == (LIMIT_MAX, True)
    reader = RowCounter(replica.machine.reader)
    assert (ReadTimeline().run_as(NO_PERMISSIONS, reader)[1].entries, reader.rows) == ([], 0)


def test_a_leader_with_a_wrong_clock_erases_nothing() -> None:
    replica = newest_replica()
    for key, step in ("before", 0), ("during", 8), ("after", -8):
        replica.now_ms += step * 24 * HOUR_MS
        replica.apply(write(key))
    assert {each.key for each in entries(replica)} == {b"before", b"during", b"after"}


def test_availability_is_the_share_of_the_last_day() -> None:
    replica = newest_replica()
    for text, hours in (("passing", 2), ("critical", 2), ("warning", 4)):
        replica.apply(status(text))
        replica.now_ms += hours * HOUR_MS
    asked = (CheckRecords(now_ms=replica.now_ms + hours * HOUR_MS) for hours in (0, 24))
    assert [replica.ask(query)[0].past.availability for query in asked] == [0.75, 1.0]


@pytest.mark.parametrize(
    ("output", "critical_ms", "availability"),
    [("", 10_000, 1.0), ("refused", 10_000, 0.5), ("", HOUR_MS, 0.5)],
    ids=["no result yet", "a failure", "no result for long"],
)
def test_the_wait_for_a_first_result_is_no_downtime(
    output: str, critical_ms: int, availability: float
) -> None:
    replica = newest_replica()
    replica.apply_all([status("critical"), status("critical", output=output)])
    replica.now_ms += critical_ms
    replica.apply(status("passing"))
    (record,) = replica.ask(CheckRecords(now_ms=replica.now_ms + critical_ms))
    assert record.past.availability == availability


def test_a_service_has_the_failures_of_its_nodes_since_it_runs_there() -> None:
    replica = newest_replica()
    failed = status("critical", SERF_CHECK_ID)
    replica.apply_all([status("warning"), instance(1), replace(failed, node="other"), failed])
    replica.apply_all([status("critical"), status("critical", "_node_maintenance")])
    assert [f"{each.kind} {each.action}" for each in entries(replica, service="job")] == [
        *("service registered", "member failed", "check critical", "maintenance enabled")
    ]
    only_nodes = Permissions(parse_rules('node_prefix "" { policy = "read" }', "p"))
    assert ReadTimeline(service="job").run_as(only_nodes, replica.machine.reader)[1].entries == []


def test_a_folded_folder_is_hidden_if_a_key_in_it_is() -> None:
    replica = newest_replica()
    replica.apply_all([write(f"app/secret{number}") for number in range(FOLDER_LIMIT + 5)])
    rules = 'key_prefix "app/" { policy = "read" } key_prefix "app/secret" { policy = "deny" }'
    permissions = Permissions(parse_rules(rules, "p"))
    assert ReadTimeline().run_as(permissions, replica.machine.reader)[1].entries == []


def test_replicas_are_equal_whatever_their_batches_and_restarts() -> None:
    one = newest_replica()
    rng = random.Random(1)
    for number in range(300):
        one.now_ms += rng.choice((1, 1, 5000, 20_000))
        check = status(rng.choice(("passing", "critical")))
        refused = Register(node="")
        one.apply(rng.choice((write("a", number), write(f"b/{number}"), check, refused)))
    other = Replica()
    for at in range(0, len(one.log), 7):
        other.machine.apply(one.log[at : at + 7])
        other.machine.restore([other.dump()])  # forgets what is decoded
    assert other.checksum() == one.checksum()
    assert {each.count > 1 for each in entries(one, after=FIRST)} == {False, True}


async def test_a_waiting_read_rests_between_scans_that_find_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = newest_replica()
    scans = []
    run = reading.Reads._run

    async def long_scan(*arguments: Any) -> Any:
        scans.append(replica.index)
        await asyncio.sleep(0.005)
        return await run(*arguments)

    monkeypatch.setattr(reading.Reads, "_run", long_scan)
    monkeypatch.setattr(ReadTimeline, "rest_factor", ReadTimeline.rest_factor * 10**9)
    monkeypatch.setattr(reading, "REST_MAX_S", 3600)
    monkeypatch.setattr(reading, "RESET_WAIT_S", 3600)
    machine = replica.machine
    reads = reading.Reads(
        machine,
        AlwaysLeader(machine),
        hold_timeout_s=1,
        access=None,
        acl_mode_check=None,
        has_own_checks=None,
    )
    options = ReadOptions(min_index=1000, wait_ms=3_600_000)
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(reads.read(ReadTimeline(service="web"), options))
        await until(lambda: reads.blocking)
        replica.apply(write("first"))
        await until(lambda: reads.blocking and len(scans) == 2)
        for number in range(10):
            replica.apply(write(f"k{number}"))
            await asyncio.sleep(0)
        waiting.cancel()
    assert len(scans) == 2


def test_a_token_with_many_services_pushes_out_only_its_own_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(storage.BUDGETS, "service", 20)
    replica = Replica()
    for name in ("calm", *(f"loud{number}" for number in range(200))):
        origin = WriteOrigin(accessor=name[:4])
        replica.apply(Register(node="n", address="a", service=Service(name=name), origin=origin))
    names = [each.service for each in entries(replica, kinds=("service",))]
    assert (names.count("calm"), names[-1]) == (1, "loud199")
    assert 20 <= len(names) < 20 + storage.TRIMMED_AT_ONCE


@pytest.mark.parametrize(("digit", "changes"), [("2", 1), ("1", 2)], ids=["new id", "same id"])
def test_a_rebuilt_node_has_not_failed(digit: str, changes: int) -> None:
    replica = newest_replica()
    for text, last in (("passing", "1"), ("critical", "1"), ("passing", digit)):
        node_id = f"11111111-2222-3333-4444-55555555555{last}"
        replica.apply(replace(status(text, SERF_CHECK_ID), id=node_id))
    history = history_of(replica.machine.reader, Check(node="n", check_id=SERF_CHECK_ID))
    assert history is not None
    assert len(history.changes_ms) == changes
