"""Releases that edit some of the served files, as the web UI makes them."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from registry.features.appconfig.files.content import digest_of
from support.access.guarded import Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys

FILES = {
    "registry.yaml": "rollout: {applications: {cart: {bake: 1m}}}",
    "application.yml": "port: 1\n",
    "web.yml": "pool: 1\n",
    "web-eu.yml": "zone: eu\n",  # a profile only because cart has it too
    "cart.yml": "size: 1\n",
    "cart-eu.yml": "zone: eu\n",
}


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    async with guarded_agent(secrets={"key_file": write_keys(tmp_path / "k", new_key())}) as agent:
        await agent.ok("PUT release/apply", body={"Files": FILES})
        yield agent


def edit(new: dict[str, str | None], old: dict[str, str] = FILES, app: str = "web") -> Any:
    before = {path: digest_of(old[path].encode()) if path in old else "" for path in new}
    files = {path: text for path, text in new.items() if text is not None}
    return {"Edit": {"Application": app, "Before": before}, "Files": files}


async def test_an_edit_reaches_those_who_share_the_file(agent: Guarded) -> None:
    for path, changed in [
        ("web.yml", ["web"]),
        ("web.jks", ["web"]),
        ("application.yml", ["cart", "web"]),
        ("application-dev.yml", ["cart", "web"]),
    ]:
        assert (await agent.ok("PUT release/plan", body=edit({path: "a: 2"})))["Changed"] == changed
    common = edit({"application.yml": "port: 2"})
    alone = await agent.ok("PUT release/plan", await agent.token(key="config/web/:read"), common)
    assert "cart" not in str(alone)
    team = await agent.issue(
        'key_prefix "config/" { policy = "read" } key_prefix "config/web/" { policy = "write" }'
    )
    assert await agent.status("PUT release/apply", team.secret, common) == 403
    await agent.ok("PUT release/apply", team.secret, common | {"Only": ["web"]})
    for path in "cart.yml", "cart.jks", "README.md":
        refused = await agent.send("PUT release/plan", body=edit({path: "a: 1"}, {}))
        assert f"{path} would not be a file of web" in refused.text

    shared = {"_shared/default.yaml": "mail: a"}
    await agent.ok("PUT release/apply", body={"Files": shared})
    await agent.ok(
        "PUT release/apply", body=edit(dict.fromkeys(shared, "mail: b"), shared, "_shared")
    )
    assert await agent.ok("GET appconfig/cart") == {"mail": "b", "port": 1, "size": 1}


async def test_an_edit_is_drift_until_the_directory_has_it(agent: Guarded) -> None:
    async def warnings(files: dict[str, str], **more: Any) -> str:
        return str((await agent.ok("PUT release/plan", body={"Files": files} | more))["Warnings"])

    secret = {"Application": "web", "Name": "key", "Value": "s", "Secret": True}
    await agent.ok("PUT release/apply", body={"Set": [secret]})
    second, third = {"web.yml": "pool: 2\n"}, {"web.yml": "pool: 3\n"}
    await agent.ok("PUT release/apply", body=edit({**second}))
    assert await agent.status("PUT release/apply", body=edit({**third})) == 409
    await agent.ok("PUT release/apply", body=edit({**third}, second))
    assert await agent.ok("GET appconfig/web") == {"port": 1, "pool": 3, "key": "s"}
    patch = b64decode((await agent.ok("GET release/patch/web"))["Patch"])
    assert patch.endswith(b"-pool: 1\n+pool: 3\n")
    for number in 1, 2:
        await agent.ok(f"PUT release/purge/{number}")
    assert "original of web.yml is gone" in (await agent.send("GET release/patch/web")).text
    await agent.ok("PUT release/apply", body={"Rollback": 3})
    assert "web UI" not in await warnings(FILES, Profiles=["eu"])
    await agent.ok("PUT release/apply", body={"Files": FILES, "Profiles": ["eu"]})
    assert "undoes a change of web.yml" in await warnings(FILES)
    assert "may undo a change of web.yml" in await warnings(FILES | third)
    assert await warnings(FILES | second) == "[]"
    await agent.ok("PUT release/apply", body={"Files": FILES | second})
    assert await warnings(FILES) == "[]"


async def test_an_edit_keeps_the_policy_and_a_waiting_release(agent: Guarded) -> None:
    guarded = {"registry.yaml": "rollout: {approval: true}"}
    await agent.ok("PUT release/apply", body=edit({**guarded}))
    loosened = await agent.ok("PUT release/plan", body=edit({"registry.yaml": None}, guarded))
    assert loosened["Unapproved"] == ["cart", "web"]
    await agent.ok("PUT release/apply", body={"Rollback": 1})  # to a manifest without the policy
    await agent.ok("PUT release/apply", body=edit({"web.yml": "pool: 2"}))
    other = edit({"web-eu.yml": "zone: x"})
    assert await agent.status("PUT release/apply", body=other) == 409
    await agent.ok("PUT release/approve/4", await agent.token(key="config/:write"))
    assert (await agent.ok("PUT release/plan", body=other))["Unapproved"] == ["web"]
