"""What the author of new files is told after a rollback, and what `resume` refuses."""

from typing import Any

import pytest

from registry.api_objects import level_3
from registry.api_objects.rollouts import State
from registry.features.appconfig.store import retention
from support.access.guarded import ROOT, Guarded, rules
from support.inputs.release_api import (
    APPLY,
    PLAN,
    apply,
    follow,
    read,
    resume,
    rollback,
    setting,
    stops,
)

WEB = "web/default.yaml"
RESUME = "`registry release resume web`"


async def roll_back(agent: Guarded, *versions: dict[str, str]) -> None:
    """Serve each version of the files, and then return to the first."""
    for each in versions:
        await apply(agent, each)
    await agent.ok(APPLY, body=rollback(to=1))


@pytest.mark.parametrize(
    ("history", "newest", "remaining"),
    [
        (["a: 1", "a: 2"], "a: 3", ""),
        (["a: 1", "a: 2"], "a: 1\nb: 1", ""),
        (["a: 1", "a: 2"], "a: 2\nb: 1", "a"),
        (["a: 1", "a: 2\nb: 2"], "a: 3\nb: 2", "b"),
        (["a: 1", "a: 2", "a: 3"], "a: 2", "a"),
        (["a: 1\nb: 1", "a: 1"], "a: 2", "b"),
        (["a: 1", "a: 1\nb: 1"], "a: 2\nb: 1", "b"),
        (["a: [1]", "a: [1, 2]"], "a: [1, 2, 3]", "a"),
        (["a: [1]", "a: [1, 2]"], "a: [1, 3]", ""),
        (["a: [1]", "a: [1, 2]"], "a: [1, 2]\nb: 1", "a"),
        (["a: [1]", "a: [1, 2]"], "a: [1]\nb: 1", ""),
        (["a: 1\nb: [1]", "a: 2\nb: [1]"], "a: 1\nb: [2]", ""),
    ],
)
async def test_resume_needs_force_exactly_if_the_author_is_warned(
    agent: Guarded, history: list[str], newest: str, remaining: str
) -> None:
    await roll_back(agent, *({WEB: each} for each in history))
    served = await read(agent, "web")
    (stop,) = (await apply(agent, {WEB: newest}))["Stopped"]
    assert await read(agent, "web") == served
    assert (RESUME in stop["Reason"]) == (not remaining)
    assert (f"a rolled-back value in {remaining}." in stop["Reason"]) == bool(remaining)
    assert bool(stops(await agent.ok(PLAN, body=resume()))) == bool(remaining)
    if remaining:
        assert await agent.status(APPLY, body=resume()) == 409
        assert await read(agent, "web") == served
    await agent.ok(APPLY, body=resume(force=bool(remaining)))
    assert await read(agent, "web") != served


@pytest.mark.parametrize(
    ("path", "texts", "name"),
    [
        ("web/nginx.conf", ("listen 80;", "listen 8;", "listen 81;"), "nginx.conf"),
        ("web/prod.yaml", ("b: [{c: 1}]", "b: [{c: 2}]", "b: [{c: 3, d: 1}]"), "b"),
        ("web/prod.properties", ("b[0]=1", "b[0]=2", "b[0]=3\nb[1]=3"), "b"),
    ],
    ids=["whole file", "list", "flat list"],
)
async def test_a_correction_counts_once_it_has_arrived(
    agent: Guarded, path: str, texts: tuple[str, ...], name: str
) -> None:
    good, wrong, edited = ({WEB: "a: 1", path: each} for each in texts)
    await roll_back(agent, good, wrong)
    early = await agent.send(APPLY, body=resume())
    assert (early.status_code, f"value in {name}." in early.text) == (409, True)
    (stop,) = (await apply(agent, edited))["Stopped"]
    assert (RESUME in stop["Reason"], "-force" in stop["Reason"]) == (True, False)
    await agent.ok(APPLY, body=resume())
    assert not (await agent.ok(PLAN, body={"Files": edited}))["Applications"]


async def test_a_value_that_has_moved_to_another_file_is_not_corrected(agent: Guarded) -> None:
    await roll_back(agent, *({WEB: "a: 1", "web/prod.yaml": f"b: {each}"} for each in (1, 2)))
    await apply(agent, {WEB: "b: 2"})
    refused = await agent.send(APPLY, body=resume())
    assert (refused.status_code, "value in b" in refused.text) == (409, True)


