"""A refused write changes nothing, even if it is large enough to be split."""

import random
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from msgspec.structs import replace

from registry.errors import OutOfRange, TooLarge
from registry.server.writes import large_nodes
from registry.state import kv, locks
from registry.state.backup.dump import STATE_STOP
from registry.state.base import Command, Refused
from registry.state.catalog.commands import Register
from registry.state.indexes import APPLIED
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate, SessionList
from registry.state.txn import CheckOperation, KvOperation, NodeOperation, Txn, TxnOutcome
from registry.storage.keys import STATE
from registry.values.catalog import Check, Node, Service
from support.agents.servers import LocalServer, steady_cluster_of

CHECKS = (
    Check(node="n", check_id="c", name="c", status="passing"),
    Check(node="n", check_id="up", name="up", status="passing", service_id="web"),
)
FAILING = [replace(check, status=status) for check in CHECKS for status in ("critical", "")]


def adding(*checks: Check) -> Callable[[Register], Register]:
    return lambda command: replace(command, checks=(*command.checks, *checks))


#: Each function turns a valid registration into one that is refused.
MISTAKES: list[Callable[[Register], Register]] = [
    adding(Check(name="c", service_id="gone")),
    adding(Check(name="c", node="another")),
    adding(Check(name="")),
    adding(Check(name="c", output="\ud800")),
    adding(Check(name="c", modify_index=1 << 64)),
    adding(*(Check(name=f"long-{at}", output="x" * 60_000) for at in range(40))),
    lambda command: replace(command, id="no-uuid"),
    lambda command: replace(command, skip_node_update=False),
    lambda command: replace(command, service=Service(name="web", address="0.0.0.0")),
]


def registration(rng: random.Random) -> Register:
    checks = rng.sample(FAILING, rng.randint(1, 2))
    return Register(node="n", skip_node_update=True, checks=tuple(checks))


def refused_write(rng: random.Random) -> Command:
    if rng.random() < 0.8:
        command = rng.choice(MISTAKES)(registration(rng))
        return replace(command, checks=tuple(rng.sample(command.checks, len(command.checks))))
    operations = [
        KvOperation(verb="delete-tree", key=b"locks/"),
        NodeOperation(verb="delete", node=Node(node="n")),
        *(CheckOperation(verb=rng.choice(["set", "delete"]), check=each) for each in FAILING),
    ]
    return Txn(operations=(*rng.sample(operations, 2), KvOperation(verb="get", key=b"missing")))


@pytest.fixture
async def leader() -> AsyncIterator[LocalServer]:
    async with steady_cluster_of(1) as cluster:
        found = await cluster.leader()
        node = Register(node="n", address="10.0.0.1", service=Service(name="web"), checks=CHECKS)
        assert await found.server.write(node) is True
        yield found


async def add_sessions(leader: LocalServer, count: int) -> None:
    for number in range(count):
        create = SessionCreate(node="n", checks=("c", "up"), behavior="delete")
        session = await leader.server.write(create)
        for at in range(2):
            lock = KvLock(key=b"locks/%d/%d" % (number, at), session=session.id)
            assert await leader.server.write(lock) is True


def rows_of(leader: LocalServer) -> dict[bytes, bytes]:
    return {key: raw for key, raw in leader.store.scan(STATE, STATE_STOP) if key != APPLIED}


async def is_refused(leader: LocalServer, command: Command) -> bool:
    try:
        result: Any = await leader.server.write(command)
    except OutOfRange, TooLarge:
        return True
    return bool(result.errors) if isinstance(result, TxnOutcome) else isinstance(result, Refused)


async def test_a_failing_check_of_an_unknown_service_ends_no_session(leader: LocalServer) -> None:
    await add_sessions(leader, large_nodes.GROUP_MAX + 1)
    before = rows_of(leader)
    check = Check(check_id="c", name="c", status="critical", service_id="gone")
    assert await is_refused(leader, Register(node="n", skip_node_update=True, checks=(check,)))
    assert rows_of(leader) == before


@pytest.mark.parametrize("seed", range(3))
async def test_generated_refusals_leave_the_state_unchanged(
    leader: LocalServer, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    monkeypatch.setattr(large_nodes, "GROUP_MAX", rng.randint(1, 3))
    monkeypatch.setattr(kv, "TREE_KEYS_MAX", 1)
    monkeypatch.setattr(locks, "RELEASED_MAX", 1)
    await add_sessions(leader, 5)
    before = rows_of(leader)
    for _ in range(60):
        command = refused_write(rng)
        assert await is_refused(leader, command), repr(command)[:1000]
        assert rows_of(leader) == before, repr(command)[:1000]

    index = leader.driver.applied_index
    assert not await is_refused(leader, registration(rng))
    assert leader.driver.applied_index > index + 5, "a valid write is still split"
    assert SessionList().run(leader.store)[1] == []
