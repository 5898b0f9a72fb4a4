"""The removal of a large node is split into groups, so that the last command has little to do."""

from typing import Any

import pytest

from registry.errors import OutcomeUnknown, Overloaded
from registry.runtime.write_outcome import error_for_caller, has_written
from registry.server.writes.large_nodes import GROUP_MAX, propose_in_groups
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, DeregisterMember, Register
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.records import get_node, services_of_node
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate, SessionList
from registry.values.catalog import Check, Service
from support.agents.state import Replica

FAILED = Register(node="n", skip_node_update=True, checks=(Check(name="alive", status="critical"),))


class Leader:
    """Applies commands at once and counts the proposals."""

    def __init__(self) -> None:
        self.replica = Replica()
        self.proposed: list[Command] = []
        alive = Check(name="alive", status="passing")
        self.replica.apply(Register(node="n", address="10.0.0.1", checks=(alive,)))

    async def propose(self, command: Command) -> Any:
        self.proposed.append(command)
        result = self.replica.apply(command)
        # No instance is ever visible without its failing check.
        assert self.replica.ask(ServiceHealth(name="web", passing_only=True)) == []
        return result

    def add_services(self, count: int) -> None:
        for number in range(count):
            name = f"web-{number}"
            check = Check(check_id=name, name="c", status="critical", service_id=name)
            service = Service(id=name, name="web")
            register = Register(node="n", skip_node_update=True, service=service, checks=(check,))
            assert self.replica.apply(register) is True

    def add_sessions(self, count: int, *, locks_each: int = 0) -> None:
        for number in range(count):
            session = self.replica.apply(SessionCreate(node="n", node_checks=("alive",))).id
            for at in range(locks_each):
                assert self.replica.apply(KvLock(key=b"%d/%d" % (number, at), session=session))


async def test_a_small_node_is_removed_by_one_command() -> None:
    leader = Leader()
    leader.add_services(GROUP_MAX - 2)
    await propose_in_groups(Deregister(node="n"), leader.replica.machine, leader.propose)
    assert leader.proposed == []


async def test_services_and_sessions_of_a_large_node_are_removed_first() -> None:
    leader = Leader()
    leader.add_services(100)
    leader.add_sessions(50, locks_each=2)
    await propose_in_groups(Deregister(node="n"), leader.replica.machine, leader.propose)
    assert len(leader.proposed) == 100 + 50 + 1  # plus the check of the node
    assert leader.replica.ask(SessionList()) == []
    assert list(services_of_node(leader.replica.machine.reader, "n")) == []
    assert get_node(leader.replica.machine.reader, "n") is not None


@pytest.mark.parametrize(
    ("command", "is_split"),
    [
        pytest.param(FAILED, True, id="a-node-that-fails"),
        pytest.param(Deregister(node="n", service_id="web-1"), False, id="one-service"),
        pytest.param(
            Register(node="n", address="10.0.0.1", checks=FAILED.checks), False, id="may-be-refused"
        ),
    ],
)
async def test_sessions_are_destroyed_first_only_if_the_command_cannot_be_refused(
    command: Command, is_split: bool
) -> None:
    leader = Leader()
    leader.add_sessions(100)
    await propose_in_groups(command, leader.replica.machine, leader.propose)
    assert len(leader.replica.ask(SessionList())) == (0 if is_split else 100)


async def test_no_session_ends_first_if_another_write_could_still_cause_a_refusal() -> None:
    leader = Leader()
    leader.add_services(1)
    leader.add_sessions(GROUP_MAX + 1)
    checks = (*FAILED.checks, Check(name="other", service_id="web-0"))
    command = Register(node="n", skip_node_update=True, checks=checks)
    await propose_in_groups(command, leader.replica.machine, leader.propose)
    leader.replica.apply(Deregister(node="n", service_id="web-0"))
    assert "Missing service" in leader.replica.apply(command).reason
    assert len(leader.replica.ask(SessionList())) == GROUP_MAX + 1


@pytest.mark.parametrize("count", [GROUP_MAX, GROUP_MAX + 1])
async def test_removing_an_unknown_node_ends_no_session_that_has_outlived_it(count: int) -> None:
    leader = Leader()
    session = SessionCreate(node="n", ttl="10s", ttl_ns=10**10, node_checks=())
    leader.replica.apply_all([*[session] * count, DeregisterMember(node="n")])
    await propose_in_groups(Deregister(node="n"), leader.replica.machine, leader.propose)
    leader.replica.apply(Deregister(node="n"))
    assert len(leader.replica.ask(SessionList())) == count


@pytest.mark.parametrize(
    ("count", "error"), [(GROUP_MAX, Overloaded), (GROUP_MAX + 1, OutcomeUnknown)]
)
async def test_overload_after_a_part_is_not_reported_as_a_refusal(count: int, error: type) -> None:
    leader = Leader()
    leader.add_sessions(count)
    has_written.set(False)
    await propose_in_groups(FAILED, leader.replica.machine, leader.propose)
    assert type(error_for_caller(Overloaded("the queue is full"))) is error
