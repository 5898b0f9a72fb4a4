"""An unknown caller sends every command and query with extreme values."""

import asyncio
import logging
from collections import Counter
from typing import Any

import msgspec
import pytest
from hypothesis import strategies as st
from msgspec.structs import replace

from registry.calls.base import LeaderCall
from registry.calls.dumps import DumpCall
from registry.calls.state import READ, WRITE, CommandCall, QueryCall
from registry.errors import RegistryError, RemoteProtocolError, TooLarge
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
from support.agents.servers import LocalCluster, LocalServer, client_of, cluster_of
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


@pytest.mark.parametrize("hop", [0, 1], ids=["direct", "claims to be forwarded"])
async def test_the_limits_hold_for_the_calls_of_agents(hop: int) -> None:
    name = "n" * (limits.NAME.maximum + 1)
    waits = ReadOptions(min_index=1 << 40, wait_ms=1)
    checks = (Check(),) * (limits.LIST.maximum + 1)
    tags = ("t" * 1000,) * 100
    refused: list[tuple[LeaderCall[Any], str]] = [
        (CommandCall(command=KvSet(key=name.encode() * 16, value=b"")), "key"),
        (CommandCall(command=Register(node=name, address="a")), "name or id in node"),
        (CommandCall(command=Register(node="n", checks=checks)), "list or map in checks"),
        (CommandCall(command=Register(node="n", checks=checks * 40)), "content of a call"),
        (CommandCall(command=Register(node="n", checks=checks * 70)), "content of a call"),
        (
            QueryCall(query=ServiceHealth(name="a", tags=("",) * 70_000), options=waits),
            "content of a call",
        ),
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
                await replace(call, hop=hop).send(await pool.connect(server.address))
        running.cancel()


def _unfinished_lists(item: bytes) -> bytes:
    """Nested lists of `item`. No list ends, and so none is counted, before the last byte."""
    return (b"\xdc\xff\xff" + item * 65_534) * 3 + b"\x00"


@pytest.mark.cluster(servers=1)
@pytest.mark.parametrize(
    ("method", "body", "error"),
    [
        (WRITE, [0, _unfinished_lists(b"\xd4\x01\x00")], RemoteProtocolError),
        (WRITE, [0, _unfinished_lists(b"\xd6\xff\0\0\0\0")], RemoteProtocolError),
        (DumpCall.method, [0] * 70_000, TooLarge),
    ],
    ids=["extensions", "timestamps", "further fields"],
)
async def test_a_call_that_is_slow_to_decode_is_refused_early(
    cluster: LocalCluster, method: str, body: list[Any], error: type[RegistryError]
) -> None:
    server = await cluster.leader()
    async with client_of([server.address]) as client:
        connection = await client.connect(server.address)
        with pytest.raises(error):
            await connection.call(method, _encode(body))


@pytest.mark.cluster(servers=1)
async def test_a_deeply_nested_call_is_malformed_and_no_bug(cluster: LocalCluster) -> None:
    server = await cluster.leader()
    further_field = b"\x91" * 1_000_000 + b"\x00"  # Python 3.14 can follow 100,000 levels
    async with client_of([server.address]) as client:
        connection = await client.connect(server.address)
        with pytest.raises(RemoteProtocolError, match="not a WriteCall"):
            await connection.call(WRITE, b"\x93\x00\xc4\x00" + further_field)
