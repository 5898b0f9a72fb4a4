"""A transaction's reads cost a server no more than the data that its token may read."""

import base64
import tracemalloc
from collections.abc import Awaitable
from typing import Any

import pytest

from registry.state import txn
from registry.state.base import ReadOptions
from registry.state.kv import KvSet
from registry.state.txn import KvOperation, Txn, TxnRead
from support.access.guarded import ROOT, Guarded
from support.agents.servers import LocalCluster
from support.agents.state import Replica

VALUE = "x" * 500_000
KEYS = 16
MIB = 1 << 20
REPEATS = "the operations return the same data again (more than 4096 results or 4 MiB); ask for"


def op(verb: str, key: str) -> dict[str, Any]:
    return {"KV": {"Verb": verb, "Key": key}}


async def fill(agent: Guarded) -> None:
    for number in range(KEYS):
        await agent.ok(f"PUT kv/a/{number:02}", body=VALUE)


async def with_peak[T](work: Awaitable[T]) -> tuple[T, int]:
    """Return the result, and the most bytes that were allocated meanwhile."""
    tracemalloc.start()
    try:
        return await work, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


large_keys = pytest.mark.agent(prepare=fill)


@large_keys
@pytest.mark.parametrize("verb", ["get-tree", "get"])
@pytest.mark.parametrize("rules", ["", "=a/mine:read"])
async def test_hidden_values_are_not_kept(agent: Guarded, verb: str, rules: str) -> None:
    token = rules and await agent.token(key=rules)
    keys = ["a" if verb == "get-tree" else f"a/{at % KEYS:02}" for at in range(128)]
    answer, peak = await with_peak(agent.ok("PUT txn", token, [op(verb, key) for key in keys]))
    assert answer["Results"] == []
    assert peak < 4 * MIB


@large_keys
async def test_a_transaction_that_writes_keeps_no_hidden_values(agent: Guarded) -> None:
    token = await agent.token(key="mine:write")
    gets = [op("get", f"a/{at % KEYS:02}") for at in range(120)]
    operations = [op("set", "mine"), *gets, op("get-tree", "a"), op("get", "mine")]
    answer, peak = await with_peak(agent.ok("PUT txn", token, operations))
    assert [each["KV"]["Key"] for each in answer["Results"]] == ["mine", "mine"]
    assert peak < 4 * MIB
    missing = await agent.send("PUT txn", token, [op("set", "mine"), op("get", "a/none")])
    assert missing.json()["Errors"] == [{"OpIndex": 1, "What": 'key "a/none" doesn\'t exist'}]


@large_keys
@pytest.mark.parametrize("repeated", [op("get-tree", "a"), op("get", "a/00")])
async def test_readable_values_cannot_be_multiplied(agent: Guarded, repeated: object) -> None:
    answer, peak = await with_peak(agent.send("PUT txn", ROOT, [repeated] * 128))
    assert answer.status_code == 409
    assert answer.json()["Errors"][0]["What"].startswith(REPEATS)
    assert peak < 16 * MIB


@large_keys
async def test_large_trees_can_be_read_and_overlap_a_little(agent: Guarded) -> None:
    operations = [op("get-tree", "a/1"), op("get-tree", "a/0"), op("get-tree", "a/03")]
    results = (await agent.ok("PUT txn", body=[*operations, op("get", "a/15")]))["Results"]
    numbers = [*range(10, 16), *range(10), 3, 15]
    assert [each["KV"]["Key"] for each in results] == [f"a/{at:02}" for at in numbers]
    assert base64.b64decode(results[0]["KV"]["Value"]) == f'"{VALUE}"'.encode()


def test_many_small_keys_cannot_be_multiplied_either() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"a%d" % at) for at in range(txn.READ_KEYS_MAX // 2)])
    tree = KvOperation(verb="get-tree", key=b"a")
    assert not replica.ask(TxnRead(operations=(tree,) * 3)).errors
    assert [each.op_index for each in replica.ask(TxnRead(operations=(tree,) * 9)).errors] == [3]


async def test_a_refused_read_runs_on_one_server_only(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    await leader.server.write(
        Txn(operations=(KvOperation(verb="set", key=b"a", value=bytes(MIB // 2)),))
    )
    follower = next(each for each in cluster.members if each is not leader)
    asked = []
    for each in cluster.members:
        each.limit = lambda request, *_, name=each.name: asked.append(name)
    gets = TxnRead(operations=(KvOperation(verb="get", key=b"a"),) * 128)
    result = await follower.server.read(gets, ReadOptions())
    assert result.value.errors[0].what.startswith(REPEATS)
    assert len(asked) == 1
