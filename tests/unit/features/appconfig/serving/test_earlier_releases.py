"""`GET /v1/appconfig/APP?release=N`."""

from __future__ import annotations

import pytest

from support.access.configured import get
from support.access.guarded import Guarded
from support.inputs.release_api import apply


@pytest.mark.parametrize("path", ["{}/default.yaml", "{}.yml"], ids=["known", "not known"])
async def test_a_stored_release_is_read_as_it_was_served(agent: Guarded, path: str) -> None:
    shared = path.format("_shared" if "/" in path else "application")
    for web, job in ((1, 1), (1, 2), (3, 2), (4, 2)):
        files = {path.format("web"): f"web: {web}", path.format("job"): f"job: {job}"}
        await apply(agent, files | {shared: ""})
    found = [(await get(agent, f"web?release={each}")).json()["web"] for each in "1234"]
    assert found == [1, 1, 3, 4]
    file = await get(agent, f"web?release=1&file={path.format('web')}&index=99999")
    assert (file.text, file.headers["X-Registry-Release"]) == ("web: 1", "1")

    for rights, status in {"config/web/default/:read": 403, "config/web/:read": 200}.items():
        token = await agent.token(key=rights)
        assert await agent.status("GET appconfig/web?release=1", token) == status
    await agent.ok("PUT release/purge/3")
    for text, status in {"3": 404, "7": 404, "0": 400, "": 400, "x": 400}.items():
        assert await agent.status(f"GET appconfig/web?release={text}") == status, text
