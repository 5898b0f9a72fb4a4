"""What an agent tells the servers directly, because gossip may lose it or be late."""

from functools import partial
from unittest.mock import AsyncMock, Mock

from registry.agent.gossip.pools import Pools
from registry.values.members import MemberStatus
from support.gossip.pool import client_member, server_member


async def test_live_servers_get_the_tag_by_an_exchange_of_states() -> None:
    live = server_member("a", MemberStatus.ALIVE)
    failed = server_member("b", MemberStatus.FAILED)
    own = client_member("c", MemberStatus.ALIVE)
    pools = Mock(members=lambda: [live, failed, own], local_member=lambda: own)
    pools._exchange_states = partial(Pools._exchange_states, pools)
    pools.lan.join = AsyncMock(side_effect=lambda _: pools.announce.assert_called_once())
    assert await Pools.announce_restart(pools, 30) == [live]
    pools.lan.join.assert_awaited_once_with([f"{live.address}:{live.port}"])


async def test_without_a_live_server_a_failed_one_gets_the_tag() -> None:
    frozen = server_member("a", MemberStatus.FAILED)
    left = server_member("b", MemberStatus.LEFT)
    pools = Mock(members=lambda: [frozen, left], lan=AsyncMock())
    pools._exchange_states = partial(Pools._exchange_states, pools)
    assert await Pools.announce_restart(pools, 30) == [frozen]


def test_an_agent_introduces_itself_to_a_server_unless_it_leaves() -> None:
    failed = server_member("a", MemberStatus.FAILED)
    left = server_member("b", MemberStatus.LEFT)
    own = server_member("c", MemberStatus.ALIVE)
    client = client_member("d", MemberStatus.ALIVE)
    pools = Mock(members=lambda: [failed, left, own, client], local_member=lambda: own)
    for is_leaving in (False, True):
        pools._is_leaving = is_leaving
        Pools.introduce(pools)
        pools.lan.reconnect.assert_called_once_with(failed)
