"""The share of the last day in which a service had a healthy instance.

Only its present instances have a history. So until the newest of them has started, time without a
healthy one is left out: the instance that it has replaced may have been.
"""

from __future__ import annotations

from collections.abc import Sequence

from registry.state.catalog.history import START_MS_MAX, day_start_ms, history_of
from registry.storage.store import Reader
from registry.values.capacity import MAINTENANCE, InstanceState
from registry.values.catalog import CRITICAL


def availability(reader: Reader, instances: Sequence[InstanceState], now_ms: int) -> float | None:
    """None if nothing was observed."""
    is_up = [each.status not in (CRITICAL, MAINTENANCE) for each in instances]
    if not any(check.since for each in instances for check in each.checks):
        return None
    for each, is_healthy in zip(instances, is_up, strict=True):
        if is_healthy and not any(check.downtime_s for check in each.checks):
            return 1.0
    start_ms = complete_ms = day_start_ms(now_ms)
    # From this time on, this check of this instance is critical for this share of the time.
    steps: list[tuple[int, int, str, float]] = []
    for number, each in enumerate(instances):
        known = [(check, past) for check in each.checks if (past := history_of(reader, check))]
        if not known or (each.status == CRITICAL and each.since is None):
            return None
        firsts = ((it.status == MAINTENANCE, it.is_of_node, past.first_ms) for it, past in known)
        born_ms = min(firsts)[-1]
        complete_ms = max(complete_ms, born_ms)
        steps.append((born_ms, number, "", 0))
        for check, past in known:
            is_down = check.status in (CRITICAL, MAINTENANCE)
            shares = [*past.critical_shares(now_ms), (past.since_ms, float(is_down))]
            steps += ((at_ms, number, check.check_id, share) for at_ms, share in shares)
            if shares[0] == (born_ms, 1.0) and past.changes_ms:  # it failed while it was starting
                complete_ms = max(complete_ms, min(past.changes_ms[0], born_ms + START_MS_MAX))
    steps.append((complete_ms, 0, "", 0))
    steps.sort(key=lambda step: step[0])
    down = [{"": 1.0} for _ in instances]  # "" stands for the time before the registration
    healthy = up_ms = observed_ms = 0.0
    for at_ms, number, check_id, share in (*steps, (now_ms, 0, "", 0)):
        if (span_ms := min(at_ms, now_ms) - start_ms) > 0:
            served_ms = span_ms * min(1, round(healthy, 9))
            up_ms += served_ms
            observed_ms += span_ms if start_ms >= complete_ms else served_ms
            start_ms += span_ms
        healthy += max(down[number].values())
        down[number][check_id] = share
        healthy -= max(down[number].values())
    return up_ms / observed_ms if observed_ms else float(any(is_up))
