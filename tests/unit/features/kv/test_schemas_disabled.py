"""A leader on which the feature kv is off refuses the writes that it cannot judge."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import AsyncIterator

import pytest

from support.access.guarded import AS_ROOT, Guarded, guarded_agent

OFF = "is off on the leader, test-node: remove kv from plugins.disable there"


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    async with guarded_agent(selection={"disable": ["kv"]}) as started:
        yield started


async def restore(agent: Guarded, keys: dict[str, object]) -> None:
    """Give the agent a state in which a leader with the feature kv has written these keys."""
    async with guarded_agent() as enabled:
        for key, value in keys.items():
            await enabled.ok(f"PUT kv/{key}", body=value)
        snapshot = (await enabled.send("GET snapshot")).content
    assert (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).is_success


async def test_a_write_is_refused_while_the_state_has_a_schema_for_it(agent: Guarded) -> None:
    await restore(agent, {"config/_schemas/app/": {"type": "object"}})
    write = {"KV": {"Verb": "set", "Key": "app/d", "Value": b64encode(b"1").decode()}}
    refused = {"PUT kv/app/a": 1, "PUT kv/app/b/c?cas=0": 1, "PUT txn": [write]}
    for line, body in refused.items():
        assert OFF in (await agent.send(line, body=body)).text, line
    for line in ("DELETE kv/app/a", "PUT kv/apple", "DELETE kv/config/_schemas/app/"):
        await agent.ok(line, body=1)
    for line, body in refused.items():
        await agent.ok(line, body=body)


async def test_no_schema_is_stored(agent: Guarded) -> None:
    for value in ("no schema", {"required": ["b"]}):
        assert OFF in (await agent.send("PUT kv/config/_schemas/app/", body=value)).text
    await agent.ok("PUT kv/config/_schemas/app/")  # an empty value is no schema
    session = (await agent.ok("PUT session/create", body={"Behavior": "delete"}))["ID"]
    assert OFF in (await agent.send(f"PUT kv/config/_schemas/app/?acquire={session}")).text
    await agent.ok("DELETE kv/config/?recurse", await agent.token(key="config/:write"))


async def test_only_a_writer_of_its_prefix_removes_a_schema(agent: Guarded) -> None:
    await restore(agent, {"config/_schemas/app/": True})
    token = await agent.token(key="config/:write")
    for line in (
        "PUT kv/config/_schemas/app/",
        "DELETE kv/config/_schemas/app/",
        "DELETE kv/config/_schemas/a?recurse",
        "DELETE kv/config/?recurse",
    ):
        assert (await agent.send(line, token)).status_code == 403, line
    await agent.ok("DELETE kv/config/_schemas/app/", await agent.token(key=":write"))
