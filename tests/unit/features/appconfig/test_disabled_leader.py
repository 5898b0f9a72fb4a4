"""A leader on which the config server is off refuses the writes that it cannot judge."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import AsyncIterator

import pytest

from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import Rejected
from registry.features.appconfig.canaries.commands import PromoteCanary
from registry.features.appconfig.releases.applying import ApplyRelease
from support.access.guarded import AS_ROOT, ROOT, Guarded, guarded_agent

OFF = "is off on the leader, test-node: remove appconfig from plugins.disable there"


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    async with guarded_agent(selection={"disable": ["appconfig"]}) as started:
        yield started


async def restore(agent: Guarded, keys: dict[str, object]) -> None:
    """Give the agent a state in which a leader with the config server has written these keys."""
    async with guarded_agent() as enabled:
        for key, value in keys.items():
            await enabled.ok(f"PUT kv/{key}", body=value)
        snapshot = (await enabled.send("GET snapshot")).content
    assert (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).is_success


@pytest.mark.parametrize(
    ("schema", "refused", "accepted"),
    [
        (
            "config/web/schema.json",
            "PUT config/web/default/a, PUT config/web/profile/p/a, DELETE config/web/instance/i/a, "
            "DELETE config/web/def?recurse, DELETE config/web/profile/p/?recurse, "
            "PUT config/_shared/default/a, DELETE config/_sh?recurse",
            "PUT config/db/default/a, PUT config/web/notes, DELETE config/web/notes/?recurse",
        ),
        (
            "config/_shared/schema.json",
            "PUT config/web/default/a, PUT config/_shared/default/a",
            "PUT config/web,prod/default/a, DELETE config/web/?recurse",
        ),
        ("config/_schemas/app/", "PUT app/a, PUT app/b/c?cas=0", "DELETE app/a, PUT apple"),
    ],
    ids=["application", "shared", "prefix"],
)
async def test_a_write_is_refused_while_the_state_has_a_schema_for_it(
    agent: Guarded, schema: str, refused: str, accepted: str
) -> None:
    def lines(text: str) -> list[str]:
        return [each.replace(" ", " kv/") for each in text.split(", ")]

    await restore(agent, {schema: {"type": "object"}})
    for line in lines(refused):
        assert OFF in (await agent.send(line, body=1)).text, line
    write = {"Verb": "set", "Key": refused.split()[1][:-1], "Value": b64encode(b"1").decode()}
    assert OFF in (await agent.send("PUT txn", body=[{"KV": write}])).text
    for line in lines(accepted):
        await agent.ok(line, body=1)
    await agent.ok(f"DELETE kv/{schema}")
    for line in lines(refused):
        await agent.ok(line, body=1)


async def test_no_schema_is_stored(agent: Guarded) -> None:
    await agent.ok("PUT kv/config/web/default/a", body=1)
    for key in ("config/web/schema.json", "config/_shared/schema.json", "config/_schemas/app/"):
        for value in ("no schema", {"required": ["b"]}):
            assert OFF in (await agent.send(f"PUT kv/{key}", body=value)).text, key
        await agent.ok(f"PUT kv/{key}")  # an empty value is no schema
    session = (await agent.ok("PUT session/create", body={"Behavior": "delete"}))["ID"]
    assert OFF in (await agent.send(f"PUT kv/config/_schemas/app/?acquire={session}")).text
    await agent.ok("DELETE kv/config/?recurse", await agent.token(key="config/:write"))


async def test_an_ignored_folder_does_not_come_under_its_schema(agent: Guarded) -> None:
    await restore(agent, {"config/web/default/_ignore": "", "config/web/schema.json": False})
    for rest in ("default/_ignore", "default/?recurse"):
        assert OFF in (await agent.send(f"DELETE kv/config/web/{rest}")).text, rest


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


async def test_releases_and_promotions_are_refused(agent: Guarded) -> None:
    async with agent.rpc() as server:
        for command in (ApplyRelease(trees={}), PromoteCanary(number=1)):
            with pytest.raises(Rejected, match=OFF):
                await CommandCall(command=command).send(with_token(server, ROOT))
