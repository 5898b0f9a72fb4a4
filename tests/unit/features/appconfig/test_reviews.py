"""What a plan and a diff show to somebody who has to approve a release."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from registry.features.appconfig.releases import patches
from support.access.guarded import Guarded, guarded_agent

POLICY = {"registry.yaml": "rollout: {approval: [prod]}\n"}


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    async with guarded_agent() as agent:
        yield agent


def combined(found: Any) -> list[Any]:
    return [(it["Old"], it.get("New")) for it in found["Changes"] if it["Profile"] == "eu,prod"]


@pytest.mark.parametrize(
    ("masked", "masking"), [("web", "web"), ("_shared", "web"), ("_shared", "_shared")]
)
async def test_a_reported_combination_is_shown(agent: Guarded, masked: str, masking: str) -> None:
    path = f"{masking}/prod.yaml"
    files = {"web/default.yaml": "a: 1", f"{masked}/eu.yaml": "db: evil", path: "db: good\nb: 1"}
    await agent.ok("PUT release/apply", body={"Files": POLICY | files})
    await agent.ok("PUT agent/service/register", body={"Name": "web"})
    report = {"Instance": "web", "Release": 1, "Profiles": ["eu", "prod"]}
    await agent.ok("PUT appconfig/web/running", body=report)
    body = {"Files": POLICY | files | {path: "b: 1"}, "Only": [masking], "Rollout": {"Bake": "1ms"}}
    assert combined(await agent.ok("PUT release/plan", body=body)) == [("good", "evil")]
    await agent.ok("PUT release/apply", body=body)
    assert combined(await agent.ok("GET release/diff/2")) == [("good", "evil")]
    [terms] = (await agent.ok("GET release/rollout/2"))["Terms"]
    assert (terms["Applications"], terms["Bake"]) == (["web"], "1ms")

    token = await agent.token(key=f"config/:read config/{masked}/profile/eu/:deny")
    assert "evil" not in (await agent.send("GET release/diff/2?lines", token)).text
    token = await agent.token(key="=config/web/rollback:write")
    assert (await agent.ok("GET release/rollout/2", token))["Terms"] == []


async def test_a_large_file_hides_no_other_lines(agent: Guarded) -> None:
    kept = {"web/prod.yaml": "a: 1"}
    await agent.ok("PUT release/apply", body={"Files": POLICY | kept})
    large = {"web/a.conf": "x" * patches.FILE_LINES_BYTES_MAX, "web/n.conf": "evil\n"}
    await agent.ok("PUT release/apply", body={"Files": kept | large})
    found = await agent.ok("GET release/diff/2?lines")
    assert {"-rollout: {approval: [prod]}", "+evil"} < set(found["Lines"])
    assert (found["Files"][0]["Meaning"], found["More"]) == ("approval: [prod] -> []", True)
