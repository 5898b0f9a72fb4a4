"""Rollouts on a real agent. The programs know what they have seen, and are the oracle."""

import asyncio
import io
import itertools
from contextlib import AbstractContextManager, redirect_stdout
from typing import Any
from unittest.mock import patch

import pytest

from registry.features.appconfig.rollout import leader_task
from support.access.guarded import ROOT, Guarded
from support.agents.programs import BAD, GOOD, LASTING, Program, fleet_of
from support.inputs import release_api
from support.timing.waiting import until

FILES = {
    "web/default.yaml": "pool: 5",
    "web/eu.yaml": "region: eu",
    "web/us.yaml": "region: us",
    "job/default.yaml": "batch: 1",
    "_shared/default.yaml": "domain: a",
}


def adding(line: str, *names: str, files: dict[str, str] = FILES) -> dict[str, str]:
    paths = [f"{name}.yaml" for name in names or ["web/default"]]
    return files | {path: f"{files[path]}\n{line}" for path in paths}


SHORT = BAD | {"Timeout": "1s"}
NEW = adding("new: true")
FATAL = adding("fatal: true")


def have(programs: list[Program], name: str) -> int:
    return sum(name in each.values for each in programs)


def have_seen(programs: list[Program], name: str) -> int:
    return sum(each.has_seen(name) for each in programs)


def slow_clock() -> AbstractContextManager[object]:
    """The leader's clock gains 1 ms per reading, so that a stall cannot use up `SHORT`."""
    return patch.object(
        leader_task, "_monotonic_ms", itertools.count(leader_task._monotonic_ms()).__next__
    )


async def reported(agent: Guarded, number: int) -> None:
    await agent.until(
        "release/status/web", lambda it: number in (row.get("Release") for row in it["Instances"])
    )


async def test_a_fatal_value_of_one_profile_is_tried_there(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        us = await fleet.start(3, profile="us")
        eu = await fleet.start(2, profile="eu")
        ended = await fleet.result(await fleet.apply(adding("fatal: true", "web/eu"), BAD))
        assert [each["Profiles"] for each in ended["Instances"]] == [["eu"]]
        await until(lambda: not have(eu, "fatal"))
        assert (ended["State"], have_seen(eu + us, "fatal")) == ("failed", 1)


@pytest.mark.parametrize("heartbeats", [0, 1], ids=["at once", "during the bake"])
async def test_an_instance_that_dies_after_its_report_is_no_evidence(
    agent: Guarded, heartbeats: int
) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(
            2, check=lambda it: None if "new" in it.values and not heartbeats else True
        )
        with slow_clock():
            number = await fleet.apply(NEW, SHORT | {"Bake": "1s" if heartbeats else "1ms"})
            await (fleet.baking(number) if heartbeats else reported(agent, number))
        heartbeats = 0
        ended = await fleet.result(number)
        assert (ended["State"], "no new check" in ended["Reason"]) == ("unconfirmed", True)
        await until(lambda: not have(programs, "new"))


async def test_only_a_renewal_is_evidence_of_a_leased_instance(agent: Guarded) -> None:
    async def is_promoted() -> bool:
        await agent.ok("PUT lease/renew?service=web")
        return bool(
            (await agent.ok(f"GET release/rollout/web?release={number}"))["State"] == "promoted"
        )

    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1, check=lambda _: True)
        lease = {"Service": {"Service": "web", "Address": "10.0.0.7"}, "TTL": "1h"}
        await agent.ok("PUT lease/register", body=lease)
        with slow_clock():
            await reported(agent, number := await fleet.apply(FATAL, SHORT))
            await agent.until("release/rollout/web", lambda it: it["Taken"] == 2)
        ended = await fleet.result(number)
        assert (ended["State"], "no new check" in ended["Reason"]) == ("unconfirmed", True)
        number = await fleet.apply(NEW, GOOD)
        await until(is_promoted)


