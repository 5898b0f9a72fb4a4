"""A plugin whose judge of rollouts answers what the test says."""

import asyncio
from collections.abc import Callable
from typing import Any

from registry.hooks import PluginContext, RolloutJudge, RolloutStep, StepVerdict, hookimpl
from support.access.guarded import Guarded
from support.timing.waiting import until

PASS = StepVerdict("pass")
HANG = "hang"


class JudgingPlugin:
    def __init__(self, answer: object) -> None:
        #: It is raised if it is an exception.
        self.answer = answer
        self.steps: list[RolloutStep] = []

    @hookimpl
    def registry_rollout_judges(self) -> list[RolloutJudge]:
        return [RolloutJudge(name="mine", judge=self._judge, interval_s=0.05)]

    async def _judge(self, context: PluginContext, step: RolloutStep) -> Any:
        self.steps.append(step)
        if isinstance(answer := self.answer, BaseException):
            raise answer
        return await asyncio.Event().wait() if answer == HANG else answer


async def gauge(agent: Guarded, name: str, holds: Callable[[float], bool]) -> None:
    """Wait until the gauge `release.NAME` meets the condition."""

    async def is_met() -> bool:
        lines = (await agent.send("GET /metrics")).text.splitlines()
        own = (each for each in lines if each.startswith(f"consul_release_{name}{{"))
        return any(holds(float(each.split()[-1])) for each in own)

    await until(is_met, name)
