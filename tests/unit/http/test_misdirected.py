"""A deregistration at another agent than that of the registration."""

import pytest

from registry.http.endpoints import misdirected
from support.access.guarded import guarded_agent

SERVICE = "PUT agent/service/deregister/web"
CHECK = "PUT agent/check/deregister/web-check"


@pytest.fixture(autouse=True)
def patient_lookups(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(misdirected, "_LOOKUP_S", 30)


@pytest.mark.parametrize("line", [SERVICE, CHECK])
async def test_the_error_names_the_node_to_a_token_that_may_see_it(line: str) -> None:
    async with guarded_agent() as agent:
        unknown = await agent.send(line)
        await agent.register("elsewhere", "web")
        answer = await agent.send(line, await agent.token(node=":read", service="web:write"))
        assert answer.status_code == 404
        assert 'the node "elsewhere" has it' in answer.text
        for rules in ({"service": "web:write"}, {"node": ":read", "service": "db:write"}):
            answer = await agent.send(line, await agent.token(**rules))
            assert (answer.status_code, answer.text) == (unknown.status_code, unknown.text)


async def test_a_deregistration_may_be_repeated_although_other_nodes_use_the_id(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with guarded_agent(acl={}) as agent:
        assert await agent.status(SERVICE) == 200  # no node has it
        await agent.register("elsewhere", "web")
        await agent.ok("PUT agent/service/register", body={"Name": "web"})
        assert [await agent.status(SERVICE) for _ in range(2)] == [200, 200]
        monkeypatch.setattr(misdirected, "REPEAT_S", 0)
        assert await agent.status(SERVICE) == 404
