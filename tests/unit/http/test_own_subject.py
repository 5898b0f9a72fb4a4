"""An unrelated write does not raise the index of a read, and a write to its subject does."""

import asyncio
from typing import Any

import httpx

from registry.testing.in_process import agent_in_process

SECRET = "00000000-0000-4000-8000-000000000001"
ACL = {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": SECRET}}}

BY_NAME = (
    "kv/{0} kv/{0}/?recurse kv/{0}/?keys catalog/node/{0} catalog/node-services/{0} "
    "catalog/service/{0} health/node/{0} health/checks/{0} health/service/{0} session/node/{0} "
    "config/service-defaults/{0} acl/policy/name/{0} acl/role/name/{0}"
)


async def create(http: httpx.AsyncClient, name: str) -> dict[str, str]:
    """Create one thing of each kind. Returns the paths that read and remove those with an id."""

    async def put(path: str, body: object) -> Any:
        return (await http.put(f"/v1/{path}", json=body)).raise_for_status().json()

    check = {"Name": "c", "ServiceID": name, "Status": "passing"}
    node = {"Node": name, "Address": "10.0.0.1", "Service": {"Service": name}, "Check": check}
    await put("catalog/register", node)
    await put(f"kv/{name}", 1)
    await put(f"kv/{name}/a", 1)
    await put("config", {"Kind": "service-defaults", "Name": name})
    policy = (await put("acl/policy", {"Name": name}))["ID"]
    links = {"Policies": [{"ID": policy}]}
    role = (await put("acl/role", {"Name": name, **links}))["ID"]
    token = (await put("acl/token", links))["AccessorID"]
    session = (await put("session/create", {"Node": name, "NodeChecks": []}))["ID"]
    query = await http.post("/v1/query", json={"Name": name, "Service": {"Service": name}})
    return {
        "session": f"session/info/{session}",
        "query": f"query/{query.json()['ID']}",
        "token": f"acl/token/{token}",
        "role": f"acl/role/{role}",
        "policy": f"acl/policy/{policy}",
    }


async def remove(http: httpx.AsyncClient, name: str, paths: dict[str, str]) -> None:
    (await http.put("/v1/catalog/deregister", json={"Node": name})).raise_for_status()
    named = (f"kv/{name}", f"kv/{name}/?recurse", f"config/service-defaults/{name}")
    for path in (*named, *(paths[kind] for kind in ("query", "token", "role", "policy"))):
        (await http.delete(f"/v1/{path}")).raise_for_status()


async def indexes(http: httpx.AsyncClient, paths: list[str]) -> dict[str, int]:
    """The indexes by path. Some errors have none."""
    found = {path: (await http.get(f"/v1/{path}")).headers.get("X-Consul-Index") for path in paths}
    return {path: int(index) for path, index in found.items() if index}


async def test_only_a_write_to_the_subject_raises_the_index() -> None:
    async with agent_in_process(config=ACL) as agent, asyncio.timeout(60):
        http = agent.http
        paths = BY_NAME.format("mine").split()
        http.headers["X-Consul-Token"] = SECRET
        await http.put("/v1/kv/first")  # waits for a leader

        async def stable_indexes() -> dict[str, int]:
            before = await indexes(http, paths)
            await remove(http, "other", await create(http, "other"))
            assert await indexes(http, paths) == before
            return before

        absent = await stable_indexes()
        mine = await create(http, "mine")
        paths += mine.values()
        present = await stable_indexes()
        await remove(http, "mine", mine)
        removed = await stable_indexes()
    assert list(present) == paths
    assert [path for path in absent if absent[path] >= present[path]] == []
    assert [path for path in removed if present[path] >= removed[path]] == []