@pytest.mark.parametrize("limit", [4, 1], ids=["too much on four", "all fail"])
@pytest.mark.always
async def test_an_overloaded_database_rolls_it_back(agent: Guarded, limit: int) -> None:
    def check(program: Program) -> bool:
        return have(programs, "new") < limit

    async with fleet_of(agent, FILES) as fleet:
        programs: list[Program] = []
        programs += await fleet.start(4, check=check)
        ended = await fleet.result(await fleet.apply(NEW, BAD | LASTING if limit == 1 else BAD))
        await until(lambda: not have(programs, "new"))
        assert (ended["State"], have_seen(programs, "new")) == ("failed", limit)


async def test_programs_that_restart_do_so_one_at_a_time(agent: Guarded) -> None:
    beats = dict[Program, int]()
    most_down = 0

    def check(program: Program) -> bool:
        nonlocal most_down
        if "new" in program.values:
            beats[program] = beats.get(program, 0) + 1
        most_down = max(most_down, sum(count < 3 for count in beats.values()))
        return beats.get(program, 3) >= 3

    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(5, check=check)
        ended = await fleet.result(await fleet.apply(NEW, GOOD))
        assert (ended["State"], have(programs, "new"), most_down) == ("promoted", 5, 1)


async def test_a_bug_in_one_rollout_does_not_stop_another(agent: Guarded) -> None:
    run = leader_task._Attendant.run
    attended: set[str] = set()

    async def failing_for_job(attendant: leader_task._Attendant, *arguments: Any) -> None:
        attended.add(attendant._app)
        if attendant._app == "job":
            raise LookupError("planted")
        await run(attendant, *arguments)

    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(2)
        await fleet.start(1, "job")
        with patch.object(leader_task._Attendant, "run", failing_for_job):
            files = adding("new: true", "job/default")
            await fleet.apply(files, GOOD)
            await until(lambda: "job" in attended)
            ended = await fleet.result(await fleet.apply(adding("new: true", files=files), GOOD))
        assert ended["State"] == "promoted"


