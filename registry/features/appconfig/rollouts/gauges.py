"""The gauges of rollouts. They come from the state, so each server has them."""

from __future__ import annotations

from collections.abc import Iterator

from registry.agent.telemetry.server_gauges import StateGauge
from registry.features.appconfig.rollouts.storage import running_rollouts
from registry.features.appconfig.store.releases import RELEASES
from registry.storage.store import Reader


def rollout_gauges(reader: Reader) -> Iterator[StateGauge]:
    running = list(running_rollouts(reader))
    yield StateGauge("release.running", len(running))
    yield StateGauge("release.held", sum(bool(it.held) and not it.is_paused for it in running))
    failed_ms = max((each.failed_ms for each in RELEASES.scan(reader)), default=0)
    yield StateGauge("release.last_taken_back", failed_ms // 1000)
