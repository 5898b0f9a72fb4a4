"""Lets a new session wait until the leader has registered its node.

The leader registers a node shortly after the first election, or after its agent has joined. A
program that starts at that moment may ask for a session before the node exists.
"""

import time
from typing import Any

from registry.runtime.tasks import is_set_within
from registry.server.peers.members import MemberPool
from registry.server.writes.steps import Proceed, Write
from registry.state.catalog.records import get_check, node_checks_topic
from registry.state.machine import StateMachine
from registry.state.sessions import SessionCreate
from registry.values.catalog import SERF_CHECK_ID
from registry.values.members import MemberStatus

#: How long a new session waits for its node to be registered before it is refused.
WAIT_S = 5.0


async def wait_for_node(
    machine: StateMachine, pool: MemberPool, write: Write, proceed: Proceed
) -> Any:
    assert isinstance(write.command, SessionCreate)
    node = write.command.node
    ends_s = time.monotonic() + WAIT_S
    while get_check(machine.reader, node, SERF_CHECK_ID) is None and _is_alive(pool, node):
        with machine.topics.waiting((node_checks_topic(node),)) as changed:
            if not await is_set_within(changed.event, ends_s - time.monotonic()):
                break
    return await proceed(write)


def _is_alive(pool: MemberPool, node: str) -> bool:
    return any(each.name == node and each.status is MemberStatus.ALIVE for each in pool.members())
