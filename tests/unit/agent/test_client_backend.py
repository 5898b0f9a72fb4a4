"""A client agent: which server it uses, and how it handles failures."""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Awaitable
from typing import Any
from unittest.mock import AsyncMock

import pytest

from registry.agent import client_backend
from registry.agent.client_backend import ClientBackend
from registry.agent.protocols import Backend
from registry.agent.rate_limit import RateLimit
from registry.agent.telemetry.metrics import Metrics
from registry.calls.cluster import FactsCall, RemoveCall
from registry.calls.dumps import DumpCall
from registry.calls.state import WRITE
from registry.errors import (
    NoLeader,
    OutcomeUnknown,
    Overloaded,
    RegistryError,
    WaitedTooLong,
)
from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.runtime.fairness.flow_keys import current_caller
from registry.server.peers.server_list import ServerList
from registry.state.base import ReadOptions, Refused
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.state.lock_commands import KvLock
from registry.testing.ports import free_ports
from support.agents.servers import (
    DATACENTER,
    LONG_HOLD_S,
    LocalCluster,
    LocalServer,
    client_of,
)
from support.fixtures.options import Options
from support.runs.campaign import assert_in_time
from support.timing.waiting import until

HOLD_S = 2.0

#: For tests that wait until the hold time is over.
short_hold = pytest.mark.parametrize("hold_s", [HOLD_S], ids=["short hold"])


@pytest.fixture
def hold_s() -> float:
    return LONG_HOLD_S


@pytest.fixture
def cluster_options(hold_s: float) -> Options:
    return {"hold_timeout_s": hold_s, "prepare": LocalCluster.leader}


@pytest.fixture
async def client(cluster: LocalCluster, hold_s: float) -> AsyncIterator[ClientBackend]:
    async with client_of(cluster.addresses, hold_timeout_s=hold_s) as backend:
        yield backend


async def outcome(work: Awaitable[Any]) -> Any:
    try:
        return await work
    except RegistryError as error:
        return error


def server_of(cluster: LocalCluster, client: ClientBackend) -> LocalServer:
    """Return the server that the client uses now."""
    return next(each for each in cluster.members if each.address == client.servers.current)


def test_a_client_is_a_backend() -> None:
    backend: Backend = ClientBackend(Pool(Hello(DATACENTER, "client")), count=Metrics().count)
    assert backend.statistics() == {
        "consul": {"acl": "disabled", "known_servers": "0", "server": "false"}
    }


@pytest.mark.parametrize("used", [0, 1, 2])
async def test_all_requests_go_to_a_server(cluster: LocalCluster, used: int) -> None:
    leader = await cluster.leader()
    async with client_of([cluster.addresses[used]]) as client:
        assert await client.write(KvSet(key=b"a", value=b"1")) is True
        for mode in ("default", "consistent"):
            here = await leader.server.read(KvGet(key=b"a"), ReadOptions(mode=mode))
            assert await client.read(KvGet(key=b"a"), ReadOptions(mode=mode)) == here
        facts = await client.ask(FactsCall())
        assert facts.leader_address == leader.address
        assert sorted(facts.peer_addresses) == sorted(cluster.addresses)
        assert len(facts.configuration) == 3
        assert facts.configuration_index == leader.driver.configuration.index
        refused = await client.write(KvLock(key=b"a", value=b"", session="x"))
        assert isinstance(refused, Refused)


async def test_a_stale_read_is_answered_by_the_contacted_server(
    cluster: LocalCluster,
) -> None:
    follower = await cluster.follower()
    async with client_of([follower.address]) as client:
        began_s = time.monotonic()
        await cluster.contact(follower)
        result = await client.read(KvGet(key=b"a"), ReadOptions(mode="stale"))
        assert (result.mode, result.known_leader) == ("stale", True)
        assert result.last_contact_ms < (time.monotonic() - began_s) * 1000 + 100


@pytest.mark.parametrize(("stale_reads", "is_busy"), [(0, True), (1, False)])
async def test_a_client_changes_to_the_leader_if_most_requests_need_it(
    cluster: LocalCluster,
    client: ClientBackend,
    monkeypatch: pytest.MonkeyPatch,
    stale_reads: int,
    is_busy: bool,
) -> None:
    monkeypatch.setattr(client_backend, "BUSY_REQUESTS", 3)
    monkeypatch.setattr(client_backend, "BUSY_WITHIN_S", 3600)
    follower = await cluster.follower()
    client.servers.prefer(follower.address)
    for _ in range(10):
        await client.write(KvSet(key=b"a", value=b"1"))
        for _ in range(stale_reads):
            await client.read(KvGet(key=b"a"), ReadOptions(mode="stale"))
    if is_busy:
        await until(lambda: server_of(cluster, client).driver.is_leader)
    else:
        assert server_of(cluster, client) is follower


