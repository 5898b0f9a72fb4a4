"""Rolls a release back if Prometheus shows worse metrics for the instances that have it."""

from registry.hooks import PluginContext, RolloutJudge, RolloutStep, StepVerdict, hookimpl

from .settings import Settings

INTERVAL_S = 10.0


async def _judge(context: PluginContext[Settings], step: RolloutStep) -> StepVerdict | None:
    from .comparison import judge  # imported here: only a leader with a rollout loads httpx

    return await judge(context.settings, step)


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_rollout_judges() -> list[RolloutJudge]:
    return [RolloutJudge(name="prometheus", judge=_judge, interval_s=INTERVAL_S)]
