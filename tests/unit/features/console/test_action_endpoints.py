"""UI actions for nodes without an agent. `tests/cluster` has those for nodes with one."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

OUTSIDE = {"Node": "printer", "Address": "10.0.0.7", "Service": {"Service": "print"}}


def agent_node(status: str) -> dict[str, Any]:
    check = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": status}
    services = {"Service": {"Service": "consul"}}
    return {"Node": "n2", "Address": "10.0.0.2", "Check": check, **services}


async def register(client: httpx.AsyncClient, body: dict[str, Any]) -> None:
    assert (await client.put("/v1/catalog/register", json=body)).status_code == 200


async def services_of(client: httpx.AsyncClient, node: str) -> list[str]:
    found = (await client.get(f"/v1/catalog/node/{node}")).json()
    return [] if found is None else list(found["Services"])


async def test_an_instance_without_an_agent_is_removed_from_the_catalog(
    client: httpx.AsyncClient,
) -> None:
    await register(client, OUTSIDE)
    answer = await client.get("/v1/internal/ui/origins?node=printer")
    assert answer.json() == {"print": {"Source": "catalog", "Detail": ""}}
    answer = await client.put("/v1/internal/ui/remove?node=printer&service=print")
    assert answer.json() == {"Removed": True, "Note": ""}
    assert await services_of(client, "printer") == []
    await client.put("/v1/internal/ui/remove?node=printer")
    assert (await client.get("/v1/catalog/nodes")).json() == []


@pytest.mark.parametrize("where", ["node=printer&service=print", "node=printer"])
async def test_maintenance_without_an_agent_is_a_check(
    client: httpx.AsyncClient, where: str
) -> None:
    await register(client, OUTSIDE)
    url = f"/v1/internal/ui/maintenance?{where}"
    answer = await client.put(f"{url}&enable=true&reason=paper")
    assert answer.json() == {"Enabled": True, "Note": ""}
    (instance,) = (await client.get("/v1/health/service/print")).json()
    assert [(check["Status"], check["Notes"]) for check in instance["Checks"]] == [
        ("critical", "paper")
    ]
    await client.put(f"{url}&enable=false")
    (instance,) = (await client.get("/v1/health/service/print")).json()
    assert instance["Checks"] == []


async def test_a_node_with_a_running_agent_cannot_be_removed(client: httpx.AsyncClient) -> None:
    await register(client, agent_node("passing"))
    answer = await client.put("/v1/internal/ui/remove?node=n2")
    assert answer.status_code == 409
    assert "is running" in answer.text
    await register(client, agent_node("critical"))
    answer = await client.put("/v1/internal/ui/remove?node=n2")
    assert answer.json() == {"Removed": True, "Note": ""}
    assert (await client.get("/v1/catalog/nodes")).json() == []


@pytest.mark.parametrize(
    ("what", "status", "text"),
    [
        ("origins", 400, "Missing node name"),
        ("origins?node=x", 404, "there is no node x"),
        ("remove?node=n2&service=x", 404, "there is no service with the id x on n2"),
        ("remove?node=n2&service=consul", 409, "the servers keep their own service in the catalog"),
        ("maintenance?node=n2", 400, "Missing value for enable"),
        (
            f"maintenance?node=n2&enable=true&reason={'x' * 1025}",
            400,
            "reason is longer than 1024 characters",
        ),
    ],
)
async def test_invalid_requests(
    client: httpx.AsyncClient, what: str, status: int, text: str
) -> None:
    await register(client, agent_node("passing"))
    method = "GET" if what.startswith("origins") else "PUT"
    answer = await client.request(method, f"/v1/internal/ui/{what}")
    assert (answer.status_code, answer.text) == (status, text)