async def test_a_client_receives_a_dump_of_the_state(cluster: LocalCluster) -> None:
    follower = await cluster.follower()
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"a", value=bytes(400_000)))
    async with client_of([follower.address]) as client:
        is_compared = False
        while not is_compared:
            with (
                await client.ask(DumpCall()) as there,
                await leader.server.ask(DumpCall()) as here,
            ):
                is_same = b"".join(there.chunks) == await asyncio.to_thread(b"".join, here.chunks)
                # The leader also writes by itself, so only dumps with the same index are
                # comparable.
                is_compared = there.index == here.index
        assert is_same


async def test_a_server_can_be_removed(cluster: LocalCluster, client: ClientBackend) -> None:
    follower = await cluster.follower()
    await client.ask(RemoveCall(server_id=follower.id))
    facts = await client.ask(FactsCall())
    assert follower.id not in [server["ID"] for server in facts.configuration]


async def test_the_next_server_is_used_if_one_is_down(cluster: LocalCluster) -> None:
    (unused,) = free_ports(1)
    async with client_of([f"127.0.0.1:{unused}", *cluster.addresses]) as client:
        while client.servers.current != f"127.0.0.1:{unused}":
            client.servers.rebalance()
        assert await client.write(KvSet(key=b"a", value=b"1")) is True
        assert client.servers.current in cluster.addresses
        assert client.servers.servers[-1] == f"127.0.0.1:{unused}"


async def test_a_blocking_read_survives_its_server(
    cluster: LocalCluster, client: ClientBackend
) -> None:
    """The read continues on another server, even if the killed one was the leader."""
    await client.write(KvSet(key=b"a", value=b"1"))
    index = (await client.read(KvGet(key=b"a"), ReadOptions())).index
    async with asyncio.TaskGroup() as group:
        options = ReadOptions(min_index=index, wait_ms=30_000)
        reading = group.create_task(client.read(KvGet(key=b"a"), options))
        used = server_of(cluster, client)
        await until(lambda: sum(each.server.reads.blocking for each in cluster.alive) == 1)
        await cluster.kill(used)
        await cluster.leader()
        await until(lambda: sum(each.server.reads.blocking for each in cluster.alive) == 1)
        assert not reading.done()
        assert await client.write(KvSet(key=b"a", value=b"2")) is True
        assert (await reading).value.value == b"2"
    assert client.servers.current != used.address


@pytest.mark.parametrize("is_announced", [True, False])
async def test_a_repeated_read_is_a_warning_only_if_the_end_was_not_announced(
    cluster: LocalCluster,
    client: ClientBackend,
    caplog: pytest.LogCaptureFixture,
    is_announced: bool,
) -> None:
    await client.write(KvSet(key=b"a", value=b"1"))
    index = (await client.read(KvGet(key=b"a"), ReadOptions())).index
    options = ReadOptions(mode="stale", min_index=index, wait_ms=30_000)
    async with asyncio.TaskGroup() as group:
        reading = group.create_task(client.read(KvGet(key=b"a"), options))
        used = server_of(cluster, client)
        await until(lambda: used.server.reads.blocking)
        if is_announced:
            used.network.rpc.announce_end("stopping")
        used.network.rpc.close_all()
        await until(lambda: server_of(cluster, client) is not used)
        reading.cancel()
    assert ("request to a server failed" in caplog.text) != is_announced


async def test_a_blocking_read_keeps_its_deadline_on_another_server(
    cluster: LocalCluster, client: ClientBackend
) -> None:
    await client.write(KvSet(key=b"a", value=b"1"))
    before = await client.read(KvGet(key=b"a"), ReadOptions())
    async with asyncio.TaskGroup() as group:
        options = ReadOptions(min_index=before.index, wait_ms=2500)
        began = asyncio.get_running_loop().time()
        reading = group.create_task(client.read(KvGet(key=b"a"), options))
        await until(lambda: sum(each.server.reads.blocking for each in cluster.alive) == 1)
        await cluster.kill(server_of(cluster, client))
        result = await reading
    assert (result.index, result.value) == (before.index, before.value)
    took_s = asyncio.get_running_loop().time() - began
    assert took_s >= 2.4
    assert_in_time(took_s, 4, "the read")


