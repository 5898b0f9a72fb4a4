"""A session that is created before the leader has registered its node."""

from registry.state.base import Refused
from registry.state.sessions import SessionCreate
from support.agents.servers import cluster_of


async def test_the_first_write_of_a_new_server_can_be_a_session() -> None:
    async with cluster_of(1) as cluster:
        (member,) = cluster.members
        command = SessionCreate(node=member.name, node_checks=("serfHealth",))
        assert not isinstance(await member.server.write(command), Refused)
        unknown = await member.server.write(SessionCreate(node="unknown"))
        assert unknown.reason == "Missing node registration"
