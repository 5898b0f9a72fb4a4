"""Runs a plugin's judge of rollouts on that plugin's event loop."""

import asyncio
from typing import Any, cast

from msgspec.structs import replace

from registry.hooks import PluginContext, RolloutJudge, RolloutStep, StepVerdict
from registry.plugins.invoker import RESERVED_CALLS
from registry.plugins.record import PluginRecord
from registry.plugins.results import checked

#: Time limit for one verdict.
JUDGE_LIMIT_S = 30.0
#: The reason of a verdict is truncated to this many characters.
REASON_MAX = 160


def isolate_judge(given: RolloutJudge, record: PluginRecord, hook: str) -> RolloutJudge:
    """Wrap a judge. The wrapped function takes only the step, and raises only `RegistryError`.

    It has no circuit breaker, so that one application's wrong setting cannot stall other rollouts.
    """
    slots = asyncio.Semaphore(RESERVED_CALLS // 2)

    async def judge(step: RolloutStep) -> StepVerdict | None:
        context = await record.context_for_request()
        async with slots:
            found: StepVerdict | None = await record.invoker.call(
                hook, in_plugin, context, step, limit_s=JUDGE_LIMIT_S
            )
        return found

    async def in_plugin(context: PluginContext, step: RolloutStep) -> StepVerdict | None:
        found = await given.judge(context, step)
        if found is None:
            return None
        verdict: StepVerdict = checked(found, StepVerdict)
        reason = "".join(it if it.isprintable() else " " for it in verdict.reason[:REASON_MAX])
        return StepVerdict(verdict.result, reason)

    return replace(given, judge=cast("Any", judge))
