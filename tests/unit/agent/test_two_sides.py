"""Which servers the self-check `leaders` asks for their cluster."""

from unittest.mock import AsyncMock, Mock

import pytest

from registry.agent.self_checks.cluster import OUTSIDERS_MAX, answers_of_two_sides
from registry.raft.messages import Peer
from registry.server.peers.members import Members, lone_server


@pytest.mark.parametrize(("outsiders", "asked"), [(7, 7), (1000, OUTSIDERS_MAX)])
async def test_it_asks_its_own_servers_and_a_limited_number_of_others(
    outsiders: int, asked: int
) -> None:
    own = {"s1", "s2", "s3"}
    listed = [
        lone_server(name=it, node_id=it, address="127.0.0.1", port=1, rpc_port=2, datacenter="dc1")
        for it in (*own, *(f"other{number}" for number in range(outsiders)))
    ]
    server = Mock(members=Members(Mock(members=lambda: listed), "dc1", "s1", "s1"))
    server.driver.configuration.servers = [Peer(each, "127.0.0.1:2") for each in own]
    server.split_brain.other_side = {}
    server.peers.ask_each = AsyncMock(return_value={})
    assert await answers_of_two_sides(server) == {}
    ids = set(server.peers.ask_each.call_args.args[0])
    assert own <= ids
    assert len(ids - own) == asked