async def test_every_difference_counts_after_a_purge(agent: Guarded) -> None:
    await roll_back(agent, {WEB: "a: 1"}, {WEB: "a: 2"}, {WEB: "a: 3"})
    await apply(agent, {WEB: "a: 1\nb: 1"})
    assert not stops(await agent.ok(PLAN, body=resume()))
    await agent.ok("PUT release/purge/2")
    assert await agent.status(APPLY, body=resume()) == 409


async def test_an_application_that_was_not_known_can_be_corrected(agent: Guarded) -> None:
    shared = {"application.yml": "b: 1"}
    await roll_back(agent, *(shared | {"web.yml": f"a: {each}"} for each in (1, 2)))
    assert await agent.status(APPLY, body=resume()) == 409
    await apply(agent, shared | {"web.yml": "a: 3"})
    await agent.ok(APPLY, body=resume())


async def test_the_hold_tells_who_and_why_but_only_readers_the_settings(agent: Guarded) -> None:
    ann = await agent.issue(rules(key="=config/web/rollback:write"), Description="Ann")
    for price in (10, 7777):
        await apply(agent, {WEB: f"price: {price}"})
    await agent.ok(APPLY, ann.secret, rollback() | {"Message": "do not ship"})
    (stop,) = (await apply(agent, {WEB: "price: 7777\nb: 1"}, Only=["web"]))["Stopped"]
    assert 'a rollback by Ann ("do not ship")' in stop["Reason"]
    assert ("price" in stop["Reason"], "7777" in stop["Reason"]) == (True, False)
    shown = [
        (await agent.send(APPLY, ann.secret, resume())).text,
        str(await agent.ok(PLAN, ann.secret, resume())),
        str(await agent.ok("GET release/list", ann.secret)),
    ]
    assert [("rolled-back value" in it, "price" in it) for it in shown] == [(True, False)] * 3


@pytest.mark.parametrize(
    "advice",
    [": revert them, or run `registry release resume`", f". To release it, run {RESUME}"],
)
def test_the_stored_advice_of_the_last_version_is_not_shown(advice: str) -> None:
    def shown(stored: str) -> str:
        return level_3.reason_of(State.ABORTED, stored, "web").text("web")

    paused = shown(f"its files are paused by a rollback{advice}")
    assert ("resume" in paused, "`registry release status web`" in paused) == (False, True)
    failed = f"its files have the values of release 2, which was taken back{advice}"
    assert shown(failed) == failed


# After `resume`

GOOD = {WEB: "price: 10"}
OTHER = {"jobs/default.yaml": "a: 1"}
WRONG = {WEB: "price: 7777"}


async def fail(agent: Guarded, answer: Any) -> None:
    """Let the canary reject this release."""
    number = answer["Number"]
    await agent.until("release/rollout/web", lambda it: it["Release"] == number and it["Taken"])
    served = (await agent.ok("GET release/status/web"))["Release"]
    report = {"Instance": "web", "Node": "n1", "Release": served}
    await agent.ok("PUT appconfig/web/running", body=report | {"Rejected": number, "Error": "no"})
    await agent.until("release/rollout/web", lambda it: it["State"] == "failed")
    await agent.ok("PUT appconfig/web/running", body=report)


async def resume_a_correction(agent: Guarded, **fields: Any) -> Any:
    await roll_back(agent, {WEB: "price: 10"}, WRONG)
    await follow(agent, "web")
    await apply(agent, {WEB: "price: 12\nfatal: 1"})
    return await agent.ok(APPLY, body=resume() | fields)


@pytest.mark.parametrize("has_failed", [True, False], ids=["failed", "running"])
@pytest.mark.parametrize("fields", [{}, {"Now": True}, {"Only": ["web"]}], ids=str)
async def test_the_revert_of_a_correction_waits(
    agent: Guarded, has_failed: bool, fields: dict[str, Any]
) -> None:
    resumed = await resume_a_correction(agent)
    if has_failed:
        await fail(agent, resumed)
    (stop,) = (await apply(agent, WRONG, **fields))["Stopped"]
    assert "a rolled-back value in price" in stop["Reason"]
    assert await agent.status(APPLY, body=resume()) == 409
    assert await read(agent, "web") == {"price": 10}
    await agent.ok(APPLY, body=resume(force=True) | {"Now": True})
    assert await read(agent, "web") == {"price": 7777}


