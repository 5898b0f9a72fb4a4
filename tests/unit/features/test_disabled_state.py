"""Without prepared queries and the mesh, an agent still applies and keeps their state."""

import dns.asyncquery
import dns.message
import dns.rcode

from registry.calls.state import CommandCall
from registry.features.mesh.entries import SetConfigEntry
from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.features.queries.state import CreateQuery
from registry.state.base import Command
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import Guarded

PATHS = ("/v1/query", "/v1/query/kept/execute", "/v1/config/service-defaults/web")


async def write(agent: InProcessAgent, command: Command) -> object:
    """Send a command to the server port, like another agent that has the features."""
    async with Guarded(agent).rpc() as server:
        return await CommandCall(command=command).send(server)


async def statuses(agent: InProcessAgent) -> set[int]:
    return {(await agent.http.get(path)).status_code for path in PATHS}


async def addresses(agent: InProcessAgent, name: str) -> list[str] | str:
    """Return the addresses of a DNS name, or the error code."""
    question = dns.message.make_query(name, "A")
    reply = await dns.asyncquery.tcp(question, "127.0.0.1", port=agent.node.config.ports.dns)
    found = [str(record) for each in reply.answer for record in each]
    return found or dns.rcode.to_text(reply.rcode())


async def test_the_state_of_disabled_features_is_applied_and_kept() -> None:
    async with agent_in_process(config={"plugins": {"disable": ["queries", "mesh"]}}) as agent:
        http = agent.http
        body = {"Node": "web", "Address": "192.0.2.1", "Service": {"Service": "web"}}
        assert (await http.put("/v1/catalog/register", json=body)).json() is True
        session = (await http.put("/v1/session/create", json={"Node": "web", "Checks": []})).json()

        web = ServiceQuery(service="web")
        for name, bound_to in (("kept", ""), ("bound", session["ID"])):
            query = PreparedQuery(name=name, service=web, session=bound_to)
            assert isinstance(await write(agent, CreateQuery(query=query)), str)
        entry = SetConfigEntry(kind="service-defaults", name="web", settings={"Protocol": "tcp"})
        assert await write(agent, entry) is True
        await http.put(f"/v1/session/destroy/{session['ID']}")

        assert await statuses(agent) == {404}
        assert await addresses(agent, "kept.query.consul.") == "NXDOMAIN"
        snapshot = (await http.get("/v1/snapshot")).content

    async with agent_in_process() as agent:
        assert (await agent.http.put("/v1/snapshot", content=snapshot)).status_code == 200
        assert [each["Name"] for each in (await agent.http.get("/v1/query")).json()] == ["kept"]
        assert await statuses(agent) == {200}
        assert await addresses(agent, "kept.query.consul.") == ["192.0.2.1"]
