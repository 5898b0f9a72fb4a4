"""What the endpoints of the searches return."""

import httpx


async def test_a_part_of_a_name_finds_its_keys(client: httpx.AsyncClient) -> None:
    for key in ("web/port", "web%FF", "z"):
        await client.put(f"/v1/kv/{key}", content="web")
    answer = await client.get("/v1/internal/ui/search?text=WEB")
    assert answer.json() == {"Found": ["web/port", "web\ufffd"], "More": False}


async def test_an_address_finds_its_instance(client: httpx.AsyncClient) -> None:
    service = {"ID": "web-1", "Service": "web", "Port": 80}
    await client.put(
        "/v1/catalog/register", json={"Node": "n1", "Address": "10.0.0.1", "Service": service}
    )
    found = (await client.get("/v1/internal/ui/search-catalog?text=10.0.0.1:80&stale")).json()
    assert found["Found"][0] == {
        "Node": "n1", "Service": "web", "ServiceID": "web-1",
        "Address": "10.0.0.1:80", "Exact": True,
    }  # fmt: skip
