"""Raft over sockets: limited queues, peers that move or disconnect, and false identities."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from registry.errors import RemoteProtocolError, Unreachable
from registry.raft.messages import (
    AnyMessage,
    AppendRequest,
    Configuration,
    Entry,
    EntryKind,
    HeartbeatRequest,
)
from registry.raft.messages import Peer as RaftServer
from registry.raft.shell.settings import RaftSettings
from registry.rpc.connection import dial
from registry.rpc.stream import Hello
from registry.server.peers import peer_authenticator, raft_transport
from registry.server.peers.network import NetworkSettings, ServerNetwork
from registry.server.peers.raft_transport import encode_message
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.testing.ports import free_ports
from registry.values.telemetry.recorder import NullRecorder
from support.agents.hosts import LOCAL_POOL
from support.agents.servers import LocalCluster, cluster_of
from support.agents.state import checksum
from support.gossip.pool import server_member
from support.timing.waiting import until


class Receiver:
    """Records the calls that the Raft driver would receive."""

    def __init__(self) -> None:
        self.received: list[AnyMessage] = []
        self.lost: list[str] = []
        self.dead: list[str] = []

    def receive(self, message: AnyMessage) -> None:
        self.received.append(message)

    def unreachable(self, peer: str) -> None:
        self.lost.append(peer)

    def gone(self, peer: str) -> None:
        self.dead.append(peer)


class End:
    """The network of one server, without the server itself."""

    def __init__(self, name: str, port: int, datacenter: str = "dc1") -> None:
        self.name = name
        self.address = f"127.0.0.1:{port}"
        self.receiver = Receiver()
        self.network = ServerNetwork(
            NetworkSettings(
                datacenter=datacenter,
                node_name=name,
                server_id=name,
                bind_host="127.0.0.1",
                port=port,
                advertise_host="127.0.0.1",
                pool=LOCAL_POOL,
            ),
            NullRecorder(),
        )
        self.network.transport.received.subscribe(self.receiver.receive)
        self.network.transport.unreachable.subscribe(self.receiver.unreachable)
        self.network.transport.gone.subscribe(self.receiver.gone)

    def learn_addresses(self, *others: End) -> None:
        """Add these servers to this server's gossip pool."""
        for other in others:
            host, _, port = other.address.rpartition(":")
            member = server_member(other.name, address=host, port=int(port), id=other.name)
            self.network.member_changed(member)

    def send(self, receiver: str, number: int, size: int = 0) -> None:
        entries = (Entry(1, 1, EntryKind.COMMAND, bytes(size)),) if size else ()
        message = AppendRequest(
            sender=self.name, receiver=receiver, term=1, prev_index=number, prev_term=0,
            entries=entries,
        )  # fmt: skip
        self.network.transport.send([message])

    def numbers(self) -> list[int]:
        return [each.prev_index for each in self.receiver.received if hasattr(each, "prev_index")]


@asynccontextmanager
async def running(*ends: End) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        for end in ends:
            end.network.bind()
        tasks = [group.create_task(end.network.run()) for end in ends]
        await asyncio.sleep(0.01)  # wait until they run
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()


def peers(*ends: End) -> Configuration:
    return Configuration(tuple(RaftServer(end.name, end.address) for end in ends))


@pytest.fixture
def ends() -> tuple[End, End]:
    first, second = free_ports(2)
    return End("a", first), End("b", second)


def meet(*ends: End) -> None:
    """Give all servers the same configuration."""
    for end in ends:
        end.network.transport.set_peers(peers(*ends))


async def test_messages_arrive_in_order(ends: tuple[End, End]) -> None:
    a, b = ends
    async with running(a, b):
        meet(a, b)
        for number in range(200):
            a.send("b", number)
        await until(lambda: len(b.receiver.received) == 200)
        assert b.numbers() == list(range(200))
        assert b.receiver.received[0] == AppendRequest(
            sender="a", receiver="b", term=1, prev_index=0, prev_term=0
        )


async def test_a_server_without_a_configuration_can_answer(ends: tuple[End, End]) -> None:
    """A new server has no configuration yet; gossip provides the leader's address."""
    a, b = ends
    b.learn_addresses(a)
    async with running(a, b):
        a.network.transport.set_peers(peers(a, b))
        a.send("b", 1)
        await until(lambda: b.numbers() == [1])
        b.send("a", 2)
        await until(lambda: a.numbers() == [2])


