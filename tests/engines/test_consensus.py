"""The behaviour that a server expects of its consensus, on Raft and on each real engine."""

import asyncio
import base64
import random
from collections.abc import AsyncIterator
from unittest.mock import patch

import pytest

from registry.appconfig.uploads import PACKED_BYTES_MAX
from registry.errors import NotLeader, OutcomeUnknown
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.features.appconfig.tables.releases import MESSAGE_CHARACTERS_MAX
from registry.raft.shell.settings import RaftSettings
from registry.state.base import ReadOptions
from registry.state.kv import KvCas, KvGet, KvSet
from registry.state.machine import encode_command
from support.agents.servers import LocalCluster, LocalServer, cluster_of
from support.inputs.releases import release_of, values_of
from support.log_engines.chosen_engine import new_name, shared_engine
from support.timing.waiting import until

#: For tests in which the leader must stay. A longer timeout would delay the first election.
steady_leader = pytest.mark.parametrize("timing", [RaftSettings.scaled(2)], ids=["steady"])


@pytest.fixture
def timing() -> RaftSettings:
    return RaftSettings(election_timeout_ms=500)


@pytest.fixture(params=["raft", "postgres", "etcd"])
async def cluster(
    request: pytest.FixtureRequest, timing: RaftSettings
) -> AsyncIterator[LocalCluster]:
    name = "" if request.param == "raft" else request.param
    engines = {name: shared_engine(name)} if name else {}
    async with cluster_of(3, raft=timing, engine=name, engines=engines, name=new_name()) as cluster:
        leader = await cluster.leader()
        await leader.server.write(KvSet(key=b"a", value=b"first"))
        assert leader.driver.configuration.log_generation.engine == name
        yield cluster


async def read(member: LocalServer, mode: str, key: bytes = b"a"):
    return (await member.server.read(KvGet(key=key), ReadOptions(mode=mode))).value


async def all_apply(cluster: LocalCluster) -> None:
    index = max(each.driver.applied_index for each in cluster.alive)
    await until(lambda: all(each.driver.applied_index >= index for each in cluster.alive))


@pytest.mark.essential
@steady_leader
async def test_only_the_leader_proposes_and_confirms_reads(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    follower = await cluster.follower()
    rivals = (leader.server.proposer.propose(KvCas(key=b"new", index=0)) for _ in range(3))
    assert await asyncio.gather(*rivals) == [True, False, False]
    for call in (
        lambda: follower.server.proposer.propose(KvSet(key=b"a")),
        follower.driver.barrier,
        follower.driver.read_barrier,
    ):
        with pytest.raises(NotLeader):
            await call()


@steady_leader
async def test_proposals_are_applied_in_order_before_a_barrier(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    keys = [b"%d" % number for number in range(300)]

    async def indexes(member: LocalServer) -> list[int]:
        return [(await read(member, "stale", key)).modify_index for key in keys]

    async def indexes_after_a_barrier() -> list[int]:
        await leader.driver.barrier()
        return await indexes(leader)

    proposals = (leader.server.proposer.propose(KvSet(key=key)) for key in keys)
    *_, found = await asyncio.gather(*proposals, indexes_after_a_barrier())
    assert found == sorted(set(found))
    await all_apply(cluster)
    assert [await indexes(each) for each in cluster.alive] == [found] * 3


@steady_leader
async def test_the_largest_release_is_one_entry(cluster: LocalCluster) -> None:
    # The entry has the text twice: as a file, and parsed.
    text = base64.b64encode(random.Random(1).randbytes(PACKED_BYTES_MAX * 49 // 100)).decode()
    values = {f"k{n}": text[n::4] for n in range(4)}
    command = release_of({"web": values}, message="ü" * MESSAGE_CHARACTERS_MAX)
    assert command.prepared is not None
    assert command.prepared.size_bytes > PACKED_BYTES_MAX * 0.98
    leader = await cluster.leader()
    assert (await leader.driver.submit(encode_command(command))).number == 1
    await all_apply(cluster)
    for member in cluster.alive:
        assert values_of(ReadSources(app="web").run(member.server.machine.reader)[1]) == values


@pytest.mark.essential
async def test_reads_see_the_last_write_across_leaders(cluster: LocalCluster) -> None:
    async def assert_all_read(value: bytes) -> None:
        for mode in ("default", "consistent"):
            assert {(await read(each, mode)).value for each in cluster.alive} == {value}

    for member in cluster.alive:
        await member.server.write(KvSet(key=b"a", value=member.name.encode()))
        await assert_all_read(member.name.encode())
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"a", value=b"last"))
    await cluster.kill(leader)
    await assert_all_read(b"last")


@pytest.mark.essential
async def test_a_paused_leader_is_fenced(cluster: LocalCluster) -> None:
    """After its pause, the old leader acts before any message tells it of the new one."""
    old = await cluster.leader()
    others = [each for each in cluster.alive if each is not old]
    with patch.object(old.driver._inbox, "receive"):
        with patch.object(old.driver._loop, "step"):
            await until(lambda: any(each.driver.is_leader for each in others), "a new leader")
            new = next(each for each in others if each.driver.is_leader)
            await new.server.write(KvSet(key=b"a", value=b"new"))
        assert old.driver.is_leader
        outcomes = await asyncio.gather(
            old.server.proposer.propose(KvSet(key=b"a", value=b"old")),
            old.driver.read_barrier(),
            old.driver.read_barrier(consistent=True),
            return_exceptions=True,
        )
    assert all(isinstance(each, NotLeader | OutcomeUnknown) for each in outcomes), outcomes
    await (await cluster.leader()).driver.barrier()
    await all_apply(cluster)
    assert {(await read(each, "stale")).value for each in cluster.alive} == {b"new"}
