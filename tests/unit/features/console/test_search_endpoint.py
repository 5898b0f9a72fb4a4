"""`/v1/internal/ui/search`: parameters and results."""

from __future__ import annotations

import httpx
import pytest


async def test_names_and_values_are_found(client: httpx.AsyncClient) -> None:
    for key, value in {"web/port": "80", "a%FF": "the web", "z": ""}.items():
        await client.put(f"/v1/kv/{key}", content=value)
    answer = await client.get("/v1/internal/ui/search?text=WEB")
    assert answer.json() == {
        "Found": [{"Key": "web/port", "Excerpt": None}, {"Key": "a\ufffd", "Excerpt": "the web"}],
        "More": False,
    }
    assert int(answer.headers["X-Consul-Index"]) > 1
    answer = await client.get("/v1/internal/ui/search?text=web&limit=1&in=values&prefix=a")
    assert [hit["Excerpt"] for hit in answer.json()["Found"]] == ["the web"]


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("in=x", "Invalid value for in: it has to be all, names, values"),
        ("limit=0", "Invalid limit: it has to be between 1 and 1000"),
        ("limit=x", "Invalid limit: it has to be between 1 and 1000"),
        ("limit=1001", "Invalid limit: it has to be between 1 and 1000"),
    ],
)
async def test_invalid_requests(client: httpx.AsyncClient, query: str, text: str) -> None:
    answer = await client.get(f"/v1/internal/ui/search?text=a&{query}")
    assert (answer.status_code, answer.text) == (400, text)


async def test_an_address_finds_its_instance(client: httpx.AsyncClient) -> None:
    service = {"ID": "web-1", "Service": "web", "Port": 80}
    await client.put(
        "/v1/catalog/register", json={"Node": "n1", "Address": "10.0.0.1", "Service": service}
    )
    found = (await client.get("/v1/internal/ui/search-catalog?text=10.0.0.1:80&stale")).json()
    assert found["Found"][0] == {
        "Node": "n1", "Service": "web", "ServiceID": "web-1",
        "Field": "address", "Value": "10.0.0.1:80", "Exact": True,
    }  # fmt: skip
    answer = await client.get("/v1/internal/ui/search-catalog", params={"text": "a" * 2049})
    assert answer.status_code == 400
