"""Three servers in one process, connected over loopback, forward requests to the leader."""

import asyncio
import time
from collections.abc import Awaitable
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from registry.calls.base import decode, encode
from registry.calls.cluster import FactsCall, PeersCall, RemoveCall, TransferCall
from registry.calls.dumps import DUMP_NEXT, DumpCall, DumpHandle, DumpOpened
from registry.calls.state import READ, WRITE, CommandCall, QueryCall, ReadCall, WriteCall
from registry.errors import (
    ConfigError,
    ConnectionLost,
    NoLeader,
    NotLeader,
    OutcomeUnknown,
    RegistryError,
    Rejected,
    TooLarge,
    Unavailable,
)
from registry.raft.membership import AddLearner, ChangePending, ConfigChange
from registry.raft.messages import HeartbeatRequest
from registry.raft.shell.reports import NEVER_MS
from registry.rpc.connection import dial
from registry.rpc.stream import Hello
from registry.server.peers.raft_transport import METHOD, encode_message
from registry.state.base import ReadOptions, ReadResult, Refused
from registry.state.catalog.queries import ListNodes
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate, SessionInfo, SessionRenew
from registry.state.txn import TxnRead
from registry.values.sizes.value_room import HOW_TO_RAISE
from registry.values.telemetry.recorder import NullRecorder
from support.agents.servers import LONG_HOLD_S, LocalCluster, LocalServer, client_of, cluster_of
from support.runs.campaign import assert_in_time
from support.timing.waiting import until

HOLD_S = 3.0

#: For tests that wait until the hold time is over.
short_hold = pytest.mark.cluster(hold_timeout_s=HOLD_S)

pytestmark = pytest.mark.cluster(hold_timeout_s=LONG_HOLD_S)


async def outcome(work: Awaitable[Any]) -> Any:
    """The result, or the `RegistryError` that was raised."""
    try:
        return await work
    except RegistryError as error:
        return error


async def value_of(member: LocalServer, key: bytes, **options: Any) -> bytes | None:
    result = await member.server.read(KvGet(key=key), ReadOptions(**options))
    return result.value.value if result.value else None


async def test_every_server_forwards_writes_to_the_leader(cluster: LocalCluster) -> None:
    await cluster.leader()
    for member in cluster.members:
        assert await member.server.write(KvSet(key=member.name.encode(), value=b"x")) is True
    for member in cluster.members:
        result = await member.server.read(KvList(prefix=b""), ReadOptions())
        assert [key for key, _ in result.value] == [b"s1", b"s2", b"s3"]


@pytest.mark.parametrize("mode", ["default", "consistent"])
async def test_a_follower_forwards_reads_to_the_leader(cluster: LocalCluster, mode: str) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    await leader.server.write(KvSet(key=b"a", value=b"1", flags=7))
    here = await leader.server.read(KvGet(key=b"a"), ReadOptions(mode=mode))
    there = await follower.server.read(KvGet(key=b"a"), ReadOptions(mode=mode))
    assert there == here
    assert (there.mode, there.known_leader, there.last_contact_ms) == (mode, True, 0)


