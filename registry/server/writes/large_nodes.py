"""Splits the removal of a large node into small commands, so that no command takes long.

A node may have thousands of services, and thousands of sessions may end with it or with one of its
checks. One command for all of that would block every server while it is applied. So the leader
first proposes the same work in groups, and the original command finds little left to do. If
leadership is lost in between, the caller gets an error and repeats the command at the next leader.

The parts cannot be undone, so a command that may be refused is never split.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from registry.runtime.tasks import task_group
from registry.runtime.write_outcome import has_written
from registry.state.base import Refused, Transaction, WriteCommand
from registry.state.catalog.commands import Deregister, DeregisterMember, Register
from registry.state.catalog.records import (
    checks_of_node,
    fold,
    get_check,
    get_node,
    services_of_node,
)
from registry.state.locks import held_keys
from registry.state.machine import StateMachine
from registry.state.sessions import (
    SessionDestroy,
    detach_sessions_of_checks,
    sessions_of_check,
    sessions_of_node,
)
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL
from registry.values.session import Session

#: Removing a node takes one small command per service, check and session if there are more than
#: this many. A failing check that ends as many sessions is split too. The commands are proposed in
#: groups of this size, because a whole group may be applied in one iteration of the event loop.
GROUP_MAX: Final = 32

#: When sizing a group, this many locks count as one service, because removing them takes as long.
_LOCKS_EACH: Final = 4


def is_large(command: Deregister | Register, reader: Reader) -> bool:
    """Whether `command` has more parts than fit into one group."""
    return next(islice(_parts(command, reader), GROUP_MAX, None), None) is not None


async def propose_in_groups(
    command: Deregister | Register,
    machine: StateMachine,
    propose: WriteCommand,
) -> None:
    """Propose most of the work of `command` in small groups.

    Does nothing if the work is small, or if the current state would refuse the command.
    """
    if not is_large(command, machine.reader):
        return
    if isinstance(command, Register) and _is_refused(command, machine):
        return
    has_written.set(True)  # the parts would set it only in their own tasks
    snapshot = machine.snapshot()  # a snapshot, so that new registrations cannot make this endless
    try:
        for group in _groups(_parts(command, snapshot), machine.reader):
            async with task_group() as tasks:
                for part in group:
                    tasks.create_task(propose(part))
    finally:
        snapshot.close()


def _is_refused(command: Register, machine: StateMachine) -> bool:
    """Try the command on a copy of the state, without the slow work of ending sessions."""
    tx = Transaction(machine.reader, machine.index + 1)
    detach_sessions_of_checks(tx, command.node)
    return isinstance(command.apply(tx), Refused)


def _parts(command: Deregister | Register, reader: Reader) -> Iterator[Deregister | SessionDestroy]:
    """The small commands that together have the effect of `command`."""
    if isinstance(command, Register):
        yield from _destroy_commands(_ending_sessions(command, reader))
        return
    if command.service_id or command.check_id or get_node(reader, command.node) is None:
        return
    spares_ttl = isinstance(command, DeregisterMember)
    sessions = sessions_of_node(reader, command.node)
    yield from _destroy_commands(s for s in sessions if not (spares_ttl and s.outlives_node()))
    # Remove a service and its checks together: without its failing checks it would look healthy.
    for service in services_of_node(reader, command.node):
        yield Deregister(node=command.node, service_id=service.id, origin=command.origin)
    for check in checks_of_node(reader, command.node):
        if not check.service_id:
            yield Deregister(node=command.node, check_id=check.check_id, origin=command.origin)


def _ending_sessions(command: Register, reader: Reader) -> Iterator[Session]:
    """The sessions that a valid registration ends, even if other writes overtake it.

    Another write can make a plain check update invalid by removing a service that the update names.
    That is harmless only for the checks of that service, whose sessions then end anyway.
    """
    if command.service is not None or not command.skip_node_update:
        return
    services = {fold(check.service_id) for check in command.checks if check.service_id}
    for check in command.checks:
        if (check.status or CRITICAL) == CRITICAL:
            stored = get_check(reader, command.node, check.check_id or check.name)
            if stored is not None and services <= {fold(stored.service_id)}:
                yield from sessions_of_check(reader, command.node, stored.check_id)


def _destroy_commands(sessions: Iterable[Session]) -> Iterator[SessionDestroy]:
    return (SessionDestroy(id=session.id) for session in sessions)


def _groups(
    parts: Iterable[Deregister | SessionDestroy], reader: Reader
) -> Iterator[list[Deregister | SessionDestroy]]:
    group: list[Deregister | SessionDestroy] = []
    weight = 0
    for part in parts:
        group.append(part)
        weight += 1
        if isinstance(part, SessionDestroy):
            most = GROUP_MAX * _LOCKS_EACH
            weight += len(held_keys(reader, part.id, most)) // _LOCKS_EACH
        if weight >= GROUP_MAX:
            yield group
            group = []
            weight = 0
    if group:
        yield group