async def test_a_removed_instance_is_replaced_but_not_each_one(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(3)
        with slow_clock():
            number = await fleet.apply(NEW, SHORT | LASTING)
            for _ in range(2):
                await until(lambda: have(programs, "new"))
                await fleet.baking(number)
                programs.remove(chosen := next(each for each in programs if "new" in each.values))
                await fleet.remove(chosen)
        ended = await fleet.result(number)
        assert (ended["State"], have_seen(programs, "new")) == ("unconfirmed", 0)


async def test_a_fix_for_a_service_that_is_down_is_served_at_once(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1)
        await fleet.apply(FATAL, Now=True)
        await agent.until("health/service/web?passing", lambda it: not it)
        assert (await fleet.result(await fleet.apply(NEW, BAD)))["State"] == "untried"
        await agent.until("health/service/web?passing", bool)


async def test_a_mistyped_service_is_named(agent: Guarded) -> None:
    async with fleet_of(agent, FILES):
        body = {"Files": NEW | {"registry.yaml": "rollout: {services: [wbe]}"}}
        plan = await agent.ok("PUT release/plan", body=body)
        (planned,) = (each for each in plan["Applications"] if each["Application"] == "web")
        assert planned["Reason"].startswith("no instance is registered, so no health check")
        assert "`services` in the manifest" in planned["Reason"]
        assert planned["Gaps"] == [{"Count": 0, "Reason": "the service wbe has no instance"}]


async def test_a_later_release_begins_on_one_instance_and_leaves_the_others(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(4)
        await fleet.baking(await fleet.apply(NEW, LASTING | {"Steps": ["3"]}))
        await fleet.baking(last := await fleet.apply(adding("more: 1", files=NEW), LASTING))
        assert (have(programs, "more"), have(programs, "new")) == (1, 3)
        histories = [["new" in values for values in each.seen] for each in programs]
        assert all(each == sorted(each) for each in histories), "none has lost it in between"
        await agent.ok("PUT release/apply", body={"Rollback": {"Application": "web"}})
        await until(lambda: not have(programs, "new"))
        assert ((await fleet.result(last))["State"], have_seen(programs, "more")) == ("aborted", 1)


async def test_a_secret_is_rolled_out_and_outlasts_an_apply(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2)
        secret = {"Application": "web", "Name": "pw", "Value": "x", "Secret": True}
        await fleet.baking(await fleet.apply({}, LASTING, Set=[secret]))
        assert await fleet.apply(adding("new: 1", "job/default"))
        assert have_seen(programs, "pw") == 1
        await agent.ok("PUT release/promote/web")
        await until(lambda: have(programs, "pw") == 2)


@pytest.mark.parametrize("step", ["tag:first", "zone:a"])
async def test_a_step_chooses_by_tag_or_zone(agent: Guarded, step: str) -> None:
    async with fleet_of(agent, FILES) as fleet:
        others = await fleet.start(2)
        named = await fleet.start(2, service={"Tags": ["first"], "Locality": {"Zone": "a"}})
        typo = {"Files": NEW, "Rollout": {"Steps": [f"{step}x"]}}
        (planned,) = (await agent.ok("PUT release/plan", body=typo))["Applications"]
        assert "names no instance" in planned["Gaps"][0]["Reason"]
        manifest = {"registry.yaml": f"rollout: {{steps: ['{step}'], bake: 1h}}"}
        await fleet.baking(await fleet.apply(NEW | manifest))
        assert (have(named, "new"), have_seen(others, "new")) == (2, 0)


async def test_a_paused_rollout_takes_no_instance_but_still_goes_back(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2, check=lambda _: None)
        number = await fleet.apply(NEW, BAD)
        path = "release/rollout/web"
        await until(lambda: have(programs, "new"))
        await agent.ok("PUT release/pause/web")
        for each in programs:
            each.check = lambda _: True
        await agent.until(path, lambda it: it["Ready"])
        for each in programs:
            each.check = lambda it: "new" not in it.values
        assert ((await fleet.result(number))["State"], have_seen(programs, "new")) == ("failed", 1)


async def test_an_instance_that_has_never_passed_does_not_count(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1, profile="us")
        await fleet.start(1, profile="eu", check=lambda _: None, service={"Check": {"TTL": "1h"}})
        await agent.ok("PUT agent/check/fail/service:web-1?note=broken")
        await agent.until("health/state/critical", lambda it: it[0]["Output"])
        ended = await fleet.result(await fleet.apply(NEW, GOOD))
        assert (ended["State"], ended["Taken"], len(ended["Gaps"])) == ("promoted", 1, 1)


@pytest.mark.parametrize("status", ["passing", "critical"])
async def test_only_a_healthy_instance_promises_a_rollback(agent: Guarded, status: str) -> None:
    await release_api.apply(agent, FILES)
    service = {"Name": "web", "Check": {"TTL": "1h", "Status": status}}
    await agent.ok("PUT agent/service/register", body=service)
    await agent.until("health/checks/web")
    await release_api.apply(agent, NEW, Rollout=LASTING)
    with redirect_stdout(io.StringIO()) as said:
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(agent.run_command(ROOT, "release wait", "2"))
            try:
                await until(lambda: "Watching" in said.getvalue())
            finally:  # this ends the watch, and so the command
                await release_api.apply(agent, FILES, Now=True)
    assert waiting.result() == 5
    assert ("a failure still rolls it back" in said.getvalue()) == (status == "passing")


async def test_the_timeline_of_a_service_has_its_releases_with_the_planned_steps(
    agent: Guarded,
) -> None:
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(2)
        steps = (
            await fleet.result(
                await fleet.apply(adding("a: 1", "job/default", "web/default"), GOOD)
            )
        )["Steps"]
    entries = (await agent.ok("GET timeline?service=WEB&kind=release"))["Entries"]
    assert {each["Key"] for each in entries} == {"config/web/"}
    assert len(steps) == 2
    assert "step 1 of 2 begins" in [each.get("Reason") for each in entries]
    blind = await agent.token(service="=web:read", node=":read")
    assert (await agent.ok("GET timeline?service=web&kind=release", blind))["Entries"] == []


async def test_the_timeline_of_a_service_has_the_releases_of_the_manifest_that_lists_it(
    agent: Guarded, capsys: pytest.CaptureFixture[str]
) -> None:
    manifest = "rollout: {applications: {job: {services: [worker]}}}"
    await release_api.apply(agent, FILES | {"registry.yaml": manifest})
    assert await agent.run_command(ROOT, "timeline", "-service=worker") == 0
    output = capsys.readouterr().out
    assert ("release 1 of job was served" in output, "of web" in output) == (True, False)