async def test_a_failed_correction_blocks_no_further_one(
    agent: Guarded, capsys: pytest.CaptureFixture[str]
) -> None:
    await fail(agent, resumed := await resume_a_correction(agent))
    assert await agent.run_command(ROOT, "release wait", str(resumed["Number"])) == 3
    assert "new files are held after a rollback" in capsys.readouterr().out
    await fail(agent, await agent.ok(APPLY, body=resume()))
    assert stops(await apply(agent, WRONG))
    assert stops(await apply(agent, {WEB: "price: 12"}, Now=True))
    await agent.ok(APPLY, body=resume() | {"Now": True})
    assert await read(agent, "web") == {"price": 12}


@pytest.mark.parametrize("fields", [{}, {"Now": True}, {"Only": ["web"]}], ids=str)
async def test_a_repeated_job_ends_no_hold(agent: Guarded, fields: dict[str, Any]) -> None:
    await roll_back(agent, GOOD, WRONG)
    repeated = await apply(agent, GOOD, **fields)
    assert stops(await apply(agent, {WEB: "price: 7777\nb: 1"}, **fields))
    assert (stops(repeated), "still held" in str(repeated["Warnings"])) == ({}, True)
    await apply(agent, GOOD, **fields)
    assert not (await agent.ok(APPLY, body=resume()))["Number"]
    assert not stops(await apply(agent, WRONG, **fields))


async def test_the_result_of_a_commit_that_a_job_has_applied_names_the_hold(
    agent: Guarded, capsys: pytest.CaptureFixture[str]
) -> None:
    async def result(commit: str) -> tuple[int, bool]:
        status = await agent.run_command(ROOT, "release wait", f"-commit={commit}")
        return status, "held" in capsys.readouterr().out

    await roll_back(agent, GOOD, WRONG)
    await agent.ok(APPLY, body=setting("b", "1") | {"Now": True})
    pushes = {"aaaa": WRONG | OTHER, "bbbb": {WEB: "price: 12"}, "cccc": GOOD}
    for commit, files in pushes.items():
        await apply(agent, files, Commit=commit)
        assert await result(commit) == (0 if files == GOOD else 3, True)
    assert await result("bbbb") == (4, False)


async def test_the_served_files_end_a_correction_but_no_hold(agent: Guarded) -> None:
    await resume_a_correction(agent)
    assert not stops(await apply(agent, GOOD))
    assert stops(await apply(agent, WRONG, Now=True))


async def test_the_hold_ends_when_the_resumed_files_are_served(agent: Guarded) -> None:
    await resume_a_correction(agent)
    assert not (await apply(agent, {WEB: "price: 12\nfatal: 1"}))["Changed"]
    await apply(agent, {WEB: "price: 12\nfatal: 1"} | OTHER)
    await agent.ok("PUT release/promote/web")
    assert not stops(await apply(agent, WRONG))


@pytest.mark.parametrize(
    "change", [WRONG, {WEB: "price: 13"}, {WEB: "["}, OTHER], ids=["wrong", "new", "broken", "lost"]
)
async def test_a_change_during_the_rollout_needs_another_resume(
    agent: Guarded, change: Any
) -> None:
    await resume_a_correction(agent)
    await apply(agent, change)
    await agent.ok("PUT release/promote/web")
    assert stops(await apply(agent, WRONG))
    assert await agent.status(APPLY, body=resume()) == 409
    assert stops(await apply(agent, {WEB: "price: 14\nfatal: 1"}))
    await agent.ok(APPLY, body=resume() | {"Now": True})
    assert (await read(agent, "web"))["price"] == 14


@pytest.mark.parametrize(
    ("newest", "flags", "price"),
    [
        ("price: 13", [], 13),
        ("price: 7777", ["-force"], 7777),
        ("price: 7777", [], 12),
        ("[", [], 12),
    ],
    ids=["corrected", "forced", "wrong", "broken"],
)
async def test_one_resume_replaces_a_paused_correction_by_a_newer_one(
    agent: Guarded, newest: str, flags: list[str], price: int
) -> None:
    await resume_a_correction(agent)
    await agent.ok("PUT release/pause/web")
    await apply(agent, {WEB: newest})
    assert await agent.run_command(ROOT, "release resume", "-detach", *flags, "web") == 0
    assert not (await agent.ok("GET release/rollout/web"))["Paused"]
    await agent.ok("PUT release/promote/web")
    assert (await read(agent, "web"))["price"] == price


