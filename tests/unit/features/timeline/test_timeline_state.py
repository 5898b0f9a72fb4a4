"""What the timeline records, what it folds, and what it keeps."""

from __future__ import annotations

import random
from typing import Any

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.features.timeline import storage
from registry.features.timeline.queries import FIRST, CheckRecords, ReadTimeline
from registry.features.timeline.recording import FOLDER_LIMIT, OUTPUT_MAX, SUBJECT_LIMIT
from registry.features.timeline.storage import AGE_MS_MAX, BUSY, WINDOW_MS, Entry
from registry.state.base import Command, WriteOrigin
from registry.state.catalog.commands import Deregister, DeregisterMember, Register
from registry.state.catalog.history import HOUR_MS
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.level import HISTORY_LEVEL, RaiseLevel
from registry.state.locks import KvLock
from registry.state.sessions import SessionCreate, SessionDestroy
from registry.values.catalog import SERF_CHECK_ID, Check, Service
from support.state import Replica, newest_replica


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


def test_nothing_is_recorded_before_all_servers_have_the_level() -> None:
    replica = Replica()
    replica.apply_all([write("a"), status("passing"), status("critical")])
    assert b"timeline" not in replica.dump()
    assert b"history" not in replica.dump()
    assert replica.ask(CheckRecords(now_ms=replica.now_ms))[0].since_ms is None
    assert actions(replica, RaiseLevel(to=HISTORY_LEVEL), write("b")) == ["key written"]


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
    monkeypatch.setattr(storage, "BUDGETS", {"check": 20, BUSY: 20})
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


def test_old_entries_are_removed_and_the_time_of_a_status_stays() -> None:
    replica = newest_replica()
    began = replica.now_ms
    replica.apply_all([status("passing"), status("critical")])
    replica.now_ms += AGE_MS_MAX + 1
    replica.apply(write("a"))
    assert [each.kind for each in entries(replica)] == ["key"]
    (record,) = replica.ask(CheckRecords(now_ms=replica.now_ms))
    assert (record.since_ms, record.availability, record.changes) == (began, 0.0, 0)


def test_availability_is_the_share_of_the_last_day() -> None:
    replica = newest_replica()
    for text, hours in (("passing", 2), ("critical", 2), ("warning", 4)):
        replica.apply(status(text))
        replica.now_ms += hours * HOUR_MS
    asked = (CheckRecords(now_ms=replica.now_ms + hours * HOUR_MS) for hours in (0, 24))
    assert [replica.ask(query)[0].availability for query in asked] == [0.75, 1.0]


def test_a_folded_folder_is_hidden_if_a_key_in_it_is() -> None:
    replica = newest_replica()
    replica.apply_all([write(f"app/secret{number}") for number in range(FOLDER_LIMIT + 5)])
    rules = 'key_prefix "app/" { policy = "read" } key_prefix "app/secret" { policy = "deny" }'
    permissions = Permissions(parse_rules(rules, "p"))
    assert ReadTimeline().run_as(permissions, replica.machine.reader)[1].entries == []


def test_replicas_are_equal_whatever_their_batches_and_restarts() -> None:
    one, rng = newest_replica(), random.Random(1)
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
