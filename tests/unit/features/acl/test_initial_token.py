"""The token from `acl.tokens.initial_management` is created at every feature level."""

from __future__ import annotations

import pytest

from support.upgrades.open_upgrade import upgraded_agent


@pytest.mark.parametrize(("level", "text"), [(2, "Master Token"), (3, "Initial Management Token")])
async def test_the_description_is_one_that_all_servers_can_store(level: int, text: str) -> None:
    async with upgraded_agent(level) as agent:
        assert (await agent.ok("GET acl/token/self"))["Description"] == text
        assert [each["Name"] for each in await agent.ok("GET acl/list")] == [text]
