"""One write cannot make the servers walk through a large node again and again."""

import asyncio
from typing import Any

import pytest

from registry.state.catalog.commands import Register
from registry.state.txn import NodeOperation, Txn
from registry.values.catalog import Check, Node
from support.access.guarded import Guarded
from support.agents.state import Replica
from support.timing.work import work_meter

pytestmark = pytest.mark.agent(acl={})

NODE = {"Node": "n", "Address": "10.0.0.1"}


async def register(agent: Guarded, group: object, count: int, **fields: Any) -> int:
    checks = [{"Name": f"{group}-{number}", **fields} for number in range(count)]
    body = NODE | {"Service": {"Service": "web"}, "Checks": checks}
    return await agent.status("PUT catalog/register", body=body)


async def test_the_larger_a_node_the_fewer_of_its_checks_fit_into_one_write(agent: Guarded) -> None:
    assert await register(agent, "a", 1000) == 413
    assert await register(agent, "a", 400) == 200
    assert await register(agent, "a", 400, Status="passing") == 200
    assert await register(agent, "b", 400) == 413
    assert await register(agent, "b", 100) == 200
    assert await register(agent, "of-service", 1000, ServiceID="web") == 200


async def test_concurrent_writes_cannot_pass_the_limit_together(agent: Guarded) -> None:
    statuses = await asyncio.gather(*(register(agent, group, 400) for group in range(8)))
    assert 1 <= statuses.count(200) <= 2


@pytest.mark.parametrize("kind", ["Node", "Check"])
async def test_the_limit_holds_for_a_transaction_and_counts_large_records(
    agent: Guarded, kind: str
) -> None:
    for group in range(5):
        assert await register(agent, group, 1, Notes="x" * 500_000) == 200
    record = NODE if kind == "Node" else {"Node": "n", "Name": "c"}
    operation = {kind: {"Verb": "set", kind: record}}
    assert await agent.status("PUT txn", body=[operation] * 128) == 413
    assert await agent.status("PUT txn", body=[operation] * 10) == 200


def test_the_work_of_deleting_a_node_is_linear_in_its_checks() -> None:
    calls = []
    for count in (50, 200):
        replica = Replica()
        checks = tuple(Check(name=str(number)) for number in range(count))
        replica.apply(Register(node="n", address="10.0.0.1", checks=checks))
        with work_meter() as meter, meter.measure() as work:
            replica.apply(Txn(operations=(NodeOperation(verb="delete", node=Node(node="n")),)))
        calls.append(work.calls)
    assert calls[1] < 5 * calls[0]