async def test_messages_to_unknown_peers_are_dropped(ends: tuple[End, End]) -> None:
    a, _ = ends
    async with running(a):
        a.send("nobody", 1)
        assert set(a.network.transport.statistics().values()) == {0}


async def test_unreachable_peers_are_reported_to_the_driver(ends: tuple[End, End]) -> None:
    a, b = ends
    async with running(a):
        a.network.transport.set_peers(peers(a, b))
        a.send("b", 1)
        await until(lambda: a.receiver.lost != [])
        assert set(a.receiver.lost) == {"b"}
        assert set(a.receiver.dead) == {"b"}, "no process listens there"
        b.learn_addresses(a)
        async with running(b):
            a.learn_addresses(b)
            await until(lambda: _sent(a, b))
            assert 1 not in b.numbers(), "messages queued for a lost peer are not sent later"
            lost = len(a.receiver.lost)
            dead = len(a.receiver.dead)
        await until(lambda: len(a.receiver.lost) > lost)
        await until(lambda: len(a.receiver.dead) > dead, "it closed its connections")


def _sent(a: End, b: End) -> bool:
    a.send(b.name, 7)
    return 7 in b.numbers()


async def test_a_call_from_a_peer_ends_the_pause(ends: tuple[End, End]) -> None:
    a, b = ends
    async with running(a):
        a.network.transport.set_peers(peers(a, b))
        raft_pool = a.network.transport._pool
        await until(lambda: raft_pool.retry_in("b") > 0)
        raft_pool._peers["b"].retry_at += 3600
        async with running(b):
            b.network.transport.set_peers(peers(a, b))
            await until(lambda: _sent(a, b))


async def test_a_full_queue_drops_messages_and_counts_them(
    ends: tuple[End, End], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft_transport, "MESSAGES_MAX", 5)
    monkeypatch.setattr(raft_transport, "BYTES_MAX", 10_000)
    a, b = ends
    async with running(b):
        meet(a, b)  # a is not running, so all messages wait in the queue
        for number in range(8):
            a.send("b", number)
        assert a.network.transport.statistics()["dropped"] == 3
        async with running(a):
            await until(lambda: len(b.receiver.received) == 5)
            assert b.numbers() == [0, 1, 2, 3, 4]


async def test_the_bytes_in_a_queue_are_limited(
    ends: tuple[End, End], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft_transport, "BYTES_MAX", 10_000)
    a, b = ends
    a.network.transport.set_peers(peers(a, b))
    for number in range(4):
        a.send("b", number, size=4000)
    assert a.network.transport.statistics()["dropped"] == 2


async def test_a_moved_peer_is_dialled_at_its_address_in_gossip(
    ends: tuple[End, End], caplog: pytest.LogCaptureFixture
) -> None:
    """Before the configuration changes. Another server may have the old address now."""
    caplog.set_level(logging.INFO, "registry.server.raft")
    a, b = ends
    moved = End("b", free_ports(1)[0])
    newcomer = End("c", int(b.address.rpartition(":")[2]))
    async with running(a, newcomer):
        a.network.transport.set_peers(peers(a, b))
        await until(lambda: a.receiver.lost != [])
        assert a.receiver.dead == [], "another server answers there"
        assert newcomer.receiver.received == []
        moved.learn_addresses(a)
        async with running(moved):
            a.learn_addresses(moved)
            await until(lambda: _sent(a, moved))
        assert newcomer.receiver.received == []
    lost, found, *_ = [
        each.message
        for each in caplog.records
        if "is reachable" in each.message or "is unreachable" in each.message
    ]
    assert lost == (
        f"raft peer is unreachable: peer=b address={b.address} "
        "reason=another server answers there: c, with the id 'c'"
    )
    assert found == f"raft peer is reachable again: peer=b address={moved.address}"


async def test_a_moved_peer_is_reported_as_unreachable(ends: tuple[End, End]) -> None:
    """A new process may run there, with an earlier state of the disk (R-10)."""
    a, b = ends
    async with running(a):
        a.network.transport.set_peers(peers(a, b))
        await until(lambda: a.receiver.lost != [])
        a.receiver.lost.clear()
        a.learn_addresses(End("b", free_ports(1)[0]))
        assert a.receiver.lost == ["b"]


