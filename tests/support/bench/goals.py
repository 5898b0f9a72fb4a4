"""What each row must show, and the recorded figures of the peer."""

from __future__ import annotations

from dataclasses import dataclass

PEER = "Consul 1.8.4"

LAG_MS_MAX = 20
GROWTH_MAX = 1.3


@dataclass(frozen=True, slots=True)
class Goal:
    """`must` and `aim` say how many times better than the peer the registry has to be."""

    #: Recorded on two cores: a rate as a multiple of hello, others in the unit of the workload.
    peer: float | None
    must: float
    aim: float


GOALS = {
    "kv_get": Goal(0.96, must=2.0, aim=2.8),
    "kv_get_10k": Goal(0.86, must=1.8, aim=2.5),
    "kv_get_stale": Goal(0.69, must=1.8, aim=2.5),
    "mixed_10k": Goal(0.58, must=1.5, aim=2.0),
    "kv_put": Goal(0.26, must=1.5, aim=2.0),
    "kv_put_c256": Goal(0.31, must=1.5, aim=2.0),
    "kv_put_c1": Goal(0.047, must=1.5, aim=2.0),
    "kv_list_100": Goal(0.35, must=2.0, aim=4.0),
    "kv_list_1000": Goal(0.105, must=2.0, aim=10.0),
    "list_1000_busy": Goal(0.094, must=1.0, aim=2.0),
    "txn_64": Goal(0.053, must=1.2, aim=2.0),
    "health_10": Goal(0.25, must=2.0, aim=4.0),
    "health_100": Goal(0.053, must=2.0, aim=4.0),
    "health_100_busy": Goal(0.047, must=1.5, aim=2.0),
    "catalog_services": Goal(0.3, must=2.0, aim=4.0),
    "catalog_register": Goal(0.16, must=1.3, aim=2.0),
    "agent_register": Goal(0.014, must=2.0, aim=10.0),
    "trio_get": Goal(0.77, must=1.8, aim=2.5),
    "trio_get_follower": Goal(0.26, must=1.2, aim=2.0),
    "trio_get_stale": Goal(0.7, must=1.8, aim=2.5),
    "trio_get_consistent": Goal(0.48, must=1.2, aim=2.0),
    "trio_put": Goal(0.139, must=1.6, aim=2.0),
    "trio_put_follower": Goal(0.104, must=1.4, aim=2.0),
    "wake_1000": Goal(None, must=1.5, aim=2.5),
    "wake_5000": Goal(None, must=1.5, aim=2.5),
    "start": Goal(None, must=2.06, aim=3.0),
    "restart_100k": Goal(None, must=2.39, aim=3.0),
    "failover": Goal(None, must=2.75, aim=3.0),
    "rss_empty": Goal(53.0, must=1.0, aim=1.2),
    "rss_100k": Goal(None, must=2.09, aim=3.0),
}

#: Rows without a peer, and the figure that each must stay under.
LIMITS = {
    "idle_wake_ups": 20,
    "idle_cpu": 0.3,
    "scale_keys_read_repeated": GROWTH_MAX,
    "scale_keys_read_cold": GROWTH_MAX,
    "scale_keys_write": GROWTH_MAX,
    "scale_services_read_repeated": GROWTH_MAX,
    "scale_services_read_cold": GROWTH_MAX,
    "scale_services_register": GROWTH_MAX,
    "scale_watchers_one_key": GROWTH_MAX,
    "scale_watchers_own_keys": GROWTH_MAX,
    "scale_snapshot_save": 50,
    "scale_snapshot_raft": 50,
}


@dataclass(frozen=True, slots=True)
class EngineGoal:
    """A workload on a log engine. It must reach `rate`, or `RAFT_SHARE` of its rate on Raft."""

    workload: str
    engine: str
    rate: int


RAFT_SHARE = 0.6

ENGINE_GOALS = {
    f"{workload}_{engine}": EngineGoal(workload, engine, rate)
    for workload in ("kv_put", "trio_put")
    for engine, rate in (("postgres", 6000), ("etcd", 8000))
}

#: All rows, in the order of the table.
NAMES = [*GOALS, *ENGINE_GOALS, *LIMITS]
