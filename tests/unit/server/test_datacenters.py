"""Calls to another datacenter with three servers. The tests define the members of the WAN pool."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from registry.calls.base import decode
from registry.calls.cluster import FactsCall
from registry.calls.datacenters import DatacenterServers, RelayCall
from registry.calls.dumps import DUMP_NEXT, DumpCall
from registry.calls.state import READ, READ_ON, WRITE, QueryCall, WriteCall
from registry.errors import NoLeader, NoPath, OutcomeUnknown, ServerTooOld, Unavailable
from registry.rpc.acceptor import RpcHandler
from registry.rpc.caller import RemoteClient
from registry.server.datacenters import DatacenterClients, nearest_first
from registry.server.endpoint import DUMPS_MAX
from registry.state.base import ReadOptions
from registry.state.catalog.coordinates import NodeCoordinate
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.values.coordinates import Coordinate
from registry.values.members import Member, MemberStatus
from support.agents.local_agent import running
from support.agents.servers import (
    DATACENTER,
    LocalCluster,
    LocalServer,
    client_of,
    cluster_of,
    steady_cluster_of,
)
from support.gossip.pool import server_member

HERE = "dc0"


class Wan:
    """Implements `registry.server.datacenters.WanPool`."""

    def __init__(self, *members: Member, places: Mapping[str, float] | None = None) -> None:
        self._members = members
        self._places = places or {}

    def members(self) -> tuple[Member, ...]:
        return self._members

    def coordinate(self, name: str) -> Coordinate | None:
        place = self._places.get(name)
        return None if place is None else Coordinate(vec=(place, *([0.0] * 7)))


def wan_member(
    name: str, datacenter: str, status: MemberStatus = MemberStatus.ALIVE, port: int = 8300
) -> Member:
    return server_member(
        f"{name}.{datacenter}", status, address="127.0.0.1", port=port, dc=datacenter
    )


def all_of(cluster: LocalCluster) -> list[Member]:
    return [
        wan_member(each.name, DATACENTER, port=int(each.address.rpartition(":")[2]))
        for each in cluster.members
    ]


@asynccontextmanager
async def ways(*members: Member) -> AsyncIterator[DatacenterClients]:
    made = DatacenterClients(HERE, "s0", 1.0, lambda: Wan(*members), lambda name: None)
    async with running(made):
        yield made


async def test_reads_and_writes_in_another_datacenter() -> None:
    async with cluster_of(3) as cluster, ways(*all_of(cluster)) as datacenters:
        there = datacenters.path(DATACENTER)
        assert there is not None
        assert await there.write(KvSet(key=b"a", value=b"1")) is True
        found = await there.read(KvGet(key=b"a"), ReadOptions(mode="consistent"))
        assert found.value.value == b"1"
        leader = await cluster.leader()
        facts = await there.ask(FactsCall())
        assert facts.leader_address == leader.address
        assert sorted(facts.peer_addresses) == sorted(cluster.addresses)
        dump = await there.ask(DumpCall())
        assert b"".join(dump.chunks)
        dump.close()


async def test_the_next_server_is_tried_when_one_is_unreachable() -> None:
    async with cluster_of(3) as cluster, ways(*all_of(cluster)) as datacenters:
        await cluster.leader()
        there = datacenters.path(DATACENTER)
        assert there is not None
        await cluster.kill(await cluster.follower())
        for number in range(6):
            assert await there.write(KvSet(key=b"%d" % number, value=b"")) is True


async def test_a_write_whose_answer_is_lost_is_not_repeated() -> None:
    async with cluster_of(1) as cluster, ways(*all_of(cluster)) as datacenters:
        leader = await cluster.leader()
        asked = 0

        async def vanish(caller: RemoteClient, body: bytes) -> bytes:
            nonlocal asked
            asked += 1
            leader.network.rpc.close_all()
            return b""

        leader.network.rpc.handlers.update({WRITE: vanish, READ: vanish})
        there = datacenters.path(DATACENTER)
        assert there is not None
        with pytest.raises(OutcomeUnknown):
            await there.write(KvSet(key=b"a", value=b""))
        assert asked == 1
        with pytest.raises(Unavailable, match=r"lost the connection|cannot reach"):
            await there.read(KvGet(key=b"a"), ReadOptions())


@pytest.mark.parametrize("lost", [READ_ON, DUMP_NEXT])
async def test_a_long_answer_fails_if_a_part_was_lost(
    lost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KvList, "is_slow", True)  # a read that ends quickly has only one part
    async with (
        cluster_of(1) as remote,
        cluster_of(1) as local,
        ways(*all_of(remote)) as datacenters,
        client_of(local.addresses) as client,
    ):
        keys = [b"%04d" % number for number in range(40)]
        server = (await remote.leader()).server
        await asyncio.gather(*(server.write(KvSet(key=key, value=bytes(40_000))) for key in keys))
        port = (await local.leader()).network.rpc
        to_lose = {lost}

        async def relay_and_lose_one_answer(caller: RemoteClient, body: bytes) -> bytes:
            call = RelayCall.from_body(body)
            answer = await datacenters.relay(call)
            if call.relayed in to_lose:
                to_lose.clear()
                port.close_all()
            return answer

        port.handlers[RelayCall.method] = relay_and_lose_one_answer
        there = client.path(DATACENTER)
        listing = QueryCall(query=KvList(prefix=b""), options=ReadOptions())
        with pytest.raises(OutcomeUnknown):
            await (there.ask(listing, "") if lost == READ_ON else there.ask(DumpCall(), ""))
        assert len((await there.ask(listing, "")).value) == len(keys)


@pytest.mark.parametrize("first", [READ, DumpCall.method])
async def test_a_long_answer_survives_that_the_agent_changes_its_server(
    first: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KvList, "is_slow", True)
    async with (
        cluster_of(1) as remote,
        cluster_of(2) as local,
        ways(*all_of(remote)) as one,
        ways(*all_of(remote)) as other,
        client_of(local.addresses) as client,
    ):
        keys = [b"%04d" % number for number in range(40)]
        server = (await remote.leader()).server
        await asyncio.gather(*(server.write(KvSet(key=key, value=bytes(40_000))) for key in keys))

        async def relay(
            datacenters: DatacenterClients, instead: str, caller: RemoteClient, body: bytes
        ) -> bytes:
            client.servers.prefer(instead)
            return await datacenters.relay(RelayCall.from_body(body))

        for member, way, instead in zip(
            local.members, (one, other), reversed(local.addresses), strict=True
        ):
            member.network.rpc.handlers[RelayCall.method] = partial(relay, way, instead)
        there = client.path(DATACENTER)
        if first == READ:
            assert len((await there.read(KvList(prefix=b""), ReadOptions())).value) == len(keys)
        else:
            with await there.ask(DumpCall()) as dump:
                assert sum(map(len, dump.chunks)) > 40 * 40_000


async def test_dumps_that_their_clients_have_abandoned_are_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with cluster_of(1) as cluster, ways(*all_of(cluster)) as datacenters:
        await cluster.leader()
        with monkeypatch.context() as patch:
            patch.setattr("registry.server.endpoint.DUMP_IDLE_S", 0.0, raising=False)
            for _ in range(DUMPS_MAX):
                opening = RelayCall(DATACENTER, DumpCall.method, DumpCall().body(), True)
                await datacenters.relay(opening)
        there = datacenters.path(DATACENTER)
        assert there is not None
        with await there.ask(DumpCall()) as dump:
            assert b"".join(dump.chunks)


async def test_a_server_without_a_leader_is_not_asked_again() -> None:
    async with steady_cluster_of(3) as cluster, ways(*all_of(cluster)) as datacenters:
        await cluster.leader()
        cut_off: list[LocalServer] = []

        async def write(member: LocalServer, handler: RpcHandler, *request: Any) -> bytes:
            cut_off[:] = cut_off or [member]
            if member in cut_off and not decode(request[1], WriteCall).hop:
                raise NoLeader
            return await handler(*request)

        for member in cluster.members:
            handlers = member.network.rpc.handlers
            handlers[WRITE] = partial(write, member, handlers[WRITE])
        there = datacenters.path(DATACENTER)
        assert there is not None
        with pytest.raises(NoLeader):
            await there.write(KvSet(key=b"a", value=b""))
        assert await there.write(KvSet(key=b"a", value=b"")) is True


@pytest.mark.parametrize("status", [MemberStatus.ALIVE, MemberStatus.FAILED])
async def test_after_an_outage_only_a_failed_server_is_avoided_for_long(
    status: MemberStatus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.rpc.pool.BACKOFF_FIRST_S", 40.0)  # as after many failures
    async with cluster_of(1) as cluster:
        server = await cluster.leader()
        async with ways(replace(all_of(cluster)[0], status=status)) as datacenters:
            there = datacenters.path(DATACENTER)
            assert there is not None
            await cluster.kill(server)
            with pytest.raises(Unavailable):
                await there.ask(FactsCall())
            cluster.restart(server)
            await cluster.leader()
            if status is MemberStatus.ALIVE:
                assert await there.ask(FactsCall())
            else:
                with pytest.raises(Unavailable, match="next try in"):
                    await there.ask(FactsCall())


async def test_calls_to_unknown_datacenters_are_refused() -> None:
    left = wan_member("s1", "dc2", MemberStatus.LEFT)
    async with ways(wan_member("s0", HERE), left) as datacenters:
        for name in (HERE, "dc2", "dc3"):
            assert datacenters.path(name) is None
            with pytest.raises(NoPath):
                await datacenters.relay(RelayCall(name, FactsCall.method, b"", True))
        assert datacenters.count == 1


async def test_calls_are_not_relayed_twice() -> None:
    async with ways(wan_member("s1", "dc2")) as datacenters:
        with pytest.raises(NoPath):
            await datacenters.relay(RelayCall("dc2", RelayCall.method, b"", True))


async def test_known_datacenters_have_their_servers_and_coordinates() -> None:
    wan = None
    datacenters = DatacenterClients(HERE, "s0", 1.0, lambda: wan, lambda name: None)
    assert await datacenters.known() == []
    members = (
        wan_member("s0", HERE),
        wan_member("s1", "dc1", MemberStatus.FAILED),
        wan_member("s2", "dc2"),
        wan_member("s3", "dc3", MemberStatus.LEFT),
    )
    wan = Wan(*members, places={"s0.dc0": 0.0, "s1.dc1": 0.5, "s2.dc2": 0.25})
    known = await datacenters.known()
    assert [(each.name, [server.node for server in each.servers]) for each in known] == [
        (HERE, ["s0"]),
        ("dc2", ["s2"]),
        ("dc1", ["s1"]),
    ]
    assert known[1].servers[0].coord.vec[0] == 0.25
    assert datacenters.count == 3


def test_datacenters_are_sorted_by_their_median_distance() -> None:
    def area(name: str, *places: float) -> DatacenterServers:
        coordinates = (Coordinate(vec=(place, *([0.0] * 7))) for place in places)
        return DatacenterServers(
            name, tuple(NodeCoordinate(node="n", coord=each) for each in coordinates)
        )

    found = [area("far", 0.1, 0.9, 0.9), area("near", 0.3, 0.3, 2.0), area("own", 5.0)]
    assert [each.name for each in nearest_first(found, "own", Coordinate())] == [
        "own",
        "near",
        "far",
    ]


async def test_a_relay_checks_the_level_of_the_other_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(KvGet, "level", 99)
    async with cluster_of(1) as cluster, ways(*all_of(cluster)) as datacenters:
        there = datacenters.path(DATACENTER)
        assert there is not None
        with pytest.raises(ServerTooOld, match="server s1 is too old for KvGet"):
            await there.read(KvGet(key=b"a"), ReadOptions())