async def test_servers_that_swap_addresses_find_each_other(ends: tuple[End, End]) -> None:
    """The configuration still has the old addresses."""
    a, b = ends
    first, second = (int(end.address.rpartition(":")[2]) for end in ends)
    c = End("c", free_ports(1)[0])
    swapped = End("a", second), End("b", first), c
    async with running(*swapped):
        for end in swapped:
            end.network.transport.set_peers(peers(a, b, c))
        for end in swapped:
            end.learn_addresses(*swapped)
        for sender in swapped:
            for receiver in swapped:
                if sender is not receiver:
                    await until(lambda s=sender, r=receiver: _sent(s, r))  # type: ignore[misc]


async def test_an_unreachable_peer_is_logged_once(
    ends: tuple[End, End], caplog: pytest.LogCaptureFixture
) -> None:
    a, b = ends
    async with running(a):
        a.network.transport.set_peers(peers(a, b))
        await until(lambda: len(a.receiver.lost) > 5)
    (line,) = [each.message for each in caplog.records if each.levelno == logging.WARNING]
    assert line.startswith(f"raft peer is unreachable: peer=b address={b.address} reason=")


@pytest.mark.parametrize(
    ("is_announced", "return_s", "warnings"), [(False, 60, 1), (True, 60, 0), (True, 0, 1)]
)
async def test_a_peer_that_announces_its_stop_is_a_warning_only_if_it_stays_away(
    ends: tuple[End, End],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    is_announced: bool,
    return_s: float,
    warnings: int,
) -> None:
    monkeypatch.setattr("registry.server.peers.raft_transport.RETURN_S", return_s)
    a, b = ends
    async with running(a):
        async with running(b):
            meet(a, b)
            await until(lambda: _sent(a, b))
            caplog.clear()
            a.receiver.lost.clear()
            if is_announced:
                b.network.rpc.announce_end("stopping")
                await until(lambda: len(a.receiver.lost) > 1)
        await until(lambda: len(a.receiver.dead) > 3)  # each refused dial counts
    assert caplog.text.count("raft peer is unreachable: peer=b") == warnings


# Callers with a false identity


def forged(sender: str, receiver: str) -> bytes:
    return encode_message(HeartbeatRequest(sender=sender, receiver=receiver, term=1 << 60))


async def claim(hello: Hello, address: str, message: bytes) -> None:
    """Connect to a server with the greeting `hello` and send it a Raft message."""
    connection = await dial(address, hello)
    try:
        assert connection.notify(raft_transport.METHOD, [message])
        await connection.call(
            peer_authenticator.METHOD, question("x", "y")
        )  # waits for the message
    finally:
        connection.close()


def question(nonce: str, acceptor: str) -> bytes:
    return msgspec.msgpack.encode(peer_authenticator.VouchCall(nonce, acceptor))


async def test_messages_from_unidentified_callers_are_ignored(
    ends: tuple[End, End], caplog: pytest.LogCaptureFixture
) -> None:
    """Whatever they claim, they change neither the state nor the addresses of peers."""
    a, b = ends
    elsewhere = f"127.0.0.1:{free_ports(1)[0]}"
    async with running(a, b):
        meet(a, b)
        await until(lambda: _sent(a, b))
        for hello in (Hello("dc1", "x"), Hello("dc1", "a", "a", elsewhere)):
            await claim(hello, b.address, forged("a", "b"))
        with pytest.raises(Unreachable, match=r"did not call; the caller from .* has its id"):
            await dial(b.address, Hello("dc1", "a", "a", elsewhere, nonce="guessed"))
        with pytest.raises(Unreachable, match="has the id of this server"):
            await dial(b.address, Hello("dc1", "b", "b", elsewhere, nonce="guessed"))
        assert all(each.term == 1 for each in b.receiver.received)
        assert b.network.transport.statistics()["unidentified"] == 2
        assert caplog.text.count("ignored raft messages") == 1
        b.send("a", 9)
        await until(lambda: 9 in a.numbers())


async def test_a_copy_of_a_running_server_is_refused(
    ends: tuple[End, End], caplog: pytest.LogCaptureFixture
) -> None:
    a, b = ends
    copy = End("a", free_ports(1)[0])
    async with running(a, b, copy):
        meet(a, b)
        copy.network.transport.set_peers(peers(a, b))
        await until(lambda: _sent(a, b))
        copy.send("b", 1000)
        await until(lambda: "is that a copy of its disk?" in caplog.text)
        copy.send("b", 1000)
        await until(lambda: len(copy.receiver.lost) > 2)
        assert 1000 not in b.numbers()
        assert _sent(a, b)


