"""DNS, prepared queries, the health API and `registry why` agree on who gets traffic."""

from typing import Any

import dns.asyncquery
import dns.message
import pytest

from support.access.guarded import Guarded

#: By node. Its first letter is its zone.
ADDRESSES = {"a1": "10.0.0.1", "a2": "10.0.0.2", "b1": "10.0.0.3", "u1": "10.0.0.4"}
HEALTH = "/v1/health/service/web"


async def put(agent: Guarded, path: str, **body: Any) -> None:
    response = await agent.http.put(path, json=body)
    assert response.status_code == 200, response.text


async def set_instance(agent: Guarded, node: str, status: str = "passing", zone: str = "") -> None:
    await agent.register(
        node,
        "web",
        Address=ADDRESSES[node],
        Locality={"Region": "us" if node == "u1" else "eu", "Zone": zone or node[0]},
        Service={"Service": "web", "Tags": [node], "Meta": {"registry-prefer-zone": "60%"}},
        Check={"Name": "c", "ServiceID": "web", "Status": status},
    )


async def fill(agent: Guarded) -> None:
    for node in ADDRESSES:
        await set_instance(agent, node)
    await agent.http.post("/v1/query", json={"Name": "web", "Service": {"Service": "web"}})


pytestmark = pytest.mark.agent(acl={}, locality={"region": "eu", "zone": "a"}, prepare=fill)


async def by_dns(agent: Guarded, name: str, rdtype: str = "A") -> str:
    question = dns.message.make_query(name, rdtype)
    port = agent.ports.dns
    words = str(await dns.asyncquery.tcp(question, "127.0.0.1", port=port)).split()
    return " ".join(node for node, address in ADDRESSES.items() if address in words)


async def by_http(agent: Guarded, path: str) -> str:
    found = (await agent.http.get(path)).json()
    rows = found if isinstance(found, list) else found["Nodes"]
    return " ".join(sorted(row["Node"]["Node"] for row in rows))


async def answers(agent: Guarded) -> set[str]:
    """The distinct answers of all front ends. A question that is repeated gets a kept answer."""
    explained = (await agent.http.get("/v1/internal/dns/explain?name=web")).json()["Instances"]
    paths = [f"{HEALTH}?prefer", f"{HEALTH}?prefer&passing&cached"] * 2 + ["/v1/query/web/execute"]
    return {
        *[await by_dns(agent, "web.service.consul", each) for each in ("A", "A", "SRV")],
        await by_dns(agent, "web.query.consul"),
        *[await by_http(agent, path) for path in paths],
        " ".join(each["Node"] for each in explained if each["Included"]),
    }


async def test_traffic_spills_over_and_returns(agent: Guarded) -> None:
    assert await answers(agent) == {"a1 a2"}
    await set_instance(agent, "a1", "critical")
    assert await answers(agent) == {"a2 b1"}
    await set_instance(agent, "a2", "critical")
    assert await answers(agent) == {"b1 u1"}
    await set_instance(agent, "a1")
    await set_instance(agent, "a2", "critical", zone="b")
    assert await answers(agent) == {"a1"}


async def test_drains_and_preference_agree_on_the_zone(agent: Guarded) -> None:
    service = {"Service": "web", "Meta": {"zone": "b"}}
    await put(agent, "/v1/catalog/register", Node="a1", SkipNodeUpdate=True, Service=service)
    await put(
        agent, "/v1/catalog/register", Node="u1", Address=ADDRESSES["u1"], Locality={"Region": "eu"}
    )
    assert await answers(agent) == {"a1 a2"}
    await put(agent, "/v1/drains", Zone="a")
    assert await answers(agent) == {"b1 u1"}


async def test_a_zone_of_the_other_family_empties_no_answer(agent: Guarded) -> None:
    service = {"Service": "web", "Address": "fd00::1"}
    for node in ("a1", "a2"):
        await put(agent, "/v1/catalog/register", Node=node, SkipNodeUpdate=True, Service=service)
    assert [await by_dns(agent, f"web.{it}.consul") for it in ("service", "query")] == ["b1"] * 2


async def test_a_client_gets_the_nearest_of_what_it_asks_for(agent: Guarded) -> None:
    assert await by_dns(agent, "u1.web.service.consul") == "u1"
    expected = {
        "passing": "a1 a2 b1 u1",
        "prefer=b": "b1",
        "prefer=us/v": "u1",
        "prefer=nowhere": "a1 a2 b1 u1",
        "prefer=_agent&tag=U1": "u1",
        "prefer&filter=Node.Locality.Zone != a": "b1",
    }
    assert {each: await by_http(agent, f"{HEALTH}?{each}") for each in expected} == expected
    invalid = {"Name": "web", "Meta": {"registry-prefer-zone": "yes"}}
    refusal = await agent.http.put("/v1/agent/service/register", json=invalid)
    assert refusal.status_code == 400
    assert "registry-prefer-zone must be a share" in refusal.text
