"""Metrics of rollouts. They are computed from the replicated state, so every server has them."""

from collections.abc import Iterator

from registry.agent.telemetry.state_counts import StateGauge
from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout.storage import ROLLOUTS, running_rollouts
from registry.storage.store import Reader


def rollout_gauges(reader: Reader) -> Iterator[StateGauge]:
    running = list(running_rollouts(reader))
    yield StateGauge("release.running", len(running))
    yield StateGauge(
        "release.held", sum(bool(it.wait_reason) and not it.is_paused for it in running)
    )
    taken_back = (State.FAILED, State.UNCONFIRMED)
    times = (each.state_ms for each in ROLLOUTS.scan(reader) if each.state in taken_back)
    yield StateGauge("release.last_taken_back", max(times, default=0) // 1000)
