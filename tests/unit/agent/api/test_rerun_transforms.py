"""A plugin has the transforms of a file's service run again."""

from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from registry.errors import Rejected
from registry.hooks import ServiceTransform, hookimpl
from registry.plugin_api import Rule
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.plugins.acting_plugin import ActingPlugin

DB = {"name": "db", "port": 1, "tags": ["own"], "check": {"id": "db-alive", "ttl": "1h"}}
WEB = {"name": "web", "check": {"id": "web-alive", "ttl": "1h"}}


class Changing(ActingPlugin):
    change: Callable[[dict[str, Any]], Any] = dict

    @hookimpl
    def registry_service_transforms(self) -> list[ServiceTransform]:
        return [ServiceTransform(name="change", transform=lambda body, _: self.change(body))]

    async def rerun(self, change: Callable[[dict[str, Any]], Any], service_id: str = "db") -> bool:
        self.change = change
        return await self.run(lambda api: api.agent.rerun_transforms(service_id))


def tagged(body: dict[str, Any]) -> dict[str, Any]:
    return body | {"Tags": [*body.get("Tags", []), "primary"]}


@pytest.fixture
def plugin() -> Changing:
    return Changing(Rule("service", "write", prefix=""))


@pytest.fixture
async def agent(plugin: Changing) -> AsyncIterator[InProcessAgent]:
    async with agent_in_process({"changing": plugin}, config={"service": WEB}) as running:
        running.write_config("db.json", {"service": DB})
        (await running.http.put("/v1/agent/reload")).raise_for_status()
        (await running.http.put("/v1/agent/check/pass/db-alive")).raise_for_status()
        yield running


async def state(agent: InProcessAgent) -> tuple[dict[str, list[str]], dict[str, str]]:
    services = (await agent.http.get("/v1/agent/services")).json()
    checks = (await agent.http.get("/v1/agent/checks")).json()
    return (
        {name: each["Tags"] for name, each in services.items()},
        {name: each["Status"] for name, each in checks.items()},
    )


async def test_the_file_stays_the_owner_and_checks_keep_their_state(
    agent: InProcessAgent, plugin: Changing
) -> None:
    before = await state(agent)
    for _ in range(2):  # each run begins with the file's definition
        assert await plugin.rerun(tagged)
        assert await state(agent) == ({"db": ["own", "primary"], "web": []}, before[1])
    (found,) = (await agent.http.get("/v1/health/service/db?passing&tag=primary")).json()
    assert found["Service"]["ID"] == "db"
    assert await plugin.rerun(dict)
    assert await state(agent) == before
    assert await plugin.rerun(tagged)
    agent.write_config("db.json", {})
    (await agent.http.put("/v1/agent/reload")).raise_for_status()
    assert list((await state(agent))[0]) == ["web"]


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda body: 1 / 0, id="raises"),
        pytest.param(lambda body: None, id="returns nothing"),
        pytest.param(lambda body: body | {"Port": "x"}, id="invalid"),
        pytest.param(lambda body: body | {"ID": "web"}, id="another id"),
        pytest.param(
            lambda body: body | {"Checks": [{"CheckID": "web-alive", "TTL": "1h"}]},
            id="another service's check",
        ),
        pytest.param(
            lambda body: body | {"Checks": [{"Args": ["id"], "Interval": "1s"}]},
            id="a forbidden script",
        ),
    ],
)
async def test_a_transform_that_fails_leaves_the_service_as_it_was(
    agent: InProcessAgent, plugin: Changing, change: Callable[[dict[str, Any]], Any]
) -> None:
    await plugin.rerun(tagged)
    before = await state(agent)
    with pytest.raises(Rejected):
        await plugin.rerun(change)
    assert await state(agent) == before


async def test_it_changes_no_service_that_a_client_has_taken_or_removed(
    agent: InProcessAgent, plugin: Changing
) -> None:
    await agent.http.put("/v1/agent/service/register", json={"Name": "web", "Tags": ["api"]})
    assert not await plugin.rerun(tagged, "web")
    assert await plugin.rerun(tagged)
    assert (await state(agent))[0] == {"db": ["own", "primary"], "web": ["api"]}
    await agent.http.put("/v1/agent/service/deregister/db")
    assert not await plugin.rerun(tagged)
    assert (await state(agent))[0] == {"web": ["api"]}