async def test_cancelling_a_read_ends_it_on_all_servers(
    cluster: LocalCluster,
) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    async with client_of([follower.address]) as client:
        await client.write(KvSet(key=b"a", value=b"1"))
        index = (await client.read(KvGet(key=b"a"), ReadOptions())).index
        async with asyncio.TaskGroup() as group:
            options = ReadOptions(min_index=index, wait_ms=30_000)
            reading = group.create_task(client.read(KvGet(key=b"a"), options))
            await until(lambda: leader.server.reads.blocking == 1)
            reading.cancel()
            await until(lambda: leader.server.reads.blocking == 0)


async def test_writes_continue_after_the_leader_dies(
    cluster: LocalCluster, client: ClientBackend
) -> None:
    """No write is executed twice, no acknowledged write is lost, and few outcomes are unknown."""
    written: dict[bytes, Any] = {}

    async def write(first: int) -> None:
        for number in range(first, first + 100):
            key = b"k/%d" % number
            written[key] = await outcome(client.write(KvSet(key=key, value=b"")))

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(write(1000 * writer)) for writer in range(4)]
        await until(lambda: len(written) > 40)
        await cluster.kill(await cluster.leader())
        await asyncio.wait(tasks)
    unknown = [result for result in written.values() if result is not True]
    assert all(isinstance(result, OutcomeUnknown) for result in unknown)
    assert len(unknown) <= 4, "at most one per writer"
    found = {key for key, _ in (await client.read(KvList(prefix=b"k/"), ReadOptions())).value}
    assert {key for key, result in written.items() if result is True} <= found


@pytest.mark.parametrize("is_announced", [True, False])
async def test_a_write_whose_answer_was_lost_is_not_repeated(
    cluster: LocalCluster,
    client: ClientBackend,
    caplog: pytest.LogCaptureFixture,
    is_announced: bool,
) -> None:
    asked = 0

    async def die(caller: Any, body: bytes) -> bytes:
        nonlocal asked
        asked += 1
        for member in cluster.members:
            if is_announced:
                member.network.rpc.announce_end("stopping")
            member.network.rpc.close_all()
        raise AssertionError

    for member in cluster.members:
        member.network.rpc.handlers[WRITE] = die
    result = await outcome(client.write(KvSet(key=b"a", value=b"")))
    assert isinstance(result, OutcomeUnknown)
    assert asked == 1
    assert "request to a server failed" in caplog.text


@short_hold
async def test_without_a_quorum_requests_fail_after_the_hold_time(
    cluster: LocalCluster, client: ClientBackend
) -> None:
    leader = await cluster.leader()
    survivor = await cluster.follower()
    for member in cluster.members:
        if member is not survivor:
            await cluster.kill(member)
    assert leader is not survivor
    await until(lambda: not survivor.driver.leader_id)
    loop = asyncio.get_running_loop()
    began = loop.time()
    results = await asyncio.gather(
        outcome(client.write(KvSet(key=b"a", value=b""))),
        outcome(client.read(KvGet(key=b"a"), ReadOptions())),
        outcome(client.read(KvGet(key=b"a"), ReadOptions(min_index=1, wait_ms=60_000))),
    )
    assert [type(result) for result in results] == [NoLeader] * 3
    assert_in_time(loop.time() - began, HOLD_S + 1.5, "the hold time")
    stale = await client.read(KvGet(key=b"a"), ReadOptions(mode="stale"))
    assert (stale.mode, stale.known_leader) == ("stale", False)


@pytest.mark.parametrize("known", [0, 2])
async def test_without_servers_requests_fail_after_the_hold_time(known: int) -> None:
    loop = asyncio.get_running_loop()
    addresses = [f"127.0.0.1:{port}" for port in free_ports(known)]
    async with client_of(addresses, hold_timeout_s=0.5) as client:
        began = loop.time()
        results = await asyncio.gather(
            outcome(client.write(KvSet(key=b"a", value=b""))),
            outcome(client.read(KvGet(key=b"a"), ReadOptions(mode="stale"))),
            outcome(client.ask(FactsCall())),
        )
        assert [type(result) for result in results] == [NoLeader] * 3
        assert loop.time() - began >= 0.45
        assert_in_time(loop.time() - began, 1.5, "the hold time")


