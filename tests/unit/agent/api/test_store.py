"""`context.store` on one agent."""

from contextlib import aclosing
from typing import Any

import pytest

from registry.errors import Rejected
from registry.testing.in_process import agent_in_process
from support.plugins.acting_plugin import EVERYTHING, ActingPlugin


async def test_a_plugin_has_keys_of_its_own() -> None:
    mine = ActingPlugin()
    other = ActingPlugin(*EVERYTHING)
    async with agent_in_process({"mine": mine, "other": other}) as agent:
        store = (await mine.context()).store
        async with aclosing(store.get("a").watch()) as changes:
            assert await anext(changes) is None
            assert [await store.put("a", b"1", cas=0) for _ in range(2)] == [True, False]
            entry = await anext(changes)
        assert entry is not None
        assert (entry.key, entry.value) == ("a", b"1")
        nothing: Any = None
        with pytest.raises(Rejected):
            await store.put("a", nothing)

        assert await (await other.context()).store.list() == []
        assert (await agent.http.get("/v1/kv/?recurse")).status_code == 404
        await agent.http.delete("/v1/kv/?recurse")
        assert await store.list() == [entry]
        assert await store.delete("a", cas=entry.modify_index)
        assert await store.list() == []
