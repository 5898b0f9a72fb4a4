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
from support.access.guarded import ROOT, Guarded, guarded_agent

OFF = "is off on the leader, test-node: remove appconfig from plugins.disable there"


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    async with guarded_agent(selection={"disable": ["appconfig"]}) as started:
        yield started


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

    await agent.ok(f"PUT kv/{schema}", body={"type": "object"})
    for line in lines(refused):
        assert OFF in (await agent.send(line, body=1)).text, line
    write = {"Verb": "set", "Key": refused.split()[1][:-1], "Value": b64encode(b"1").decode()}
    assert OFF in (await agent.send("PUT txn", body=[{"KV": write}])).text
    for line in lines(accepted):
        await agent.ok(line, body=1)
    await agent.ok(f"DELETE kv/{schema}")
    for line in lines(refused):
        await agent.ok(line, body=1)


async def test_releases_and_promotions_are_refused(agent: Guarded) -> None:
    async with agent.rpc() as server:
        for command in (ApplyRelease(trees={}), PromoteCanary(number=1)):
            with pytest.raises(Rejected, match=OFF):
                await CommandCall(command=command).send(with_token(server, ROOT))
