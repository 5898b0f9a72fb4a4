"""Finds checks whose status changes often."""

from __future__ import annotations

from registry.features.console.state.flapping import (
    FlappingCheck,
    FlappingChecks,
)
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.history import FLAPPING_CHANGES_MIN as CHANGES_MIN
from registry.state.catalog.history import FLAPPING_WINDOW_MS as WINDOW_MS
from registry.state.txn import CheckOperation, KvOperation, Txn
from registry.values.catalog import Check
from support.state import Replica, newest_replica

MINUTE = 60_000


def change_status(replica: Replica, check_id: str, changes: int, *, apart_ms: int = MINUTE) -> None:
    """Register a check, then change its status `changes` times."""
    for number in range(changes + 1):
        status = ("critical", "passing")[number % 2]
        check = Check(check_id=check_id, name="Web", status=status)
        assert replica.apply(Register(node="N1", address="10.0.0.1", checks=(check,))) is True
        replica.now_ms += apart_ms


def found(replica: Replica) -> list[FlappingCheck]:
    query = FlappingChecks(now_ms=replica.now_ms)
    answer: list[FlappingCheck] = replica.ask(query)
    return answer


def test_a_check_flaps_from_the_fourth_change_on() -> None:
    replica = newest_replica()
    change_status(replica, "calm", CHANGES_MIN - 1)
    began = replica.now_ms + MINUTE
    change_status(replica, "Wild", CHANGES_MIN)
    assert found(replica) == [
        FlappingCheck(
            node="N1", check_id="Wild", name="Web", service_name="", changes=4, since_ms=began
        )
    ]


def test_slow_changes_and_old_ones_do_not_count() -> None:
    replica = newest_replica()
    change_status(replica, "slow", 20, apart_ms=WINDOW_MS // 3)
    assert found(replica) == []
    change_status(replica, "quick", 5, apart_ms=1)
    assert len(found(replica)) == 1
    replica.now_ms += WINDOW_MS
    assert found(replica) == []


def test_a_write_with_the_same_status_does_not_count() -> None:
    replica = newest_replica()
    for output in "abcdefgh":
        check = Check(check_id="c", name="c", status="passing", output=output)
        replica.apply(Register(node="n", address="10.0.0.1", checks=(check,)))
    assert found(replica) == []


def test_a_refused_command_does_not_count() -> None:
    replica = newest_replica()
    change_status(replica, "c", 0)
    bad = Check(check_id="x", name="x", service_id="none")
    for number in range(10):
        check = Check(check_id="c", name="c", status=("passing", "critical")[number % 2])
        replica.apply(Register(node="N1", address="10.0.0.1", checks=(check, bad)))
    assert found(replica) == []


def test_a_failed_transaction_does_not_count() -> None:
    replica = newest_replica()
    change_status(replica, "c", 0)
    fails = KvOperation(verb="check-index", key=b"none", index=1)
    for number in range(10):
        check = Check(node="N1", check_id="c", name="c", status=("passing", "critical")[number % 2])
        outcome = replica.apply(Txn(operations=(CheckOperation(verb="set", check=check), fails)))
        assert [error.op_index for error in outcome.errors] == [1]
    assert found(replica) == []


def test_a_deleted_check_is_not_listed() -> None:
    replica = newest_replica()
    change_status(replica, "c", 9)
    replica.apply(Deregister(node="N1"))
    assert found(replica) == []


def test_a_check_that_has_calmed_down_can_flap_again() -> None:
    replica = newest_replica()
    change_status(replica, "c", 5, apart_ms=1)
    replica.now_ms += WINDOW_MS
    change_status(replica, "c", 1, apart_ms=1)
    assert found(replica) == []
    change_status(replica, "c", 1, apart_ms=1)
    assert [check.changes for check in found(replica)] == [4]