async def test_a_held_request_sleeps_until_a_server_may_be_dialled() -> None:
    counted: list[str] = []
    addresses = [f"127.0.0.1:{port}" for port in free_ports(1)]
    async with client_of(addresses, hold_timeout_s=HOLD_S, count=counted.append) as client:
        assert isinstance(await outcome(client.ask(FactsCall())), NoLeader)
    assert 1 < counted.count("client.rpc.failed") < 20


async def test_a_new_server_ends_the_wait(cluster: LocalCluster) -> None:
    async with client_of([]) as client, asyncio.TaskGroup() as group:
        writing = group.create_task(client.write(KvSet(key=b"a", value=b"")))
        await asyncio.sleep(0)
        assert not writing.done()
        client.set_servers(cluster.addresses)
        assert await writing is True


@short_hold
async def test_a_connected_server_is_used_even_if_gossip_omits_it(
    client: ClientBackend, cluster: LocalCluster
) -> None:
    assert await client.write(KvSet(key=b"a", value=b"")) is True
    (unused,) = free_ports(1)
    client.set_servers([f"127.0.0.1:{unused}"])
    assert await client.write(KvSet(key=b"a", value=b"")) is True
    (answering,) = set(client.servers.servers).intersection(cluster.addresses)
    await cluster.kill(next(each for each in cluster.alive if each.address == answering))
    assert type(await outcome(client.ask(FactsCall()))) is NoLeader
    assert client.servers.servers == (f"127.0.0.1:{unused}",)


async def test_the_request_rate_can_be_limited(cluster: LocalCluster) -> None:
    counted: list[str] = []
    async with client_of(cluster.addresses, rate=0.0, burst=2, count=counted.append) as client:
        await client.ask(FactsCall())
        await client.ask(FactsCall())
        with pytest.raises(Overloaded, match="rpc rate limit exceeded"):
            await client.ask(FactsCall())
    assert counted == ["client.rpc"] * 3 + ["client.rpc.exceeded"]


# The list of servers


def test_the_current_server_is_kept_while_it_is_listed() -> None:
    servers = ServerList(random.Random(1))
    assert servers.current is None
    assert servers.update(["a", "b", "c"])
    used = servers.current
    assert servers.update(["a", "b", "c", "d", "e"])
    assert servers.current == used
    assert sorted(servers.servers) == ["a", "b", "c", "d", "e"]
    assert not servers.update(["a", "b", "c"])
    assert servers.current == used
    servers.update([each for each in "abc" if each != used])
    assert servers.current != used
    assert len(servers) == 2


def test_a_failed_server_is_tried_last() -> None:
    servers = ServerList(random.Random(1))
    servers.update(["a", "b", "c"])
    first, second, third = servers.servers
    servers.failed(first)
    assert servers.servers == (second, third, first)
    servers.failed("unknown")
    assert servers.servers == (second, third, first)


def test_agents_are_spread_over_the_servers() -> None:
    used = []
    for seed in range(300):
        servers = ServerList(random.Random(seed))
        servers.update(["a", "b", "c"])
        used.append(servers.current)
    assert all(70 < used.count(server) < 130 for server in "abc")
    used = []
    servers = ServerList(random.Random(1))
    servers.update(["a", "b", "c"])
    for _ in range(300):
        servers.rebalance()
        used.append(servers.current)
    assert all(70 < used.count(server) < 130 for server in "abc")


def test_the_bucket_fills_at_its_rate() -> None:
    now = 0.0
    limit = RateLimit(2.0, 3, lambda: now)
    for _ in range(3):
        limit.take()
    with pytest.raises(Overloaded):
        limit.take()
    now = 0.5
    limit.take()
    with pytest.raises(Overloaded):
        limit.take()
    now = 1000.0
    for _ in range(3):
        limit.take()
    with pytest.raises(Overloaded):
        limit.take()
    limit.configure(-1, 0)
    for _ in range(100):
        limit.take()


async def test_only_the_agents_own_calls_are_repeated_after_an_overload(
    client: ClientBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FactsCall, "send", AsyncMock(side_effect=[WaitedTooLong(), "facts"] * 2))
    assert await outcome(client.ask(FactsCall())) == "facts"
    current_caller.set(("a client",))
    assert isinstance(await outcome(client.ask(FactsCall())), WaitedTooLong)
