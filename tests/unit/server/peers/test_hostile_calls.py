"""An unknown caller sends every command and query with extreme values."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from typing import Any

import msgspec
import pytest
from hypothesis import strategies as st

from registry.calls.base import Call
from registry.calls.state import READ, WRITE, CommandCall, QueryCall
from registry.errors import RegistryError, TooLarge
from registry.rpc.connection import Connection
from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.state.base import ReadOptions
from registry.state.catalog.commands import Register
from registry.state.catalog.health import ServiceHealth
from registry.state.freeze import SetFreeze
from registry.state.kv import KvGet, KvSet
from registry.state.machine import SCHEMA
from registry.values.catalog import Check
from registry.values.sizes import limits
from support.agents.servers import LocalServer, cluster_of
from support.inputs.extremes import drawn, extreme

#: Blocking reads may wait as long as they request; this caller stops waiting earlier.
PATIENCE_S = 0.05

_encode = msgspec.msgpack.Encoder().encode

_KINDS = [kind for kind in SCHEMA.commands if kind is not SetFreeze]  # it would stop the others
_writes = st.one_of(*map(extreme, _KINDS)).map(lambda command: (WRITE, [_encode(command)]))
_reads = st.tuples(st.one_of(*map(extreme, SCHEMA.queries)), extreme(ReadOptions)).map(
    lambda asked: (READ, [_encode(asked[0]), asked[1]])
)


async def answer(connection: Connection, method: str, body: list[Any], hop: int) -> str:
    """The outcome of a call as a word for the statistics."""
    try:
        async with asyncio.timeout(PATIENCE_S if method == READ else 10):
            await connection.call(method, _encode([hop, *body]))
    except RegistryError as error:
        return type(error).__name__
    except TimeoutError:
        return f"{method} without an answer"
    return "answered"


async def value_of(server: LocalServer) -> bytes | None:
    result = await server.server.read(KvGet(key=b"kept"), ReadOptions())
    return None if result.value is None else result.value.value


@pytest.mark.slow
async def test_a_server_survives_all_calls(caplog: pytest.LogCaptureFixture) -> None:
    sent = drawn(_writes | _reads, 600)
    outcomes: Counter[str] = Counter()
    async with cluster_of(1) as cluster, asyncio.TaskGroup() as group:
        server = await cluster.leader()
        await server.server.write(KvSet(key=b"kept", value=b"here"))
        pool = Pool(Hello("dc1", "stranger"))
        running = group.create_task(pool.run())
        await asyncio.sleep(0)
        for at, (method, body) in enumerate(sent):
            connection = await pool.connect(server.address)
            outcomes[await answer(connection, method, body, at % 2)] += 1
        assert outcomes["answered"] > len(sent) / 2
        assert not outcomes[f"{WRITE} without an answer"]
        await server.server.write(KvSet(key=b"kept", value=b"still here"))
        await cluster.kill(server)
        cluster.restart(server)
        server = await cluster.leader()
        assert await value_of(server) == b"still here"
        running.cancel()
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []


async def test_the_limits_hold_for_the_calls_of_agents() -> None:
    name = "n" * (limits.NAME.maximum + 1)
    waits = ReadOptions(min_index=1 << 40, wait_ms=1)
    checks = (Check(),) * (limits.LIST.maximum + 1)
    tags = ("t" * 1000,) * 100
    refused: list[tuple[Call[Any], str]] = [
        (CommandCall(command=KvSet(key=name.encode() * 16, value=b"")), "key"),
        (CommandCall(command=Register(node=name, address="a")), "name or id in node"),
        (CommandCall(command=Register(node="n", checks=checks)), "list or map in checks"),
        (CommandCall(command=Register(node="n", checks=checks * 40)), "content of a call"),
        (CommandCall(command=Register(node="n", checks=checks * 70)), "content of a call"),
        (QueryCall(query=ServiceHealth(name=name), options=waits), "name or id in name"),
        (QueryCall(query=ServiceHealth(name="a", tags=tags), options=waits), "blocking read"),
    ]
    async with cluster_of(1) as cluster, asyncio.TaskGroup() as group:
        server = await cluster.leader()
        pool = Pool(Hello("dc1", "stranger"))
        running = group.create_task(pool.run())
        await asyncio.sleep(0)
        for call, subject in refused:
            with pytest.raises(TooLarge, match=f"^Too large: {subject};"):
                await call.send(await pool.connect(server.address))
        running.cancel()
