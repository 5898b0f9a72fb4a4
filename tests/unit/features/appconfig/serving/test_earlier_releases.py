"""`GET /v1/appconfig/APP?release=N`."""

from __future__ import annotations

import pytest

from support.access.configured import get, release
from support.access.guarded import ROOT, guarded_agent


async def test_a_stored_release_is_read_with_what_was_shared_then(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with guarded_agent() as agent:
        for number, owner in enumerate(("web", "_shared", "web", "_shared"), 1):
            await release(agent, {f"{owner}/default.yaml": f"{owner}: {number}"})
        manifest = {"registry.yaml": "rollout: {approval: true}"}
        await release(agent, {"web/default.yaml": "web: 5", **manifest})
        waiting = await release(agent, {"web/default.yaml": "web: 6", **manifest}, Now=False)
        assert waiting["State"] == "running"
        found = [(await get(agent, f"web?release={each}")).json() for each in (1, 2, 3, 4, 6)]
        assert [(it["web"], it.get("_shared")) for it in found] == [
            (1, None),
            (1, 2),
            (3, 2),
            (3, 4),
            (6, 4),
        ]
        file = await get(agent, "web?release=1&file=default.yaml&index=99999")
        assert (file.text, file.headers["X-Registry-Release"]) == ("web: 1", "1")
        assert (
            await agent.run_command(ROOT, "appconfig render", "web", "-release=1", "-format=yaml")
            == 0
        )
        assert capsys.readouterr().out.endswith("web: 1\n")

        for rights, statuses in {
            "config/web/default/:read config/_shared/:read": [403, 403],
            "config/web/:read": [200, 403],
        }.items():
            token = await agent.token(key=rights)
            assert [
                await agent.status(f"GET appconfig/web?release={it}", token) for it in "12"
            ] == statuses
        await agent.ok("PUT release/purge/2")
        for text, status in {"2": 404, "3": 404, "7": 404, "0": 400, "": 400, "x": 400}.items():
            assert await agent.status(f"GET appconfig/web?release={text}") == status, text
