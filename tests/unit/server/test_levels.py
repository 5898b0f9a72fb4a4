"""Commands of a newer version while some servers of the cluster run an older one."""

from unittest.mock import Mock

import pytest

from registry.calls.cluster import AutopilotCall
from registry.errors import ServerTooOld
from registry.membership.agent_tags import AgentTags
from registry.raft.messages import Peer as RaftServer
from registry.server.peers.members import servers_of, validate_level
from registry.server.writes.levels import FeatureLevels
from registry.state.base import ReadOptions
from registry.state.cluster import cluster_identity
from registry.state.kv import KvGet
from registry.state.level import FEATURE_LEVEL, state_level
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore
from registry.values.fields.levels import Need
from registry.values.members import Member, MemberStatus
from support.agents.servers import client_of, cluster_of
from support.gossip.pool import server_id
from support.timing.waiting import until

SERVERS = tuple(RaftServer(server_id(name), f"{name}:8300") for name in "ab")


def member(name: str, level: int, status: MemberStatus = MemberStatus.ALIVE) -> Member:
    tags = AgentTags(
        node_id=server_id(name),
        datacenter="dc1",
        build="1.8.4",
        is_server=True,
        rpc_port=8300,
        feature_level=level,
    ).to_tags()
    return Member(name=name, address="10.0.0.1", port=8301, status=status, tags=tags)


@pytest.mark.parametrize(
    "members",
    [
        pytest.param([member("a", 3), member("b", 2)], id="alive"),
        pytest.param([member("a", 2), member("b", 2, MemberStatus.FAILED)], id="one is down"),
        pytest.param([member("a", 2), member("b", 2), member("c", 1)], id="another without vote"),
    ],
)
def test_a_level_that_all_servers_have_is_accepted(members: list[Member]) -> None:
    validate_level(Need(2), SERVERS, servers_of(members, "dc1"))


@pytest.mark.parametrize(
    ("members", "name"),
    [
        pytest.param([member("a", 2), member("b", 1)], "b", id="alive"),
        pytest.param([member("a", 2)], f"at {SERVERS[1].address}", id="not in the pool"),
    ],
)
def test_the_error_names_the_server_that_is_too_old(members: list[Member], name: str) -> None:
    with pytest.raises(ServerTooOld, match=f"server {name} is too old .* upgrade it first"):
        validate_level(Need(2), SERVERS, servers_of(members, "dc1"))


async def test_no_agent_sends_a_request_to_a_server_without_its_level(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The servers could execute these, so only the sender can have refused."""
    async with cluster_of(3) as cluster, client_of(cluster.addresses) as client:
        follower = (await cluster.follower()).server
        for kind in (KvGet, AutopilotCall):
            monkeypatch.setattr(kind, "level", FEATURE_LEVEL + 1)
        for sender in (client, follower, client.path("dc2")):
            with pytest.raises(ServerTooOld, match=r"server s. is too old for KvGet"):
                await sender.read(KvGet(key=b"a"), ReadOptions())
            with pytest.raises(ServerTooOld, match=r"server s. is too old for AutopilotCall"):
                await sender.ask(AutopilotCall())


def test_a_server_that_does_not_lead_leaves_the_other_servers_to_the_leader() -> None:
    """Its gossip may not know of their upgrade yet."""
    consensus = Mock(is_leader=False, configuration=Mock(servers=SERVERS))
    members = Mock(servers=lambda: servers_of([member("a", 2), member("b", 1)], "dc1"))
    levels = FeatureLevels(
        consensus,
        StateMachine(MemoryStore(), report=Mock()),
        members,
        Mock(),
        Mock(feature_level=2),
    )
    levels.validate(Need(2))
    consensus.is_leader = True
    with pytest.raises(ServerTooOld, match="server b"):
        levels.validate(Need(2))


@pytest.mark.parametrize("oldest", [FEATURE_LEVEL - 1, FEATURE_LEVEL])
async def test_a_new_cluster_asks_the_servers_that_gossip_does_not_know(
    monkeypatch: pytest.MonkeyPatch, oldest: int
) -> None:
    """As after a move from Consul. Two servers are old, so the leader has an old peer."""
    levels = iter([oldest, oldest, FEATURE_LEVEL])
    monkeypatch.setattr("registry.server.peers.network.announced_level", lambda: next(levels))
    monkeypatch.setattr("support.agents.servers._configured_servers", lambda _: [])
    async with cluster_of(3) as cluster:
        reader = (await cluster.leader()).server.machine.reader
        await until(lambda: cluster_identity(reader).id)
        assert state_level(reader) == oldest
