"""The end of a log generation: seals under Raft, and servers in different generations."""

import asyncio
import random
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest

from registry.raft.core import RaftConfig, RaftCore
from registry.raft.membership import Seal
from registry.raft.messages import (
    TERMS_PER_GENERATION,
    HardState,
    HeartbeatReply,
    HeartbeatRequest,
    LogGeneration,
    LogPosition,
    Sealed,
    SnapshotChunk,
    SnapshotMeta,
    VoteRequest,
)
from registry.raft.ready import RaftRole
from registry.raft.shell.cross_generation import CrossGenerationMessages
from registry.raft.shell.settings import RaftSettings
from registry.raft.transfer import TransferInProgress
from registry.state.kv import KvSet
from support.agents.servers import cluster_of
from support.consensus.memory_log import MemoryLog
from support.consensus.raft_cores import Cores, configuration_of, log_of
from support.timing.waiting import until

SEAL = LogPosition(2, 3)
OWN = TERMS_PER_GENERATION
LATER = 2 * TERMS_PER_GENERATION + 1


@pytest.fixture
def cores() -> Cores:
    """Leader a has written a seal, and its appends are in flight."""
    cores = Cores(*"abc")
    cores.elect("a")
    cores.run(3)
    assert LogPosition(*cores["a"].propose_configuration(Seal(based_on=1))) == SEAL
    cores.handle()
    return cores


def test_a_sealed_leader_serves_no_request(cores: Cores) -> None:
    cores.run(3)
    with pytest.raises(TransferInProgress):
        cores["a"].propose(b"x")
    for consistent in (False, True):
        cores["a"].read(1, consistent=consistent)
    cores.run(3)
    assert (cores["a"].commit_index, cores.servers["a"].reads) == (SEAL.index, [])


def test_a_later_leader_commits_the_seal_but_not_its_noop(cores: Cores) -> None:
    cores.deliver()
    cores.crash("a")
    cores.elect("b")
    cores.run(3)
    assert {(cores[each].commit_index, cores[each].last_index) for each in "bc"} == {(3, 4)}


def test_a_truncated_seal_has_no_effect(cores: Cores) -> None:
    cores.isolate("a")
    cores.elect("b")
    cores.heal()
    cores.run(5)
    assert not cores["a"].is_sealed


def test_a_report_commits_only_the_same_seal(cores: Cores) -> None:
    for seal, index in ((LogPosition(3, 3), 2), (LogPosition(2, 4), 2), (SEAL, 3)):
        cores["a"].commit_seal(seal)
        assert cores["a"].commit_index == index


def test_a_copy_that_knows_of_a_later_generation_does_not_campaign(cores: Cores) -> None:
    cores.restart("b", quarantined=True)
    cores["b"].resume(LATER, LogPosition())
    cores["b"].tick(200)
    assert cores["b"].role is RaftRole.FOLLOWER


class Receiver:
    """Server a in log generation 1."""

    def __init__(self, *, quarantined: bool = False) -> None:
        config = RaftConfig(id="a", log_generation=LogGeneration(1, seal=SEAL))
        servers = configuration_of(*"ab")
        log = MemoryLog(log_of(1))
        rng = random.Random(1)
        self.core = RaftCore(config, log, HardState(OWN), servers, 0, rng, quarantined=quarantined)
        self.now_s = 0.0
        self.parts = Mock(settings=RaftSettings())
        self.cross_generation = CrossGenerationMessages(self.parts, Mock(), lambda: self.now_s)

    def answers(self, kind: Any, term: int, sender: str = "b", **fields: Any) -> list[Any]:
        sent: list[Any] = []
        self.parts.transport.send = sent.extend
        self.cross_generation.handle(
            kind(sender=sender, receiver="a", term=term, **fields), self.core
        )
        assert self.core.hard_state == HardState(OWN)
        return sent


def test_a_server_of_an_earlier_generation_learns_the_seal() -> None:
    sealed = Sealed(sender="a", receiver="b", term=OWN, seal=SEAL)
    assert Receiver().answers(HeartbeatRequest, 7) == [sealed]
    assert not Receiver(quarantined=True).answers(HeartbeatRequest, 7)
    assert not Receiver().answers(HeartbeatRequest, 7, cluster_id="other")
    assert not Receiver().answers(Sealed, LATER, seal=SEAL)


def test_a_server_waits_for_the_seal_before_it_asks_for_a_snapshot() -> None:
    server = Receiver()
    assert not server.answers(HeartbeatRequest, LATER)
    server.now_s = 1.0
    blank = HeartbeatReply(sender="a", receiver="b", term=LATER)
    assert server.answers(HeartbeatRequest, LATER) == [blank]
    assert [len(server.cross_generation.take_early()) for _ in range(2)] == [2, 0]


def test_only_one_candidate_at_a_time_is_asked_for_a_snapshot() -> None:
    server = Receiver()
    for now_s, sender, expected in (
        (0, "b", []),
        (5, "b", [False]),
        (6, "c", []),
        (60, "c", [False]),
    ):
        server.now_s = now_s
        replies = server.answers(VoteRequest, LATER, sender, last_index=9, last_term=9, pre=True)
        assert [reply.granted for reply in replies] == expected


def test_the_snapshot_of_a_candidate_does_not_make_it_the_leader() -> None:
    core = Receiver().core
    meta = SnapshotMeta("", 3, 2, configuration_of())
    fields: dict[str, Any] = {"meta": meta, "offset": 0, "data": b"", "checksum": 0, "done": True}
    core.receive(SnapshotChunk(sender="b", receiver="a", term=OWN, **fields))
    assert core.leader_id is None


@pytest.mark.parametrize("first", ["", "one"])
async def test_a_majority_elects_a_leader_though_one_missed_the_move_to_raft(first: str) -> None:
    async with cluster_of(3, engine=first) as cluster:
        await cluster.kill(absent := await cluster.follower())
        for engine in ("two", ""):
            await cluster.alive[0].server.write(KvSet(key=b"a"))
            driver = (await cluster.leader()).driver
            await driver.change_configuration(await driver.prepare_seal(engine))
        await cluster.alive[0].server.write(KvSet(key=b"b"))
        await cluster.kill(leader := await cluster.leader())
        cluster.engines.clear()
        cluster.restart(absent)
        await until(lambda: absent.driver.applied_index > leader.driver.applied_index)


async def test_a_deposed_founder_stops_its_calls() -> None:
    """Their late failure would report an outage of an engine that works."""
    call: asyncio.Future[None] = asyncio.Future()

    async def hang(*_: object) -> None:
        await call

    async with cluster_of(3, engine="one") as cluster:
        for member in cluster.members:
            log = AsyncMock(get=hang)
            member.engines = {"one": Mock(open=Mock(return_value=log))}
        opens: dict[Any, Any] = {each: each.engines["one"].open for each in cluster.members}
        with patch("registry.raft.shell.engine.ownership.bootstrap.LIMIT_S", 60):
            await until(lambda: any(each.called for each in opens.values()))
        for member in cluster.members:
            member.engines = cluster.engines
        founder = next(member for member in opens if opens[member].called)
        with patch.object(founder.network.transport, "send"):
            await until(lambda: any(each.driver.is_leader for each in cluster.members))
        await until(call.cancelled)