async def test_a_server_may_connect_before_gossip_lists_it(ends: tuple[End, End]) -> None:
    """A message sent meanwhile is not lost: the next vote request might come much later."""
    a, b = ends
    async with running(a, b):
        a.network.transport.set_peers(peers(a, b))
        a.send("b", 1)
        await until(lambda: bool(b.network._authenticator._attempts))
        for port in free_ports(20):  # gossip changes can arrive at any moment
            b.learn_addresses(End("a", port))
            await asyncio.sleep(0)
        b.learn_addresses(a)
        await until(lambda: b.numbers() == [1])


async def test_a_server_confirms_only_its_own_connections_to_the_acceptor(
    ends: tuple[End, End],
) -> None:
    a, b = ends
    async with running(a, b):
        meet(a, b)
        await until(lambda: _sent(a, b))
        (nonce,) = a.network.transport.nonces._peers
        connection = await dial(a.address, Hello("dc1", "x"))
        for asked, expected in ((nonce, "b"), b"\x01"), ((nonce, "c"), b""), (("", "b"), b""):
            assert await connection.call(peer_authenticator.METHOD, question(*asked)) == expected
        with pytest.raises(RemoteProtocolError):
            await connection.call(peer_authenticator.METHOD, b"garbage")
        connection.close()


async def test_servers_of_another_datacenter_are_refused(ends: tuple[End, End]) -> None:
    a, _ = ends
    foreign = End("b", free_ports(1)[0], "dc2")
    async with running(a, foreign):
        a.network.transport.set_peers(peers(a, foreign))
        await until(lambda: a.receiver.lost != [])
        assert a.receiver.dead == [], "it is there, and refuses to talk"
        foreign.network.transport.send([HeartbeatRequest(sender="b", receiver="a", term=1)])
        assert foreign.receiver.received == a.receiver.received == []


# With complete servers


async def write_many(cluster: LocalCluster, count: int, size: int) -> None:
    leader = await cluster.leader()
    for number in range(count):
        await leader.server.write(KvSet(key=b"k/%d" % number, value=bytes(size)))


async def caught_up(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    await until(
        lambda: all(
            each.driver.applied_index == leader.driver.last_index for each in cluster.alive
        ),
        "all servers have applied the whole log",
    )


def checksums(cluster: LocalCluster) -> set[str]:
    machines = [member.server.machine for member in cluster.members]
    return {checksum(machine.reader) for machine in machines}


async def test_a_restarted_server_catches_up_from_the_log(cluster: LocalCluster) -> None:
    follower = await cluster.follower()
    await cluster.kill(follower)
    await write_many(cluster, 50, 10)
    cluster.restart(follower)
    await caught_up(cluster)
    assert len(checksums(cluster)) == 1
    stale = await follower.server.read(KvGet(key=b"k/49"), ReadOptions(mode="stale"))
    assert stale.value is not None


async def test_a_server_far_behind_gets_a_snapshot() -> None:
    raft = RaftSettings(
        election_timeout_ms=300,
        compaction_threshold_entries=50,
        compaction_interval_ms=50,
        trailing_entries=10,
        snapshot_chunk_bytes=64 << 10,
    )
    async with cluster_of(3, raft=raft) as cluster:
        leader = await cluster.leader()
        follower = await cluster.follower()
        await cluster.kill(follower)
        await write_many(cluster, 300, 2000)
        await until(lambda: int(leader.driver.statistics()["last_snapshot_index"]) > 200)
        cluster.restart(follower)
        assert follower.driver.last_index < 100
        await caught_up(cluster)
        assert len(checksums(cluster)) == 1
        assert int(follower.driver.statistics()["last_snapshot_index"]) > 200


async def test_servers_can_be_restarted_one_after_the_other(cluster: LocalCluster) -> None:
    for turn, member in enumerate(cluster.members):
        await cluster.leader()
        await cluster.kill(member)
        leader = await cluster.leader()
        await leader.server.write(KvSet(key=b"%d" % turn, value=b""))
        cluster.restart(member)
        await caught_up(cluster)
    assert len(checksums(cluster)) == 1
