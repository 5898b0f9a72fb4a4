"""What the web UI reads: the list of applications, and configurations with masked secrets."""

import asyncio
from typing import Any

import pytest

from support.access.guarded import Guarded

RELEASE = {
    "Message": "first",
    "Files": {
        "_shared/eu.yaml": "zone: fra",
        "web/default.yaml": "port: 80",
        "web/prod.yaml": "port: 443",
        "web-jobs/night.yaml": "workers: 2",
    },
}


async def apply_release(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=RELEASE)


pytestmark = pytest.mark.agent(prepare=apply_release)


def profiles(listed: list[dict[str, Any]]) -> dict[str, list[str]]:
    return {each["Name"]: each["Profiles"] for each in listed}


async def test_a_token_sees_the_layers_that_it_may_read(agent: Guarded) -> None:
    for key in ("spring/application/name", "db/default/a"):
        await agent.ok(f"PUT kv/config/{key}", body=True)
    web, jobs = listed = await agent.ok("GET release/applications")
    assert profiles(listed) == {"web": ["eu", "prod"], "web-jobs": ["eu", "night"]}
    assert [each["HasDefault"] for each in (web, jobs)] == [True, False]
    assert (web["Release"], web["Message"]) == (1, "first")
    assert await agent.ok("GET release/applications?app=web") == [web]
    assert await agent.ok("GET release/applications?app=web/profile") == []

    own = await agent.token(key="config/web/:read")
    assert await agent.ok("GET release/applications", own) == [web]
    assert await agent.ok("GET release/applications?app=web-jobs", own) == []
    partly = await agent.token(key="config/web/:read config/web/profile/prod/port:deny")
    (bare,) = await agent.ok("GET release/applications", partly)
    assert (bare["Profiles"], bare["Release"], bare["Message"]) == (["eu"], 0, "")


async def test_a_blocking_read_returns_for_a_new_application(agent: Guarded) -> None:
    index = (await agent.send("GET release/applications")).headers["X-Consul-Index"]
    async with asyncio.TaskGroup() as group:
        blocked = group.create_task(agent.ok(f"GET release/applications?index={index}"))
        await agent.ok("PUT release/apply", body={"Files": {"db/default.yaml": "port: 5432"}})
    assert profiles(blocked.result())["db"] == []


async def test_masked_secrets_are_not_read(agent: Guarded) -> None:
    secret = {"Application": "web", "Name": "password", "Value": "271828", "Secret": True}
    await agent.ok("PUT release/apply", body={"Set": [secret]})
    reader = await agent.token(key="config/:read")
    assert (await agent.send("GET appconfig/web", reader)).status_code == 403
    masked = {"password": "<hidden>", "port": 80}
    assert await agent.ok("GET appconfig/web?masked", reader) == masked
    assert (await agent.ok("GET appconfig/web"))["password"] == "271828"
    found = await agent.ok("GET appconfig/web?masked&origins")
    assert (found["password"]["Value"], found["password"]["Masked"]) == ("<hidden>", True)
    assert found["port"] == {"Value": 80, "Key": "web/default.yaml"}
