"""`status` is not green while a healthy program cannot load its configuration."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from registry.features.appconfig.serving import self_check
from registry.runtime.wall_clock import now_ms
from support.access.guarded import Guarded, guarded_agent


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    """The instance of `pay` has applied release 1, and is served release 2."""
    async with guarded_agent() as agent:
        await agent.register("n1", "pay")
        for value in 1, 2:
            body = {"Files": {"pay/default.yaml": f"a: {value}"}, "Now": True}
            await agent.ok("PUT release/apply", body=body)
        await report(agent)
        yield agent


async def report(agent: Guarded, **fields: object) -> None:
    body = {"Instance": "pay", "Node": "n1", "Release": 1, **fields}
    await agent.ok("PUT appconfig/pay/running", body=body)


async def warned_of(agent: Guarded, *token: str) -> list[str]:
    found = await agent.ok("GET operator/findings", *token)
    return [each["Service"] for each in found if each["Check"] == "releases"]


async def test_a_passing_instance_that_stays_behind_is_a_finding(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert not await warned_of(agent), "it is still loading"
    monkeypatch.setattr(self_check, "now_ms", lambda: now_ms() + 61_000)
    assert await warned_of(agent) == ["pay"]
    assert await warned_of(agent, await agent.token(service="pay:read")) == ["pay"]
    assert "pay" not in await warned_of(agent, await agent.token(service="web:read"))

    for fields, expected in [
        ({"Release": 2}, []),
        ({"Follows": False}, []),
        ({"Error": "a is too large", "Rejected": 2}, ["pay"]),
    ]:
        await report(agent, **fields)
        assert await warned_of(agent) == expected, fields

    check = {"Name": "pay-check", "ServiceID": "pay", "Status": "critical"}
    await agent.register("n1", "pay", Check=check)
    assert not await warned_of(agent), "it is listed as failing"
