"""Calls with garbage or extreme values from an unknown caller do not harm a server."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import product
from typing import Any

import msgspec
import pytest

from registry.calls import dumps, state
from registry.calls.cluster import AutopilotCall, RemoveCall
from registry.calls.credentials import KeysCall, ServerTokenCall
from registry.calls.datacenters import FireCall, RelayCall
from registry.calls.dumps import DumpCall
from registry.calls.self_checks import (
    AllFindingsCall,
    OwnFindingsCall,
)
from registry.calls.upgrades import UpgradePlanCall
from registry.errors import RegistryError
from registry.rpc.connection import Connection, dial
from registry.rpc.stream import Hello
from registry.server.digests.calls import CompareCall, DigestCall, ResultsCall
from registry.server.peers import peer_authenticator
from registry.state.catalog.commands import Register
from registry.state.kv import KvGet, KvSet
from registry.state.machine import encode_command, encode_query
from registry.values.catalog import Service
from support.agents.servers import LocalCluster
from support.strangers.server_port import server_methods

EXTREMES = (0, 1, -1, 2**31, 2**63 - 1, -(2**63), 2**64 - 1)
LONG = "x" * 1_000_000
TEXTS = ("", "\x00", "\ufffe", "../../etc/passwd", LONG)
GARBAGE = (
    b"",
    b"\x00",
    b"\xc1",
    b"\x90",
    b"\x91" * 5000,
    b"\xdd\xff\xff\xff\xff",
    bytes(1_000_000),
)


def bodies(method: str, server_id: str) -> Iterator[Any]:
    """Message bodies with the right structure, but with extreme values."""
    command = encode_command(KvSet(key=b"k", value=b"v"))
    query = encode_query(KvGet(key=b"k"))
    match method:
        case state.WRITE:
            yield from ([number, command] for number in EXTREMES)
            yield from ([hop, raw] for hop in (0, 1) for raw in GARBAGE)
        case state.READ:
            yield from ([hop, raw, {}] for hop in (0, 1) for raw in GARBAGE)
            for number in EXTREMES:
                yield [number, query, {}]
                yield [1, query, {"wait_ms": number, "min_index": 2**62}]
                yield [1, query, {"min_index": number}]
                yield [0, query, {"mode": "stale", "max_stale_ms": number}]
            yield from ([1, query, {"mode": text, "datacenter": text}] for text in TEXTS)
        case RemoveCall.method:
            yield from ([hop, text] for hop in (0, 1, -1) for text in TEXTS)
        case RelayCall.method:
            yield from ([text, text, b"", True, 2**63] for text in TEXTS)
            yield from (["dc2", state.READ, b"", True, number] for number in EXTREMES)
        case CompareCall.method:
            yield from ([hop, text] for hop in (0, 1, -1) for text in TEXTS)
        case DigestCall.method | ResultsCall.method:
            yield from ([own, text] for own in (server_id, "") for text in (*TEXTS, server_id))
        case FireCall.method:
            yield from ([text, text.encode()] for text in TEXTS)
        case KeysCall.method:
            yield from (["remove", raw, number] for raw in GARBAGE for number in EXTREMES)
        case DumpCall.method | AutopilotCall.method | dumps.DUMP_NEXT | dumps.DUMP_CLOSE:
            yield from ([number] for number in EXTREMES)


@pytest.fixture(scope="module")
def methods() -> list[str]:
    return server_methods()


pytestmark = pytest.mark.cluster(hold_timeout_s=0.5, prepare=LocalCluster.leader)


async def ask(connection: Connection, method: str, body: bytes) -> str:
    """The error that a call ends with; "" if it is answered, or waits for a change."""
    with suppress(TimeoutError):
        try:
            async with asyncio.timeout(1):
                await connection.call(method, body)
        except RegistryError as error:
            return str(error)
    return ""


async def test_garbage_from_an_unknown_caller_does_not_harm_the_cluster(
    cluster: LocalCluster, methods: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    leader = await cluster.leader()
    with_acl_only = {ServerTokenCall.method}
    of_agents_only = {AllFindingsCall.method, OwnFindingsCall.method, UpgradePlanCall.method}
    expected = {*methods, peer_authenticator.METHOD} - with_acl_only - of_agents_only
    assert set(leader.network.rpc.handlers) == expected
    term = leader.driver.term
    servers = leader.driver.configuration.servers
    bad: list[str] = []
    for server in (leader, await cluster.follower()):
        connection = await dial(
            server.address, Hello("dc1", "stranger", servers[0].id, "10.0.0.1:1")
        )
        for method in methods:
            sent = [*GARBAGE, *map(msgspec.msgpack.encode, bodies(method, server.id))]
            errors = await asyncio.gather(*(ask(connection, method, body) for body in sent))
            bad += [
                f"{method} {body[:60]!r}: {error}"
                for body, error in zip(sent, errors, strict=True)
                if "internal error" in error or "lost the connection" in error
            ]
        assert connection.is_open
        connection.close()
    assert not bad, "\n".join(bad) + caplog.text[-3000:]
    assert await cluster.leader() is leader
    assert (leader.driver.term, leader.driver.configuration.servers) == (term, servers)
    assert await leader.server.write(KvSet(key=b"after", value=b"")) is True


@pytest.mark.cluster(servers=1)
async def test_maps_whose_keys_could_collide_are_refused(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    with closing(await dial(leader.address, Hello("dc1", "stranger"))) as connection:

        async def register(*maps: Any) -> None:
            proxy = {"Config": {"maps": list(map(dict.fromkeys, maps)), "padding": "x" * 5000}}
            service = Service(id="web", name="web", proxy=proxy)
            command = encode_command(Register(node="n", address="10.0.0.1", service=service))
            await connection.call(state.WRITE, msgspec.msgpack.encode([0, command]))

        await register(map(str, range(1000)), map(str, range(1000)), range(100))
        for maps in ([range(100)] * 20, [range(2000)], [map(float, range(2000))]):
            with pytest.raises(RegistryError, match="number keys"):
                await register(*maps)
        with pytest.raises(RegistryError, match="number keys"):
            await register(product((-1, -2), repeat=8))  # 256 keys with one hash