async def test_a_follower_answers_stale_reads_itself(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    await leader.server.write(KvSet(key=b"a", value=b"1"))
    await until(lambda: follower.driver.applied_index >= leader.driver.commit_index)
    others = [member for member in cluster.members if member is not follower]
    await asyncio.gather(*(cluster.kill(member) for member in others))
    await until(lambda: not follower.driver.leader_id, "the lost leader is noticed")
    result = await follower.server.read(KvGet(key=b"a"), ReadOptions(mode="stale"))
    assert result.value.value == b"1"
    assert (result.mode, result.known_leader) == ("stale", False)
    assert 300 <= result.last_contact_ms < NEVER_MS


async def test_last_contact_is_small_while_the_leader_is_connected(cluster: LocalCluster) -> None:
    follower = await cluster.follower()
    began_s = time.monotonic()
    await cluster.contact(follower)
    result = await follower.server.read(KvGet(key=b"a"), ReadOptions(mode="stale"))
    assert (result.mode, result.known_leader) == ("stale", True)
    assert result.last_contact_ms < (time.monotonic() - began_s) * 1000 + 100


async def test_a_read_that_would_be_too_stale_goes_to_the_leader(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    await leader.server.write(KvSet(key=b"a", value=b"1"))
    result = await follower.server.read(KvGet(key=b"a"), ReadOptions(mode="stale", max_stale_ms=-1))
    assert (result.mode, result.last_contact_ms, result.value.value) == ("default", 0, b"1")


async def test_the_leader_ends_a_stale_watch_with_a_lost_index(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    await leader.server.write(KvSet(key=b"a", value=b"1"))
    options = ReadOptions(mode="stale", min_index=1 << 20, wait_ms=600_000)
    async with asyncio.timeout(30):
        result = await follower.server.read(KvGet(key=b"a"), options)
    assert (result.mode, result.value.value) == ("default", b"1")


async def test_refusals_are_returned_as_values(cluster: LocalCluster) -> None:
    follower = await cluster.follower()
    refused = await follower.server.write(KvLock(key=b"a", value=b"", session="nonsense"))
    assert isinstance(refused, Refused)
    assert refused.reason.startswith("failed session lookup")


async def test_errors_of_the_leader_keep_their_type(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    big = KvSet(key=b"a", value=bytes(3 << 19))
    here = await outcome(leader.server.write(big))
    there = await outcome(follower.server.write(big))
    assert type(there) is type(here)
    assert str(there) == str(here)
    assert "over the limit" in str(there)


async def test_a_command_too_large_to_forward_is_refused_with_the_same_advice(
    cluster: LocalCluster,
) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    for member in (leader, follower):
        with pytest.raises(TooLarge, match=f"over the limit of [0-9]+; {HOW_TO_RAISE}"):
            await member.server.write(KvSet(key=b"a", value=bytes(2 << 20)))
        assert await member.server.write(KvSet(key=b"a"))


async def test_the_leader_stamps_ids_and_runs_the_timers(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    await until(lambda: _is_registered(leader))
    session = await follower.server.write(
        SessionCreate(node=leader.name, checks=(), ttl_ns=10 * 10**9)
    )
    assert len(session.id) == 36
    assert len(leader.server.sessions.timers) == 1
    info = await follower.server.read(SessionInfo(id=session.id), ReadOptions())
    assert info.value == [session]


def _is_registered(leader: LocalServer) -> bool:
    _, nodes = ListNodes().run(leader.server.machine.reader)
    return [node.node for node in nodes] == [leader.name]


async def test_a_write_wakes_a_blocking_read_at_a_follower(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    index = (await follower.server.read(KvGet(key=b"a"), ReadOptions())).index
    async with asyncio.TaskGroup() as group:
        options = ReadOptions(min_index=index, wait_ms=20_000)
        reading = group.create_task(follower.server.read(KvGet(key=b"a"), options))
        await until(lambda: leader.server.reads.blocking == 1, "the leader holds the read")
        await leader.server.write(KvSet(key=b"a", value=b"new"))
        assert (await reading).value.value == b"new"


async def test_a_blocking_read_ends_unchanged_at_its_deadline(cluster: LocalCluster) -> None:
    follower = await cluster.follower()
    await follower.server.write(KvSet(key=b"a", value=b"1"))
    before = await follower.server.read(KvGet(key=b"a"), ReadOptions())
    after = await follower.server.read(
        KvGet(key=b"a"), ReadOptions(min_index=before.index, wait_ms=50)
    )
    assert after == before


async def test_a_cancelled_read_also_ends_at_the_leader(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    await leader.server.write(KvSet(key=b"a", value=b"1"))
    index = (await leader.server.read(KvGet(key=b"a"), ReadOptions())).index
    async with asyncio.TaskGroup() as group:
        options = ReadOptions(min_index=index, wait_ms=20_000)
        reading = group.create_task(follower.server.read(KvGet(key=b"a"), options))
        await until(lambda: leader.server.reads.blocking == 1)
        reading.cancel()
        await until(lambda: leader.server.reads.blocking == 0, "the read ended at the leader")


@short_hold
async def test_a_blocking_read_ends_at_a_leader_that_is_cut_off(cluster: LocalCluster) -> None:
    """The other servers may elect a new leader, whose changes would never wake the read."""
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"a", value=b"1"))
    index = (await leader.server.read(KvGet(key=b"a"), ReadOptions())).index
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        default, stale = (
            group.create_task(
                outcome(value_of(leader, b"a", mode=mode, min_index=index, wait_ms=600_000))
            )
            for mode in ("default", "stale")
        )
        await until(lambda: leader.server.reads.blocking == 2)
        others = [member for member in cluster.members if member is not leader]
        await asyncio.gather(*map(cluster.kill, others))
        assert isinstance(await default, NoLeader)
        assert not stale.done()
        stale.cancel()


async def test_clients_continue_when_the_leader_dies(cluster: LocalCluster) -> None:
    """Unknown outcomes raise an error, acknowledged writes survive, reads keep blocking."""
    leader = await cluster.leader()
    follower = await cluster.follower()
    await follower.server.write(KvSet(key=b"watched", value=b"before"))
    index = (await follower.server.read(KvGet(key=b"watched"), ReadOptions())).index
    acknowledged: list[bytes] = []
    others = [member for member in cluster.members if member is not leader]

    async def write_on(member: LocalServer, count: int) -> None:
        for number in range(count):
            key = b"%s/%d" % (member.name.encode(), number)
            result = await outcome(member.server.write(KvSet(key=key, value=b"x")))
            if result is True:
                acknowledged.append(key)
            else:
                assert isinstance(result, OutcomeUnknown), result

    async with asyncio.TaskGroup() as group:
        options = ReadOptions(min_index=index, wait_ms=30_000)
        reading = group.create_task(follower.server.read(KvGet(key=b"watched"), options))
        await until(lambda: leader.server.reads.blocking == 1)
        writing = [group.create_task(write_on(member, 150)) for member in others]
        await until(lambda: len(acknowledged) > 20)
        await cluster.kill(leader)
        await asyncio.wait(writing)
        new = await cluster.leader()
        assert new is not leader
        await until(lambda: new.server.reads.blocking == 1 or reading.done())
        assert not reading.done(), "nothing has changed, so the read goes on at the new leader"
        await others[0].server.write(KvSet(key=b"watched", value=b"after"))
        assert (await reading).value.value == b"after"
    found = await others[1].server.read(KvList(prefix=b"s"), ReadOptions())
    assert set(acknowledged) <= {key for key, _ in found.value}
    assert len(acknowledged) > 250


async def test_a_write_with_a_lost_answer_is_not_repeated(cluster: LocalCluster) -> None:
    """The leader receives the write and dies before it answers, so the outcome is unknown."""
    leader = await cluster.leader()
    follower = await cluster.follower()
    await follower.server.write(KvSet(key=b"warm", value=b""))
    sent = 0

    async def swallow(caller: Any, body: bytes) -> bytes:
        nonlocal sent
        sent += 1
        await asyncio.get_running_loop().create_future()
        raise AssertionError

    leader.network.rpc.handlers[WRITE] = swallow
    async with asyncio.TaskGroup() as group:
        writing = group.create_task(outcome(follower.server.write(KvSet(key=b"a", value=b""))))
        await until(lambda: sent == 1)
        await cluster.kill(leader)
        result = await writing
    assert isinstance(result, OutcomeUnknown)
    assert "lost the connection" in str(result)
    assert await value_of(follower, b"a") is None


@pytest.mark.parametrize("fate", ["dies", "freezes"])
async def test_a_slow_query_is_not_carried_to_the_next_leader(
    monkeypatch: pytest.MonkeyPatch, fate: str
) -> None:
    """It may be what has stopped the leader. A slow query that can block is repeated."""
    for kind in (TxnRead, KvGet):
        monkeypatch.setattr(kind, "is_slow", True)
    arrived: list[bytes] = []

    async def swallow(caller: Any, body: bytes) -> bytes:
        arrived.append(body)
        await asyncio.get_running_loop().create_future()
        raise AssertionError

    async with cluster_of(3, hold_timeout_s=LONG_HOLD_S) as cluster:
        leader = await cluster.leader()
        follower = await cluster.follower()
        leader.network.rpc.handlers[READ] = swallow
        first = leader if fate == "dies" else follower
        async with client_of([first.address]) as client, asyncio.TaskGroup() as group:
            reads = [
                group.create_task(outcome(read(query, ReadOptions())))
                for query in (TxnRead(operations=()), KvGet(key=b"a"))
                for read in (client.read, follower.server.read)
            ]
            await until(lambda: len(arrived) == len(reads))
            client.set_servers([each.address for each in cluster.members])
            await (cluster.kill(leader) if fate == "dies" else leader.driver.transfer())
    assert [type(each.result()) for each in reads] == [OutcomeUnknown] * 2 + [ReadResult] * 2


@pytest.mark.parametrize("error", [ConnectionLost("s1", "silent"), OutcomeUnknown("deposed")])
async def test_a_renewal_with_an_unknown_outcome_is_repeated(
    cluster: LocalCluster, error: RegistryError
) -> None:
    follower = await cluster.follower()
    with patch.object(CommandCall, "send", side_effect=[error, "renewed", error]):
        assert await follower.server.write(SessionRenew(id="any")) == "renewed"
        with pytest.raises(OutcomeUnknown):
            await follower.server.write(KvSet(key=b"a", value=b""))


async def test_a_deposed_leader_repeats_its_own_renewal(cluster: LocalCluster) -> None:
    router = (await cluster.leader()).server.write_router
    lost = OutcomeUnknown("deposed")
    with patch.object(
        type(router.here), "write", AsyncMock(side_effect=[lost, lost, "renewed", lost])
    ):
        assert await router.write(SessionRenew(id="any")) == "renewed"
        with pytest.raises(OutcomeUnknown):
            await router.write(KvSet(key=b"a", value=b""))


async def test_requests_at_a_vanished_leader_end_when_another_leads(
    cluster: LocalCluster,
) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    asked = 0

    async def swallow(caller: Any, body: bytes) -> bytes:
        nonlocal asked
        asked += 1
        await asyncio.get_running_loop().create_future()
        raise AssertionError

    leader.network.rpc.handlers.update({READ: swallow, WRITE: swallow})
    async with asyncio.TaskGroup() as group:
        reading = group.create_task(value_of(follower, b"a"))
        writing = group.create_task(outcome(follower.server.write(KvSet(key=b"b", value=b""))))
        await until(lambda: asked == 2)
        follower.server.read_router.forwarding.hold_timeout_s = 0.01
        for _ in range(2):  # without a new leader, each request ends at its time limit
            with pytest.raises(OutcomeUnknown, match="no answer from the leader"):
                await follower.server.write(KvSet(key=b"c", value=b""))
        follower.server.read_router.forwarding.hold_timeout_s = HOLD_S
        await leader.driver.transfer()
        assert await reading is None
        assert isinstance(await writing, OutcomeUnknown)


@pytest.mark.cluster(hold_timeout_s=0.5)
async def test_without_a_leader_requests_are_held_then_refused(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    survivor = await cluster.follower()
    third = next(each for each in cluster.members if each not in (leader, survivor))
    await cluster.kill(leader)
    await cluster.kill(third)
    loop = asyncio.get_running_loop()
    await until(lambda: not survivor.driver.leader_id)
    began = loop.time()
    results = await asyncio.gather(
        outcome(survivor.server.write(KvSet(key=b"a", value=b""))),
        outcome(survivor.server.read(KvGet(key=b"a"), ReadOptions())),
        outcome(survivor.server.read(KvGet(key=b"a"), ReadOptions(mode="consistent"))),
        outcome(survivor.server.ask(DumpCall())),
        outcome(survivor.server.ask(RemoveCall(server_id="s1"))),
    )
    took = loop.time() - began
    assert [type(result) for result in results] == [NoLeader] * 5
    assert str(results[0]) == "No cluster leader"
    assert took >= 0.45
    assert_in_time(took, 1.5, "the hold time")


async def test_requests_are_held_until_there_is_a_leader() -> None:
    async with cluster_of(3) as cluster:
        results = await asyncio.gather(
            *(
                member.server.write(KvSet(key=b"%d" % number, value=b""))
                for member in cluster.members
                for number in range(5)
            )
        )
        assert results == [True] * 15


async def test_a_request_is_forwarded_only_once(cluster: LocalCluster) -> None:
    """A server that is wrongly taken for the leader returns an error and does not forward."""
    leader = await cluster.leader()
    follower = await cluster.follower()
    connection = await dial(follower.address, Hello("dc1", "test"))
    command = KvSet(key=b"a", value=b"")
    query = KvGet(key=b"a")
    for call in (
        CommandCall(hop=1, command=command).send(connection),
        QueryCall(hop=1, query=query, options=ReadOptions()).send(connection),
        RemoveCall(1, "s1").send(connection),
        DumpCall(1).send(connection),
    ):
        with pytest.raises(NotLeader) as caught:
            await call
        assert caught.value.leader_id in (leader.id, None)
    assert await CommandCall(hop=0, command=command).send(connection) is True
    connection.close()


@short_hold
async def test_two_servers_that_each_expect_the_other_to_lead(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    third = next(each for each in cluster.members if each not in (leader, follower))

    class Mistaken:
        is_leader = is_refusing = False
        outage = ""
        leader_id = third.id
        leader_address = third.address

    monkeypatch.setattr(follower.server.read_router.forwarding, "consensus", Mistaken())
    monkeypatch.setattr(third.server.read_router.forwarding, "consensus", Mistaken())
    result = await outcome(follower.server.write(KvSet(key=b"a", value=b"")))
    assert isinstance(result, NoLeader)


async def test_a_follower_forwards_the_dump_of_the_whole_state(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    for number in range(5):
        await leader.server.write(KvSet(key=b"%d" % number, value=bytes(300_000)))
    with (
        await leader.server.ask(DumpCall()) as here,
        await follower.server.ask(DumpCall()) as there,
    ):
        assert (there.index, there.term) == (here.index, here.term)
        expected, got = await asyncio.gather(
            asyncio.to_thread(b"".join, here.chunks), asyncio.to_thread(b"".join, there.chunks)
        )
    assert got == expected
    assert len(got) > 1_500_000


async def test_dumps_are_closed_with_their_connection(
    cluster: LocalCluster,
) -> None:
    leader = await cluster.leader()
    connection = await dial(leader.address, Hello("dc1", "test"))
    opened = [
        decode(
            await connection.call(DumpCall.method, encode(DumpCall(1))),
            DumpOpened,
        )
        for _ in range(4)
    ]
    with pytest.raises(Unavailable, match="too many snapshots"):
        await DumpCall(1).send(connection)
    handle = encode(DumpHandle(opened[0].handle))
    assert (await connection.call(DUMP_NEXT, handle)).startswith(b"registry-state")
    connection.close()
    again = await dial(leader.address, Hello("dc1", "test"))
    with pytest.raises(Rejected, match="not open any more"):
        await again.call(DUMP_NEXT, handle)
    again.close()


async def test_every_server_returns_the_same_facts(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    for member in cluster.members:
        connection = await dial(member.address, Hello("dc1", "test"))
        facts = await FactsCall().send(connection)
        connection.close()
        assert facts == await member.server.ask(FactsCall())
        assert facts.leader_address == leader.address
        assert sorted(facts.peer_addresses) == sorted(cluster.addresses)
        assert [each["ID"] for each in facts.configuration if each["Leader"]] == [leader.id]


async def test_a_follower_forwards_a_leadership_transfer(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    await follower.server.ask(TransferCall(server_id=follower.id))
    assert (await cluster.leader()).id == follower.id
    with pytest.raises(Rejected, match="it is not another voter of this cluster"):
        await leader.server.ask(TransferCall(server_id="nobody"))


async def test_only_an_unplanned_loss_of_leadership_is_a_warning(
    cluster: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    def levels() -> list[str]:
        return [each.levelname for each in caplog.records if "leadership lost" in each.message]

    caplog.set_level("INFO", "registry")
    await (await cluster.leader()).driver.transfer()
    await until(levels)
    assert levels()[0] == "INFO"
    leader = await cluster.leader()
    for follower in [each for each in cluster.alive if each is not leader]:
        await cluster.kill(follower)
    await until(lambda: levels()[-1] == "WARNING")


async def test_a_follower_forwards_the_removal_of_a_server(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    third = next(each for each in cluster.members if each not in (leader, follower))
    await follower.server.ask(RemoveCall(server_id=third.id))
    assert len(leader.driver.configuration.servers) == 2
    assert third.id not in [each.id for each in follower.driver.configuration.servers]


async def test_a_server_is_removed_during_other_configuration_changes(
    cluster: LocalCluster,
) -> None:
    """The caller does not notice uncommitted or concurrent changes of the configuration."""
    leader = await cluster.leader()
    follower = await cluster.follower()
    third = next(each for each in cluster.members if each not in (leader, follower))
    for number in range(2):
        await leader.driver.barrier()  # so that the leader's own first entry is committed
        index = leader.driver.configuration.index
        learner = AddLearner(id=f"l{number}", address=f"127.0.0.1:{number}", based_on=index)
        await leader.driver.change_configuration(learner)
    async with asyncio.TaskGroup() as group:
        group.create_task(leader.server.ask(RemoveCall(server_id="l0")))
        group.create_task(leader.server.ask(RemoveCall(server_id="l1")))
        group.create_task(follower.server.ask(RemoveCall(server_id=third.id)))
    ids = {each.id for each in leader.driver.configuration.servers}
    assert ids == {leader.id, follower.id}


async def test_a_write_waits_for_the_end_of_a_transfer(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    async with asyncio.TaskGroup() as group:
        group.create_task(leader.driver.transfer(follower.id))
        writes = [
            group.create_task(member.server.write(KvSet(key=b"a%d" % number, value=b"")))
            for number, member in enumerate([leader, follower] * 5)
        ]
    assert [write.result() for write in writes] == [True] * 10
    assert (await cluster.leader()) is follower


async def test_the_last_refusal_is_raised_after_the_hold_time() -> None:
    async with cluster_of(3, hold_timeout_s=0.3) as cluster:
        leader = await cluster.leader()
        follower = await cluster.follower()

        async def busy(change: ConfigChange) -> None:
            raise ChangePending("another membership change is not committed yet; retry")

        leader.driver.change_configuration = busy  # type: ignore[method-assign]
        for member in (leader, follower):
            with pytest.raises(ChangePending, match="another membership change"):
                await member.server.ask(RemoveCall(server_id="s1"))


async def test_malformed_calls_are_rejected(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    connection = await dial(leader.address, Hello("dc1", "test"))
    for method in (
        WRITE,
        READ,
        RemoveCall.method,
        DumpCall.method,
        DUMP_NEXT,
    ):
        with pytest.raises(RegistryError, match=r"not a \w+"):
            await connection.call(method, b"\xc1")
    bad = encode(WriteCall(1, b"\x81\xa4type\xa1x"))
    with pytest.raises(RegistryError, match="not a command that this version knows"):
        await connection.call(WRITE, bad)
    bad = encode(ReadCall(1, b"\x81\xa4type\xa1x", ReadOptions()))
    with pytest.raises(RegistryError, match="not a query that this version knows"):
        await connection.call(READ, bad)
    for nonsense in (b"", b"\xc1", b"\x81\xa4type\xa1\x80"):
        connection.notify(METHOD, [nonsense])
    foreign = HeartbeatRequest(sender="x", receiver="y", term=10**6, cluster_id="other")
    connection.notify(METHOD, [encode_message(foreign)])
    assert (await FactsCall().send(connection)).leader_address == leader.address
    # Raft does not even decode messages from an unidentified sender.
    assert leader.network.transport.statistics()["unidentified"] == 4
    connection.close()


async def test_the_error_for_a_used_port_names_the_remedy() -> None:
    async with cluster_of(1) as cluster:
        member = await cluster.leader()
        other = type(member.network)(member.network.settings, NullRecorder())
        with pytest.raises(ConfigError, match=r"ports\.server: listen tcp .*-server-port"):
            other.bind()


async def test_a_read_with_a_lost_answer_is_repeated(cluster: LocalCluster) -> None:
    """A read whose answer was lost is repeated as often as necessary."""
    leader = await cluster.leader()
    follower = await cluster.follower()
    await leader.server.write(KvSet(key=b"a", value=b"1"))
    answer = leader.network.rpc.handlers[READ]
    lost = 0

    async def drop_twice(caller: Any, body: bytes) -> bytes:
        nonlocal lost
        if lost < 2:
            lost += 1
            leader.network.rpc.close_all()
            raise ConnectionLost("x", "y")
        return await answer(caller, body)

    leader.network.rpc.handlers[READ] = drop_twice
    assert await value_of(follower, b"a") == b"1"
    assert lost == 2


async def test_the_members_are_read_once_for_many_questions_about_the_leader() -> None:
    """With 2,000 members, a stranger's 2,000 calls stopped a server for half a minute."""
    async with cluster_of(1) as cluster:
        server = (await cluster.leader()).server
        with patch.object(server.members, "servers", wraps=server.members.servers) as members:
            for count in (1, 2):
                server.member_changed(server.settings.facts.as_member())
                for _ in range(3):
                    await server.ask(FactsCall())
                    await server.ask(PeersCall())
                assert members.call_count == count
