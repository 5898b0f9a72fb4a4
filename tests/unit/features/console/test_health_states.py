"""The health of services and nodes: flapping, recoveries, and availability."""

import pytest

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.features.console.state.health import NodeStates, ServiceStates
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.history import FLAPPING_CHANGES_MIN as CHANGES_MIN
from registry.state.catalog.history import FLAPPING_WINDOW_MS as WINDOW_MS
from registry.state.catalog.history import HOUR_MS
from registry.state.txn import CheckOperation, KvOperation, Txn
from registry.values.catalog import Check, Service
from registry.values.text.times import time_of
from support.agents.state import Replica, RowCounter, newest_replica

MINUTE = 60_000


def change_status(replica: Replica, check_id: str, changes: int, *, apart_ms: int = MINUTE) -> None:
    """Register a check, then change its status `changes` times."""
    for number in range(changes + 1):
        status = ("critical", "passing")[number % 2]
        check = Check(check_id=check_id, name="Web", status=status)
        assert replica.apply(Register(node="N1", address="10.0.0.1", checks=(check,))) is True
        replica.now_ms += apart_ms


def found(replica: Replica) -> list[str]:
    """The ids of the flapping checks that decide about their nodes."""
    return [
        each.check_id for each in replica.ask(NodeStates(now_ms=replica.now_ms)) if each.flapping
    ]


def test_a_check_flaps_from_the_fourth_change_on() -> None:
    replica = newest_replica()
    change_status(replica, "calm", CHANGES_MIN - 1)
    assert found(replica) == []
    replica.apply(Deregister(node="N1"))
    change_status(replica, "Wild", CHANGES_MIN)
    assert found(replica) == ["Wild"]


def test_slow_changes_and_old_ones_do_not_count() -> None:
    replica = newest_replica()
    change_status(replica, "slow", 20, apart_ms=WINDOW_MS // 3)
    assert found(replica) == []
    replica.apply(Deregister(node="N1"))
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
    assert found(replica) == ["c"]


def report(replica: Replica, node: str, status: str, then_ms: int = 0) -> None:
    """Register an instance of `web` with this status, and let some time pass."""
    check = Check(check_id="c", name="c", service_id="web", status=status, output="said")
    service = Service(id="web", name="web")
    replica.apply(Register(node=node, address="10.0.0.1", service=service, checks=(check,)))
    replica.now_ms += then_ms


def test_a_short_failure_is_a_recovery_for_an_hour() -> None:
    replica = newest_replica()
    report(replica, "a", "passing")
    report(replica, "b", "passing", 270_000)
    report(replica, "a", "critical", 30_000)
    report(replica, "a", "passing")
    (web,) = replica.ask(ServiceStates(now_ms=replica.now_ms))
    assert (web.status, web.availability) == ("passing", 1)
    assert (web.recovery.node, web.recovery.downtime_s) == ("a", 30)
    assert web.since == web.recovery.since == time_of(replica.now_ms)
    (web,) = replica.ask(ServiceStates(now_ms=replica.now_ms + HOUR_MS))
    assert web.recovery is None


@pytest.mark.parametrize("statuses", ["critical passing", "passing warning passing"])
def test_a_start_and_the_end_of_a_warning_are_no_recoveries(statuses: str) -> None:
    replica = newest_replica()
    for status in statuses.split():
        report(replica, "a", status, 5000)
    assert replica.ask(ServiceStates(now_ms=replica.now_ms))[0].recovery is None


def test_a_service_that_is_all_in_maintenance_is_not_available() -> None:
    replica = newest_replica()
    report(replica, "a", "passing")
    planned = Check(check_id="_node_maintenance", name="m", status="critical")
    replica.apply(Register(node="a", address="10.0.0.1", checks=(planned,)))
    (web,) = replica.ask(ServiceStates(now_ms=replica.now_ms + HOUR_MS))
    assert (web.status, web.healthy, web.availability) == ("critical", 0, 0)


def test_a_token_pays_only_for_the_checks_that_it_may_read() -> None:
    replica = newest_replica()
    for node in range(50):
        report(replica, f"n{node}", "passing")
    replica.apply(Register(node="n0", address="10.0.0.1", service=Service(id="db", name="db")))
    rules = 'service "db" { policy = "read" } node_prefix "" { policy = "read" }'
    weak = Permissions(parse_rules(rules, "p"))
    for permissions, names, rows_max in (NO_PERMISSIONS, [], 10), (weak, ["db"], 70):
        reader = RowCounter(replica.machine.reader)
        _, services = ServiceStates(now_ms=replica.now_ms).run_as(permissions, reader)
        assert [each.name for each in services] == names
        assert reader.rows <= rows_max
