"""A server that may have forgotten its promises asks the others before it takes part again."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from registry.calls.cluster import PeersAnswer, PeersCall
from registry.errors import DuplicateServer, Unavailable
from registry.raft.messages import Configuration, LogPosition, Peer
from registry.raft.shell.settings import RaftSettings
from registry.server.cluster.bootstrap import is_former
from registry.server.cluster.rejoin import Promised, Rejoin, promised
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch
from support.agents.servers import LocalCluster, LocalServer
from support.timing.waiting import until


def answer(
    server_id: str,
    term: int,
    position: tuple[int, int],
    *,
    blank: bool = False,
    leads: bool = False,
    peers: str = "",
    settled: bool = False,
) -> PeersAnswer:
    return PeersAnswer(
        server_id=server_id,
        cluster_id="",
        is_blank=blank,
        peers=tuple(Peer(each, f"{each}:8300") for each in peers),
        candidates=(),
        term=term,
        position=LogPosition(*position),
        leads=leads,
        peers_index=2 if peers else 1,
        peers_settled=settled,
    )


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        pytest.param([], "b c", id="nobody"),
        pytest.param([answer("b", 3, (2, 9))], "c", id="one-is-missing"),
        pytest.param(
            [answer("b", 3, (2, 9)), answer("c", 0, (0, 0), blank=True)], "c", id="one-is-blank"
        ),
        pytest.param(
            [answer("b", 3, (2, 9)), answer("c", 0, (0, 0))], "c", id="one-of-an-earlier-version"
        ),
        pytest.param(
            [answer("b", 3, (2, 9)), answer("c", 5, (1, 20))],
            Promised(5, LogPosition(2, 9)),
            id="all-voters",
        ),
        pytest.param(
            [answer("b", 3, (2, 9), peers="abcd"), answer("c", 5, (1, 20))], "d", id="a-later-voter"
        ),
        pytest.param(
            [answer("b", 3, (2, 9), peers="abd"), answer("d", 5, (1, 20))], "c", id="not-settled"
        ),
        pytest.param(
            [answer("b", 3, (2, 9), peers="abd", settled=True), answer("d", 5, (1, 20))],
            Promised(5, LogPosition(2, 9)),
            id="without-who-was-removed",
        ),
        pytest.param(
            [answer("b", 3, (2, 9), leads=True), answer("x", 4, (3, 9))],
            Promised(4, LogPosition(2, 9)),
            id="a-leader",
        ),
    ],
)
def test_the_answers_of_others_limit_the_promises_of_a_server(
    answers: list[PeersAnswer], expected: Promised | str
) -> None:
    own = Configuration(tuple(Peer(each, f"{each}:8300") for each in "abc"), 1)
    found = promised("a", own, {each.server_id: each for each in answers})
    if isinstance(expected, str):
        assert isinstance(found, str)
        assert f"have not answered: {expected};" in found
    else:
        assert found == expected


def test_a_server_of_a_new_cluster_is_not_a_former_one() -> None:
    listed = PeersAnswer("b", "", False, (Peer("a", "a:1"),), (), founders=("run 1", "run 2"))
    assert not is_former("a", "run 1", [listed])
    assert is_former("a", "run 3", [listed])
    joined = PeersAnswer("c", "", False, (Peer("a", "a:1"),), ())
    assert not is_former("a", "run 1", [joined, listed])
    assert not is_former("x", "run 3", [listed])


async def test_a_copy_waits_while_gossip_lists_an_original_that_it_cannot_reach() -> None:
    peers = Peer("a", "a:8300"), Peer("b", "b:8300")
    consensus = Mock(server_id="a", configuration=Configuration(peers, 1), resume=AsyncMock())
    leader = answer("b", 3, (2, 9), leads=True)
    ask = AsyncMock(side_effect=[replace(leader, candidates=peers), TimeoutError, leader])
    copy = Rejoin(address="copy:8300", consensus=consensus, servers=list, ask=ask, remove=ask)
    assert [await copy.round(), await copy.round()] == [False, True]
    consensus.resume.assert_awaited_once()


async def test_a_blank_server_does_not_remove_an_original_that_it_cannot_reach() -> None:
    peers = Peer("a", "a:8300"), Peer("b", "b:8300")
    remove = AsyncMock()
    leader = replace(answer("b", 3, (2, 9), leads=True), peers=peers)
    blank = Rejoin(
        address="blank:8300",
        consensus=Mock(server_id="a"),
        servers=lambda: [Mock(id="b", rpc_address="b:8300")],
        ask=AsyncMock(side_effect=TimeoutError),
        remove=remove,
    )
    with pytest.raises(Unavailable, match="its original as alive at a:8300"):
        await blank.replace_former([replace(leader, candidates=peers)])
    with pytest.raises(Unavailable, match="no longer lists"):
        await blank.replace_former([replace(leader, server_id="pruned")])
    await blank.replace_former([leader])
    remove.assert_awaited_once_with("b:8300")


pytestmark = pytest.mark.cluster(raft=RaftSettings(election_timeout_ms=200))


def copy_of(store: MemoryStore) -> MemoryStore:
    copy = MemoryStore()
    batch = Batch()
    for key, value in store.scan(b""):
        batch.put(key, value)
    copy.write(batch)
    return copy


async def restore_old_disk(cluster: LocalCluster, member: LocalServer) -> None:
    """Kill `member` after it acknowledged a write, and give it back its disk from before that."""
    earlier = copy_of(member.store)
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"k", value=b"v"))
    index = leader.driver.commit_index
    await until(lambda: member.driver.applied_index >= index)
    await cluster.kill(member)
    member.store = earlier
    member.born_at = member.born_at + 1


async def test_a_server_with_a_restored_disk_asks_the_leader(cluster: LocalCluster) -> None:
    follower = await cluster.follower()
    await restore_old_disk(cluster, follower)
    cluster.restart(follower)
    assert follower.driver.is_quarantined
    await until(lambda: not follower.driver.is_quarantined)
    leader = await cluster.leader()
    await until(lambda: follower.driver.applied_index == leader.driver.applied_index)
    for each in (leader, follower):
        answer = await each.server.ask(PeersCall(confirmed=True))
        assert answer.leads is (each is leader)


async def test_without_a_leader_it_waits_for_all_others(
    cluster: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    follower = await cluster.follower()
    await restore_old_disk(cluster, follower)
    others = [member for member in cluster.members if member is not follower]
    for member in others:
        await cluster.kill(member)
    cluster.restart(follower)
    cluster.restart(others[0])
    name_of = follower.driver.name_of  # its catalog may know the name
    await until(lambda: f"have not answered: {name_of(others[1].id)}" in caplog.text)
    assert follower.driver.is_quarantined
    assert not others[0].driver.leader_id
    cluster.restart(others[1])
    await until(lambda: not follower.driver.is_quarantined)
    leader = await cluster.leader()
    assert (await leader.server.read(KvGet(key=b"k"), ReadOptions())).value.value == b"v"


async def test_a_cluster_that_was_moved_by_copying_starts(cluster: LocalCluster) -> None:
    await (await cluster.leader()).server.write(KvSet(key=b"k", value=b"v"))
    for member in cluster.members:
        await cluster.kill(member)
        member.store = copy_of(member.store)
        member.born_at = 2
    for member in cluster.members:
        cluster.restart(member)
    leader = await cluster.leader()
    assert (await leader.server.read(KvGet(key=b"k"), ReadOptions())).value.value == b"v"
    # From now on the copies are the originals.
    await cluster.kill(leader)
    cluster.restart(leader)
    assert not leader.driver.is_quarantined


async def test_a_copy_of_a_running_server_stops(cluster: LocalCluster) -> None:
    original = await cluster.follower()

    async def ask(address: str) -> PeersAnswer:
        server = next(m.server for m in cluster.members if m.address == address)
        found = await server.ask(PeersCall())
        return PeersAnswer(
            found.server_id,
            "",
            False,
            found.peers,
            original.driver.configuration.servers,
            node=found.node,
        )

    async def remove(address: str) -> None:
        raise AssertionError("a running server must not be removed")

    copy = Rejoin(
        address="127.0.0.1:1",
        consensus=original.driver,
        servers=list,
        ask=ask,
        remove=remove,
    )
    with pytest.raises(
        DuplicateServer, match=f"as {original.name} at {original.address}, which is"
    ):
        await copy.round()
    with pytest.raises(DuplicateServer, match="which is running") as raised:
        await copy.replace_former([await ask(original.address)])
    assert "stop" not in str(raised.value)  # the original may be a server of production
