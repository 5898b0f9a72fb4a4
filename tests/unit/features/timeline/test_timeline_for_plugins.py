"""`context.api.timeline`."""

import asyncio
from typing import Any

import pytest

from registry.errors import InvalidInput, PermissionDenied
from registry.plugin_api import Rule
from support.access.guarded import guarded_agent
from support.plugins.acting_plugin import ActingPlugin


async def test_a_plugin_reads_what_it_has_declared() -> None:
    plugin = ActingPlugin(Rule("key", "read", prefix="mine/"))
    async with guarded_agent({"mine": plugin}) as agent:
        timeline = (await plugin.api()).timeline
        start = await timeline.read(kinds=["key"]).fetch()
        read = timeline.read(kinds=["key"], after=start.value.cursor, limit=1)
        hidden, _ = await asyncio.gather(read.fetch(index=start.index), agent.ok("PUT kv/other"))
        assert not hidden.value.entries
        await agent.ok("PUT kv/mine/a")
        (entry,) = (await timeline.read(kinds=["key"], after=hidden.value.cursor, limit=1)).entries
        assert (entry.key, entry.action, entry.author) == ("mine/a", "written", "")
        assert (await timeline.read()).entries == (entry,)
        wrong: Any
        for wrong in ({"after": "x"}, {"kinds": ["keys"]}, {"limit": 1001}):
            with pytest.raises(InvalidInput):
                timeline.read(**wrong)


async def test_a_note_needs_write_on_its_service_and_names_the_plugin() -> None:
    plugin = ActingPlugin(Rule("service", "write", name="web"))
    async with guarded_agent({"mine": plugin}) as agent:
        api = await plugin.api()
        reader = await agent.token(service="db:write web:read")
        for actor, service in ((api, "db"), (api.using(token=reader), "web")):
            with pytest.raises(PermissionDenied):
                await actor.timeline.add(service, "forged")
        with pytest.raises(InvalidInput):
            await api.timeline.add("web", "x" * 257)
        await api.timeline.add("web", "deployed 1.2")
        (entry,) = (await agent.ok("GET timeline?kind=note"))["Entries"]
        assert (entry["Service"], entry["Reason"]) == ("web", "deployed 1.2")
        assert entry["Author"]["Description"] == "plugin:mine"
        stranger = await agent.token(service="db:read")
        assert not (await agent.ok("GET timeline?kind=note", stranger))["Entries"]
