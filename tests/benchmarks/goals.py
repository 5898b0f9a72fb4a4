"""The project's goals, as ratios of CPU time for one operation: the peer's divided by ours."""

import math
import statistics
from dataclasses import dataclass

from benchmarks.results import RowResult

#: The least geometric mean of all rows.
MEAN_RATIO = 2

#: The last agent should know of a change within this time.
SPREAD_AIM_MS = 1000


@dataclass(frozen=True)
class Goal:
    ratio: float | None  # None: the row only has to pass
    is_required: bool = True  # else it is an aim
    within_s: float | None = None  # in place of a ratio: the longest p99

    def __str__(self) -> str:
        figure = "pass" if self.ratio is None else f"{self.ratio:g}"
        if self.within_s is not None:
            figure = f"{self.within_s:g} s"
        return f"{'required' if self.is_required else 'aim'}: {figure}"

    def is_met(self, row: RowResult) -> bool:
        if self.within_s is not None:
            ours = row.our_median
            return not ours.error and (ours.p99_ms or math.inf) <= self.within_s * 1000
        if self.ratio is None:
            return not row.our_median.error
        return row.ratio is not None and row.ratio >= self.ratio


class OverloadGoal(Goal):
    """The median round has 80 % of the capacity as goodput, and no round harms the bystander."""

    def is_met(self, row: RowResult) -> bool:
        rounds = [each.overload for each in row.ours if each.overload]
        return (
            super().is_met(row)
            and statistics.median(each.goodput for each in rounds) >= 0.8
            and all(max(each.status_s, each.after_s) <= 1 for each in rounds)
            and all(each.renewal_s <= 5 and not each.elections for each in rounds)
        )


_LEVEL = Goal(1, is_required=False)

GOALS = {
    "outage_cached_http": Goal(None),
    "outage_cached_dns": Goal(None),
    "client_health_cached": Goal(2),
    "client_dns_use_cache": Goal(2),
    "check_http_1000": Goal(1),
    "check_http_1000_1s": Goal(1),
    **{f"dns_{kind}_{size}": Goal(2) for kind in ("a", "srv") for size in (3, 30, 300)},
    "get_tree_100": Goal(1.2),
    "get_tree_1000": Goal(1.6),
    "get_tree_changed": Goal(2.5),
    "get_10kb": Goal(1.4),
    "get_256kb": Goal(4),
    "client_renew": Goal(1),
    "list_folders": Goal(1),
    "external_checks_2000": Goal(None),
    **dict.fromkeys(["open_4x", "open_4x_fifth", "client_open_4x_fifth"], OverloadGoal(None)),
    **dict.fromkeys(
        ["open_register", "open_new_conn", "open_put", "open_get"],
        OverloadGoal(None, is_required=False),
    ),
    **dict.fromkeys(
        ["open_1x", "open_2x", "open_1x_fifth", "open_2x_fifth"],
        OverloadGoal(None, is_required=False),
    ),
    "lease_10000": Goal(None),
    "pool_join": Goal(None, within_s=1),
    "pool_death": Goal(None),
    "pool_return": Goal(None, within_s=10),
    "pool_rpc": Goal(None, within_s=1),
    "pool_push_pull": _LEVEL,
    "release_5000": Goal(None, within_s=2),
    **dict.fromkeys(["put_10kb", "put_256kb"], _LEVEL),
    **dict.fromkeys(["watch_keys", "session_lock", "health_1000"], _LEVEL),
    **dict.fromkeys(["check_tcp_1000", "check_script_200"], _LEVEL),
    "agent_start": Goal(0.3, is_required=False),
    **dict.fromkeys(["big_services", "big_nodes", "big_health_cold"], _LEVEL),
}

REQUIRED = [name for name, goal in GOALS.items() if goal.is_required]

#: A request to an aged server may cost this multiple of its CPU time on a fresh server.
AGED_COST_MAX = 1.5