async def test_a_paused_correction_stays_paused_while_a_newer_one_waits_for_approval(
    agent: Guarded,
) -> None:
    first = await resume_a_correction(agent)
    await agent.ok("PUT release/pause/web")
    await apply(agent, {WEB: "price: 13", "registry.yaml": "rollout: {approval: true}"})
    assert await agent.run_command(ROOT, "release resume", "web") == 4
    assert (await agent.ok(f"GET release/rollout/web?release={first['Number']}"))["Paused"]


async def test_a_lost_folder_ends_no_hold(agent: Guarded) -> None:
    await roll_back(agent, GOOD, WRONG)
    await apply(agent, OTHER)
    assert stops(await apply(agent, OTHER, Prune=True, Only=["web"])) == {"web": "withdrawn"}
    assert await agent.status(APPLY, body=resume()) == 409
    assert await read(agent, "web") == {"price": 10}
    await agent.ok(APPLY, body=resume(force=True))
    await apply(agent, OTHER, Prune=True, Only=["web"])
    assert await agent.status("GET appconfig/web") == 404


async def test_other_commits_leave_a_quiet_application_its_rollbacks(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 12 * (66 << 10))  # twelve small releases
    for count in range(1, 20):
        await apply(agent, {WEB: f"price: {min(count, 5)}", "jobs/default.yaml": f"a: {count}"})
    await apply(agent, WRONG | OTHER)
    numbers = [each["Number"] for each in await agent.ok("GET release/list")]
    await agent.ok(APPLY, body=rollback())
    assert await read(agent, "web") == {"price": 5}
    assert (len(numbers), numbers[-4:]) == (12, [5, 4, 3, 2])


async def fill_with_served_releases(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> dict[str, str]:
    """Serve more releases to seven other applications than fit. Return their files."""
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 13 * (66 << 10))
    others = {f"jobs{each}/default.yaml": "a: 0" for each in range(7)}
    for count, path in enumerate([*others] * 2):
        others[path] = f"a: {count}"
        await apply(agent, GOOD | others)
    return others


async def test_a_store_full_of_served_releases_keeps_the_last_two_directories(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = await fill_with_served_releases(agent, monkeypatch)
    made = [(await apply(agent, files | {WEB: "[" * count}))["Number"] for count in (1, 2, 3)]
    numbers = [each["Number"] for each in await agent.ok("GET release/list")]
    assert (len(numbers), sorted(numbers)[-2:]) == (13, made[1:])


async def test_a_store_full_of_served_releases_can_undo_a_recent_one(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    await apply(agent, await fill_with_served_releases(agent, monkeypatch) | WRONG)
    await agent.ok(APPLY, body=rollback())
    assert await read(agent, "web") == {"price": 10}


@pytest.mark.parametrize("has_failed", [True, False], ids=["failed", "served"])
async def test_the_hold_lasts_until_a_queued_resume_is_served(
    agent: Guarded, has_failed: bool
) -> None:
    await resume_a_correction(agent)
    await agent.ok(APPLY, body=setting("password", "new", Secret=True))
    await apply(agent, {WEB: "price: 13"})
    queued = await agent.ok(APPLY, body=resume())
    await agent.ok("PUT release/promote/web")
    if has_failed:
        await fail(agent, queued)
    else:
        number = queued["Number"]
        await agent.until("release/rollout/web", lambda it: it["Release"] == number and it["Taken"])
        await agent.ok("PUT release/promote/web")
    assert bool(stops(await apply(agent, WRONG))) == has_failed


@pytest.mark.parametrize("is_overtaken", [True, False])
async def test_a_successful_resume_says_if_the_hold_stays(
    agent: Guarded, capsys: pytest.CaptureFixture[str], is_overtaken: bool
) -> None:
    resumed = await resume_a_correction(agent)
    if is_overtaken:
        await apply(agent, {WEB: "price: 13"})
    await agent.ok("PUT release/promote/web")
    assert await agent.run_command(ROOT, "release wait", str(resumed["Number"])) == 0
    assert ("held" in "".join(capsys.readouterr())) == is_overtaken
