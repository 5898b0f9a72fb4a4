"""Plugins judge the steps of a rollout on a real agent."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from registry.appconfig.files.rollout_strategy import DEFAULT_STRATEGY
from registry.errors import Unavailable
from registry.features.appconfig.rollout.decisions import Advance, Judgement, Stopwatch, decide
from registry.features.appconfig.rollout.judges import Answers, Question
from registry.features.appconfig.rollout.records import BAKING, Rollout
from registry.hooks import StepVerdict
from registry.plugins import judges
from support.access.guarded import guarded_agent
from support.agents.programs import BAD, GOOD, LASTING, Fleet, fleet_of
from support.plugins.judging_plugin import HANG, PASS, JudgingPlugin, gauge
from support.timing.waiting import until

NEW = {"web/default.yaml": "a: 2"}


@asynccontextmanager
async def judged_by(plugin: JudgingPlugin, count: int = 1) -> AsyncIterator[Fleet]:
    async with (
        guarded_agent({"mine": plugin}) as agent,
        fleet_of(agent, {"web/default.yaml": "a: 1"}) as fleet,
    ):
        await fleet.start(count, profile="eu", service={"Port": 80, "Tags": ["t"]})
        yield fleet


async def held(fleet: Fleet) -> Any:
    return (await fleet.agent.until("release/rollout/web?release=2", lambda it: it["Held"]))["Held"]


@pytest.mark.parametrize("answer", [PASS, None], ids=["pass", "no opinion"])
async def test_registry_rollout_judges(answer: StepVerdict | None) -> None:
    """A judge sees both sides of each step."""
    async with judged_by(plugin := JudgingPlugin(answer), 3) as fleet:
        result = await fleet.result(await fleet.apply(NEW, GOOD | {"Steps": ["1", "all"]}))
    assert result["State"] == "promoted"
    assert result["Reason"].endswith("; the judge mine passed it") == bool(answer)
    baked = {(it.step, len(it.instances), len(it.others)) for it in plugin.steps if it.is_baked}
    assert baked == {(1, 1, 2), (2, 3, 0)}
    first = plugin.steps[0]
    last = plugin.steps[-1]
    assert first.began_ms == last.began_ms < first.since_ms < last.since_ms
    (one,) = first.instances
    assert (one.address, one.port, one.tags, one.profiles) == ("127.0.0.1", 80, ("t",), ("eu",))


async def test_a_fail_ends_the_bake_and_only_that_counts_as_rolled_back() -> None:
    async with judged_by(plugin := JudgingPlugin(PASS)) as fleet:
        await fleet.apply({"web/default.yaml": "b: 1"}, LASTING)
        await gauge(fleet.agent, "running", bool)
        await fleet.agent.ok("PUT release/apply", body={"Rollback": {"Application": "web"}})
        await gauge(fleet.agent, "running", lambda it: it == 0)
        await gauge(fleet.agent, "last_taken_back", lambda it: it == 0)
        await fleet.apply({"web/default.yaml": "a: 1"})
        plugin.answer = StepVerdict("fail", "slow\x1b\ud800" + "!" * 5000)
        await fleet.agent.ok("PUT release/apply", body={"Resume": "web"})
        result = await fleet.result(await fleet.apply(NEW, LASTING))
        assert result["State"] == "failed"
        assert result["Reason"] == r"in step 1, the judge mine failed it: slow \ud800" + "!" * 149
        await gauge(fleet.agent, "last_taken_back", bool)
        entry = (await fleet.agent.ok("GET timeline?kind=release"))["Entries"][-1]
        assert (entry["Name"], entry["Action"]) == ("release 4", "failed")


@pytest.mark.parametrize(
    "answer",
    [KeyError("private"), Unavailable("private"), asyncio.CancelledError(), True, HANG],
    ids=repr,
)
async def test_a_broken_judge_holds_the_rollout_until_it_passes(
    answer: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    if answer == HANG:
        monkeypatch.setattr(judges, "JUDGE_LIMIT_S", 0.05)
    async with judged_by(plugin := JudgingPlugin(answer)) as fleet:
        await fleet.apply(NEW, GOOD)
        assert (reason := await held(fleet)).startswith("the judge mine cannot answer")
        assert "private" not in reason
        assert fleet.agent.agent.report("mine")["Errors"]

        plugin.answer = PASS
        assert (await fleet.result(2))["State"] == "promoted"


async def test_a_held_rollout_stays_held_while_its_judge_waits() -> None:
    async with judged_by(plugin := JudgingPlugin(KeyError())) as fleet:
        await fleet.apply(NEW, LASTING)
        await held(fleet)
        plugin.answer = StepVerdict("wait", "no data")
        await fleet.agent.until(
            "release/rollout/web?release=2", lambda it: it["Held"].endswith("no data")
        )
        await gauge(fleet.agent, "held", bool)
        entries = (await fleet.agent.ok("GET timeline?kind=release"))["Entries"]
        assert [each["Action"] for each in entries] == [
            "made",
            "applied",
            "made",
            "running",
            "step",
            "held",
        ]


async def test_a_hanging_judge_delays_no_abort(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(judges, "JUDGE_LIMIT_S", 3600)
    async with judged_by(plugin := JudgingPlugin(HANG)) as fleet:
        await fleet.apply(NEW, BAD)
        await until(lambda: plugin.steps)
        (program,) = fleet.tasks
        program.check = lambda _: False
        assert "failed a check" in (await fleet.result(2))["Reason"]


def test_a_pass_needs_each_judge_this_step_and_the_end_of_its_bake() -> None:
    rollout = Rollout(app="web", judges=("a", "b"), phase_index=7)

    def verdict(index: int, is_baked: bool, **said: str) -> str:
        by_judge = {name: Judgement(each) for name, each in said.items()}
        return (
            Answers(Question(rollout.judges, index, is_baked), by_judge).judgement(rollout).verdict
        )

    assert verdict(7, True, a="pass", b="pass") == "pass"
    assert verdict(7, False, a="pass", b="pass") == "wait"
    assert verdict(6, True, a="pass", b="pass") == "wait"
    assert verdict(7, True, a="pass") == verdict(7, True, a="pass", b="wait") == "wait"
    assert verdict(7, True, a="error", b="fail") == verdict(6, False, b="fail") == "fail"


def test_a_judge_that_waits_beyond_the_timeout_holds_the_rollout() -> None:
    strategy = DEFAULT_STRATEGY
    watch = Stopwatch()
    rollout = Rollout(app="web", strategy=strategy, phase=BAKING)
    limit_ms = strategy.bake_ms + strategy.timeout_ms
    waits = Judgement("wait", "no data")
    due = [decide(rollout, [], [], waits, watch, at_ms) for at_ms in (0, limit_ms - 1, limit_ms)]
    assert due == [None, None, Advance(0, BAKING, wait_reason="no data")]
