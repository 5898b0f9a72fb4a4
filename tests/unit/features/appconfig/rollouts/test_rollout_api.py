"""Rollouts on a real agent. The programs know what they have seen, and are the oracle."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from support.access.guarded import Guarded, guarded_agent
from support.agents.programs import BAD, GOOD, LASTING, Program, fleet_of
from support.leaks.cluster import new_key, write_keys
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


NEW, FATAL = adding("new: true"), adding("fatal: true")


def have(programs: list[Program], name: str) -> int:
    return sum(name in each.values for each in programs)


def have_seen(programs: list[Program], name: str) -> int:
    return sum(each.has_seen(name) for each in programs)


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    async with guarded_agent(
        secrets={"key_file": write_keys(tmp_path / "k", new_key())}
    ) as started:
        yield started


async def test_a_fatal_value_of_one_profile_is_tried_there(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        us, eu = await fleet.start(3, profile="us"), await fleet.start(2, profile="eu")
        ended = await fleet.result(await fleet.apply(adding("fatal: true", "web/eu"), BAD))
        assert [each["Profiles"] for each in ended["Instances"]] == [["eu"]]
        await until(lambda: not have(eu, "fatal"))
        assert (ended["State"], have_seen(eu + us, "fatal")) == ("aborted", 1)


@pytest.mark.parametrize("wanted", [{"Rollback": 1}, {"Files": FILES}], ids=["rollback", "revert"])
async def test_going_back_ends_the_rollout(agent: Guarded, wanted: dict[str, Any]) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2)
        await fleet.baking(number := await fleet.apply(NEW, LASTING))
        assert (await agent.ok("PUT release/plan", body={"Files": NEW}))["Running"] == [number]
        assert (await agent.ok("PUT release/plan", body=wanted))["Aborts"] == [number]
        await agent.ok("PUT release/apply", body=wanted)
        assert (await agent.ok(f"GET release/rollout/{number}"))["State"] == "aborted"
        await until(lambda: not have(programs, "new"))
        assert have_seen(programs, "new") == 1


@pytest.mark.parametrize("way", ["failure", "rollback"])
async def test_withdrawn_content_is_not_released_by_accident(agent: Guarded, way: str) -> None:
    async with fleet_of(agent, FILES) as fleet:
        if way == "failure":
            await fleet.start(1)
            await fleet.result(await fleet.apply(FATAL, BAD))
        else:
            await fleet.apply(FATAL)
            await agent.ok("PUT release/apply", body={"Rollback": 1})
        for other in ("job/default", "web/default"):
            body = {"Files": adding("more: 1", other, files=FATAL), "Now": True}
            refused = await agent.send("PUT release/apply", body=body)
            assert (refused.status_code, "release 2 was rolled back" in refused.text) == (409, True)
        assert await fleet.apply(adding("more: 1", "job/default", files=FATAL), Only=["job"])
        assert "fatal" not in await agent.ok("GET appconfig/web")
        assert await fleet.apply(adding("fatal: false"), Now=True)
        assert await fleet.apply(FATAL, Now=True, Retry=True)


@pytest.mark.parametrize("heartbeats", [0, 1], ids=["at once", "during the bake"])
async def test_an_instance_that_dies_after_its_report_is_no_evidence(
    agent: Guarded, heartbeats: int
) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(
            2, check=lambda it: None if "new" in it.values and not heartbeats else True
        )
        number = await fleet.apply(NEW, {"Bake": "1s" if heartbeats else "1ms", "Timeout": "1s"})
        await agent.until(f"release/rollout/{number}", lambda it: it["Phase"] != "starting")
        heartbeats = 0
        ended = await fleet.result(number)
        assert (ended["State"], "within the timeout" in ended["Reason"]) == ("aborted", True)
        await until(lambda: not have(programs, "new"))


async def test_only_a_renewal_is_evidence_of_a_leased_instance(agent: Guarded) -> None:
    async def is_promoted() -> bool:
        await agent.ok("PUT lease/renew?service=web")
        return bool((await agent.ok(f"GET release/rollout/{number}"))["State"] == "promoted")

    async with fleet_of(agent, FILES) as fleet:
        lease = {"Service": {"Service": "web", "Address": "10.0.0.7"}, "TTL": "1h"}
        await agent.ok("PUT lease/register", body=lease)
        ended = await fleet.result(await fleet.apply(FATAL, {"Bake": "1ms", "Timeout": "100ms"}))
        assert (ended["State"], "within the timeout" in ended["Reason"]) == ("aborted", True)
        number = await fleet.apply(NEW, GOOD)
        await until(is_promoted)


async def test_instances_that_report_nothing_are_named_and_watched(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs, files = (
            await fleet.start(2, reports=False),
            adding("fatal: true", "_shared/default"),
        )
        plan = await agent.ok("PUT release/plan", body={"Files": files})
        ended = await fleet.result(await fleet.apply(files, BAD | LASTING))
        for found in (plan, ended):
            assert ("web", 2) in [(each["Application"], each["Count"]) for each in found["Untried"]]
        assert ended["State"] == "aborted"
        await until(lambda: not have(programs, "fatal"))


@pytest.mark.parametrize(
    ("limit", "spares_itself"),
    [(4, False), (1, False), (1, True)],
    ids=["too much on four", "all fail", "only the others fail"],
)
async def test_an_overloaded_database_rolls_it_back(
    agent: Guarded, limit: int, spares_itself: bool
) -> None:
    def check(program: Program) -> bool:
        return have(programs, "new") < limit or (spares_itself and "new" in program.values)

    async with fleet_of(agent, FILES) as fleet:
        programs: list[Program] = []
        programs += await fleet.start(4, check=check)
        ended = await fleet.result(await fleet.apply(NEW, BAD | LASTING if limit == 1 else BAD))
        await until(lambda: not have(programs, "new"))
        assert (ended["State"], have_seen(programs, "new")) == ("aborted", limit)


async def test_programs_that_restart_do_so_one_at_a_time(agent: Guarded) -> None:
    beats, most_down = dict[Program, int](), 0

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


async def test_a_removed_instance_is_replaced_but_not_each_one(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(3)
        number = await fleet.apply(NEW, BAD | LASTING)
        for _ in range(2):
            await until(lambda: have(programs, "new"))
            await fleet.baking(number)
            programs.remove(chosen := next(each for each in programs if "new" in each.values))
            await fleet.remove(chosen)
        assert "maintenance after getting it" in (await fleet.result(number))["Reason"]
        assert not have_seen(programs, "new")


@pytest.mark.parametrize("reports", [True, False])
async def test_a_service_that_is_down_keeps_only_a_fix(agent: Guarded, reports: bool) -> None:
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1, reports=reports)
        await fleet.apply(FATAL, Now=True)
        await agent.until("health/service/web?passing", lambda it: not it)
        number = await fleet.apply(adding("more: 1", files=FATAL), GOOD | {"Timeout": "1ms"})
        assert "did not recover" in (await fleet.result(number))["Reason"]
        assert (await fleet.result(await fleet.apply(NEW, GOOD)))["State"] == "promoted"


async def test_a_misspelled_service_is_refused(agent: Guarded) -> None:
    async with fleet_of(agent, FILES):
        body = {"Files": NEW, "Rollout": {"Services": ["wbe"]}}
        refused = await agent.send("PUT release/apply", body=body)
        assert (refused.status_code, "wbe has no instance" in refused.text) == (409, True)


async def test_a_job_without_instances_follows_the_service(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1)
        ended = await fleet.result(
            await fleet.apply(adding("new: 1", "web/default", "job/default"), GOOD)
        )
        assert (ended["State"], ended["Untried"][0]["Application"]) == ("promoted", "job")
        assert "new" in await agent.ok("GET appconfig/job")


async def test_a_secret_is_rolled_out_and_outlasts_an_apply(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2)
        secret = {"Application": "web", "Name": "pw", "Value": "x", "Secret": True}
        await fleet.baking(number := await fleet.apply({}, LASTING, Set=[secret]))
        assert await fleet.apply(adding("new: 1", "job/default"))
        assert have_seen(programs, "pw") == 1
        await agent.ok(f"PUT release/promote/{number}")
        await until(lambda: have(programs, "pw") == 2)


async def test_a_developer_releases_one_profile_and_somebody_on_call_aborts(agent: Guarded) -> None:
    developer = await agent.token(key="config/:read config/web/profile/eu/:write")
    on_call = await agent.token(key="=config/web/rollback:write")
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(1, profile="eu") + await fleet.start(1, profile="us")
        both = adding("new: 1", "web/eu", "web/us")
        assert await agent.status("PUT release/apply", developer, {"Files": both}) == 403
        await fleet.result(await fleet.apply(both, GOOD, developer, Profiles=["eu"]))
        assert [each.has_seen("new") for each in programs] == [True, False]
        number = await fleet.apply(both, LASTING)
        for action in ("abort", "pause", "promote"):
            assert await agent.status(f"PUT release/{action}/{number}", developer) == 403
        assert await agent.status(f"PUT release/promote/{number}", on_call) == 403
        await agent.ok(f"PUT release/abort/{number}", on_call)


@pytest.mark.parametrize("step", ["tag:first", "zone:a"])
async def test_a_step_chooses_by_tag_or_zone(agent: Guarded, step: str) -> None:
    async with fleet_of(agent, FILES) as fleet:
        others = await fleet.start(2)
        named = await fleet.start(2, service={"Tags": ["first"], "Locality": {"Zone": "a"}})
        typo = {"Files": NEW, "Rollout": {"Steps": [f"{step}x"]}}
        assert await agent.status("PUT release/apply", body=typo) == 409
        manifest = {"registry.yaml": f"rollout: {{steps: ['{step}'], bake: 1h}}"}
        await fleet.baking(await fleet.apply(NEW | manifest))
        assert (have(named, "new"), have_seen(others, "new")) == (2, 0)


async def test_a_paused_rollout_takes_no_instance_but_still_goes_back(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2, check=lambda _: None)
        path = f"release/rollout/{(number := await fleet.apply(NEW, BAD))}"
        await until(lambda: have(programs, "new"))
        await agent.ok(f"PUT release/pause/{number}")
        for each in programs:
            each.check = lambda _: True
        await agent.until(path, lambda it: it["Ready"])
        for each in programs:
            each.check = lambda it: "new" not in it.values
        assert ((await fleet.result(number))["State"], have_seen(programs, "new")) == ("aborted", 1)


GUARDED = FILES | {"registry.yaml": "rollout: {applications: {web: {approval: [us]}}}"}


@pytest.mark.parametrize(
    "change",
    [
        *(
            {"Files": adding("new: 1", it, files=GUARDED)}
            for it in ("web/us", "web/default", "_shared/default")
        ),
        {"Files": GUARDED | {"web/start.sh": "new"}},
        {"Files": FILES},
        {"Set": [{"Application": "web", "Instance": "w", "Name": "new", "Value": "1"}]},
        {"Remove": ["web"]},
    ],
    ids=["profile", "default", "shared", "file", "policy", "instance", "removal"],
)
async def test_a_guarded_profile_needs_somebody_else(
    agent: Guarded, change: dict[str, Any]
) -> None:
    author, reader = await agent.token(key="config/:write"), await agent.token(key="config/:read")
    approver = await agent.token(key="=config/web/approve:write")
    await agent.ok("PUT release/apply", body={"Files": GUARDED})
    made = await agent.ok("PUT release/apply", author, change | {"Now": True, "Force": True})
    assert made["State"] == "running"
    assert await agent.status("PUT release/promote/2", author) == 409
    for token in (author, reader):
        assert await agent.status("PUT release/approve/2", token) == 403
    assert (await agent.send("GET appconfig/web?profile=us")).headers["X-Registry-Release"] == "1"
    await agent.ok("PUT release/approve/2", approver)
    assert (await agent.ok("GET release/list"))[0]["State"] == "applied"


async def test_an_approved_release_is_rolled_out_and_a_rollback_keeps_the_policy(
    agent: Guarded,
) -> None:
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(1, profile="us")
        await fleet.apply(GUARDED)
        await fleet.apply(adding("new: 1", "web/eu", files=GUARDED))
        assert "new" in await agent.ok("GET appconfig/web?profile=eu")
        assert (await agent.ok("PUT release/apply", body={"Rollback": 1}))["State"] == "applied"
        number = await fleet.apply(adding("other: 1", files=GUARDED), GOOD)
        await agent.ok(f"PUT release/pause/{number}")
        await agent.ok(f"PUT release/approve/{number}", await agent.token(key="config/:write"))
        await agent.ok(f"PUT release/resume/{number}")
        assert ((await fleet.result(number))["State"], have(programs, "other")) == ("promoted", 1)


async def test_a_profile_without_a_file_is_guarded_also_against_older_releases(
    agent: Guarded,
) -> None:
    manifest = {"registry.yaml": "rollout: {approval: [prod]}"}
    for files in (FILES, NEW | manifest):
        await agent.ok("PUT release/apply", body={"Files": files})
    for change in ({"Rollback": 1}, {"Files": FATAL | manifest}):
        plan = await agent.ok("PUT release/plan", body=change)
        assert plan["Unapproved"] == ["web"]
    assert plan["Warnings"] == ["approval names the profile prod, which has no file"]
    await agent.ok("PUT release/apply", body=change)
    await agent.ok("PUT release/approve/3", await agent.token(key="config/:write"))
    assert (await agent.ok("PUT release/apply", body={"Rollback": 2}))["State"] == "applied"


async def test_an_instance_that_has_never_passed_does_not_count(agent: Guarded) -> None:
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1, profile="us")
        await fleet.start(1, profile="eu", check=lambda _: None, service={"Check": {"TTL": "1h"}})
        plan = await agent.ok("PUT release/plan", body={"Files": NEW})
        assert plan["Steps"][0]["Count"] == 2  # its check has no result yet
        await agent.ok("PUT agent/check/fail/service:web-1?note=broken")
        await agent.until("health/state/critical", lambda it: it[0]["Output"])
        ended = await fleet.result(await fleet.apply(NEW, GOOD))
        assert (ended["State"], ended["Taken"], len(ended["Untried"])) == ("promoted", 1, 1)


@pytest.mark.parametrize("is_rollout", [False, True])
@pytest.mark.parametrize("file", ["web/eu", "_shared/default", "web/us", "job/default"])
async def test_a_release_is_the_cause_only_where_it_has_changed_something(
    agent: Guarded, file: str, is_rollout: bool
) -> None:
    path, is_up = "internal/ui/health/triage", True
    async with fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(1, profile="eu", check=lambda it: is_up)
        files = adding("new: true", file)
        await (fleet.apply(files, BAD | LASTING) if is_rollout else fleet.apply(files, Now=True))
        if is_guilty := file in ("web/eu", "_shared/default"):
            await until(lambda: have(programs, "new"))
        is_up = False
        await agent.until(path, lambda it: it["Causes"])
        (cause,) = (await agent.ok(f"GET {path}"))["Causes"]
        assert cause["Name"] == ("release 2" if is_guilty else "web")
        rules = 'node_prefix "" { policy = "read" } service "web" { policy = "read" }'
        (cause,) = (await agent.ok(f"GET {path}", (await agent.issue(rules)).secret))["Causes"]
        assert "release" not in str(cause)
