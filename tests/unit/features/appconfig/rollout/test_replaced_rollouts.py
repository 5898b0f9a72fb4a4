"""Each application has its own rollout, and a release meets the one that is running."""

import asyncio

import pytest

from support.access.guarded import Guarded
from support.inputs.release_api import (
    APPLY,
    PLAN,
    apply,
    follow,
    read,
    rollback,
    setting,
    states,
    stops,
)

FILES = {"_shared/default.yaml": "db: 1", "web/default.yaml": "a: 1", "job/default.yaml": "a: 1"}
NEW = FILES | {"_shared/default.yaml": "db: 2"}


@pytest.fixture
async def rolling(agent: Guarded) -> Guarded:
    """Release 2 runs for both applications."""
    await apply(agent, FILES)
    for app in ("web", "job"):
        await follow(agent, app)
    assert states(await apply(agent, NEW)) == {"job": "running", "web": "running"}
    return agent


async def state(agent: Guarded, number: int) -> dict[str, str]:
    return states(await agent.ok(f"GET release/state/{number}"))


async def test_each_application_is_steered_alone(rolling: Guarded) -> None:
    index = (await rolling.send("GET release/state/2")).headers["X-Consul-Index"]
    waiting = rolling.ok(f"GET release/state/2?index={index}")
    found, _ = await asyncio.gather(waiting, rolling.ok("PUT release/pause/job"))
    assert [each["Paused"] for each in found["Applications"]] == [True, False]
    await rolling.ok("PUT release/promote/web")
    assert await state(rolling, 2) == {"job": "running", "web": "promoted"}
    await rolling.ok(APPLY, body=rollback("job"))
    assert await state(rolling, 2) == {"job": "aborted", "web": "promoted"}
    assert [(await read(rolling, app))["db"] for app in ("job", "web")] == [1, 2]
    assert await rolling.status("PUT release/resume/job") == 409


async def test_ci_goes_on_after_one_application_has_failed(rolling: Guarded) -> None:
    await rolling.until("release/rollout/web", lambda it: it["Taken"])
    report = {"Instance": "web", "Node": "n1", "Release": 1, "Rejected": 2, "Error": "no"}
    await rolling.ok("PUT appconfig/web/running", body=report)
    await rolling.until("release/rollout/web", lambda it: it["State"] == "failed")
    answer = await apply(rolling, NEW | {"job/default.yaml": "a: 2"})
    assert (stops(answer), states(answer)) == ({"web": "withdrawn"}, {"job": "running"})
    assert states(await rolling.ok(APPLY, body={"Resume": "web"})) == {"web": "running"}


async def test_the_same_files_continue_and_a_revert_ends(rolling: Guarded) -> None:
    for files, action, after in ((NEW, "continues", "running"), (FILES, "ends", "aborted")):
        found = (await apply(rolling, files))["Applications"]
        assert {(each["Action"], each["Release"]) for each in found} == {(action, 2)}
        assert set((await state(rolling, 2)).values()) == {after}


async def test_a_release_builds_on_the_running_one(rolling: Guarded) -> None:
    await rolling.ok(APPLY, body=setting("b", "5"))
    assert await state(rolling, 2) == {"job": "running", "web": "running"}
    await apply(rolling, NEW | {"web/default.yaml": "a: 2"})
    await rolling.ok("PUT release/promote/web")
    assert await read(rolling, "web") == {"db": 2, "a": 2, "b": 5}


async def test_an_immediate_release_takes_nothing_untested(rolling: Guarded) -> None:
    answer = await rolling.ok(APPLY, body=setting("b", "5") | {"Now": True})
    assert (states(answer), answer["Behind"]) == ({"web": "applied"}, [])
    assert await read(rolling, "web") == {"db": 1, "a": 1, "b": 5}
    assert states(await apply(rolling, NEW)) == {"job": "running", "web": "running"}


async def test_a_plan_says_how_each_application_would_begin(agent: Guarded) -> None:
    await apply(agent, FILES | {"mail/default.yaml": "a: 1"})
    for node in ("n1", "n2"):
        await follow(agent, "web", node)
    await agent.register("n1", "job")
    body = {"Files": NEW | {"mail/default.yaml": "a: 1"}}
    job, mail, web = (await agent.ok(PLAN, body=body))["Applications"]
    assert (job["State"], mail["State"], web["State"]) == ("untried", "applied", "running")
    assert mail["Reason"].startswith("no instance is registered, so no health check")
    await agent.ok(APPLY, body=body)
    steps = (await agent.ok("GET release/rollout/web"))["Steps"]
    assert [tuple(each.values()) for each in steps] == [
        (1, "1", 1, "current"),
        (3, "all", 1, "pending"),
    ]
