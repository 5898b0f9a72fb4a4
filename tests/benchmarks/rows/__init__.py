"""All rows, by scene. The rows of a scene share its agents and their data, and run in this order.

Every request has the headers of Go's client, which accepts gzip, and a trace header that never
repeats. The load generator checks the responses.
"""

from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import quote

from benchmarks import scenes
from benchmarks.agents import Fleet
from benchmarks.rows import (
    checks,
    client_agents,
    config,
    discovery,
    kv,
    large_catalog,
    leases,
    overload,
    pool,
    processes,
    watches,
)
from benchmarks.rows.discovery import busy, dns, health
from benchmarks.rows.large_catalog import first_list, first_reads, list_after_change
from benchmarks.rows.row import Row, of_leader
from benchmarks.sides import Side


@dataclass(frozen=True)
class Scene:
    title: str
    start: Callable[[Fleet], Side]
    rows: dict[str, Row]


_ONE_ZONE = quote('Service.Meta.zone == "z0" and "http" in Service.Tags')

_KEYS = {
    "get_same_bytes": kv.get(200_000, 1, same=True, nogzip=True),  # the control: nothing varies
    "get_traced": kv.get(200_000, 1),
    "get_200k": kv.get(200_000, 200_000),
    "get_200k_paced": kv.get(200_000, 200_000, rate=500),
    "get_new_conn": kv.get(200_000, 200_000, newconn=True),
    "get_https": kv.get(200_000, 200_000, https=True),
    "get_https_new_conn": kv.get(200_000, 200_000, https=True, newconn=True),
    "get_tree_100": kv.get_tree(100, 500),
    "get_tree_1000": kv.get_tree(1000, 100),
    "get_tree_changed": kv.get_changed_tree(1000, 100),
    "get_10kb": kv.get_large(10_000, 4000),
    "get_256kb": kv.get_large(256_000, 200, conns=8),
    "list_folders": kv.list_folders(1000, 100),
    "list_names": kv.list_names(1000, 100),
    "put_traced": kv.put(132, 200_000),
    "put_paced": kv.put(132, 200_000, rate=100),
    "put_cas": kv.check_and_set(),
    "put_txn_16": kv.transaction(16),
    "put_10kb": kv.put(10_000, 2000),
    "put_256kb": kv.put(256_000, 200, conns=8),
}

_DISCOVERY = {
    "cli_kv_get": processes.command_line(),
    "health_traced": health("passing"),
    "health_tag": health("passing&tag=v1", 15),
    "health_filter": health(f"passing&filter={_ONE_ZONE}", 10),
    "health_cached": health("passing&cached"),
    "dns_a_3": dns("A", 3),
    "dns_srv_3": dns("SRV", 3),
    "dns_a_30": dns("A", 30),
    "dns_srv_30": dns("SRV", 30),
    "dns_a_300": dns("A", 300),
    "dns_srv_300": dns("SRV", 300),
    "health_near": health("passing&near=host7"),
    "health_busy": busy(health("passing", rate=300)),
    "health_near_busy": busy(health("passing&near=host7", rate=300)),
    "health_1000": discovery.large_service(1000),
    "session_renew": kv.renew(),
    "session_lock": kv.lock(),
    "agent_start": processes.agent_start(),
    "dev_start": processes.dev_start(),
}

_ACCESS_CONTROL = {
    "acl_get": kv.get(20_000, 20_000, https=True),
    "acl_put": kv.put(132, 20_000, https=True),
    "acl_health": health("passing", https=True),
}

_CLUSTER = {
    "idle_client": processes.idle(servers=False),
    "idle_servers": processes.idle(servers=True),
    "client_get": kv.get(20_000, 20_000),
    "client_get_stale": kv.get(20_000, 20_000, "?stale"),
    "client_get_paced": kv.get(20_000, 20_000, rate=200),
    "client_put": kv.put(132, 20_000),
    "client_put_paced": kv.put(132, 20_000, rate=50),
    "client_health": health("passing&stale"),
    "client_health_cached": health("passing&cached"),
    "client_dns_a_3": dns("A", 3),
    "client_dns_a_30": dns("A", 30),
    "client_dns_srv_30": dns("SRV", 30),
    "client_dns_a_300": dns("A", 300),
    "client_dns_use_cache": discovery.dns_with_cache(),
    "client_renew": kv.renew(rate=400),
    "client_lock": kv.lock(),
    "client_watch": watches.many_services(),
    "outage_cached_http": discovery.outage("http"),
    "outage_cached_dns": discovery.outage("dns"),
}

_LEADER = {
    "leader_get": of_leader(kv.get(20_000, 20_000)),
    "leader_put": of_leader(kv.put(132, 20_000)),
    "leader_put_lone": of_leader(kv.put(132, 20_000, rate=50)),
    "leader_renew": of_leader(kv.renew()),
    "leader_register": of_leader(discovery.register()),
    "leader_health": of_leader(health("passing")),
}

_INIT = {
    "init_get": _CLUSTER["client_get"],
    "init_put": _CLUSTER["client_put"],
    "init_health": health("passing"),
    "init_health_cached": _CLUSTER["client_health_cached"],
}

_CHECKS = {
    "check_http_1000": checks.probes("http", 1000),
    "check_http_1000_1s": checks.probes("http", 1000, (1,), timeout="1s"),
    "check_tcp_1000": checks.probes("tcp", 1000),
    "check_script_200": checks.probes("script", 200),
    "check_ttl_500": checks.ttl_updates(),
}

_WATCHES = {
    "watch_keys": watches.single_keys(),
    "watch_500x20": watches.many_services(),
    "watch_services": watches.service_names(),
    "watch_state_any": watches.all_checks(),
    "watch_1x2000": watches.one_large_service(),
}

_CONFIG = {"release_5000": config.release(5000), "release_values_10000": config.values(10_000)}

_POOL = {
    "pool_join": pool.join(),
    "pool_death": pool.death(),
    "pool_return": pool.comeback(),
    "pool_push_pull": pool.push_pull(compressed=False),
    "pool_push_pull_lzw": pool.push_pull(compressed=True),
    "pool_real_joins": pool.real_joins(),
    "pool_idle_client": pool.idle_client(),
}
_OVERLOAD = {
    **{f"open_{times}x": overload.open_loop(times) for times in (1, 2, 4)},
    **{f"open_{times}x_fifth": overload.open_loop(times, 0.2) for times in (1, 2, 4)},
    **{
        f"open_{load}": overload.open_loop(4, 0.2, load)
        for load in ("register", "new_conn", "put", "get")
    },
}
_CLUSTER_OVERLOAD = {"client_open_4x_fifth": overload.open_loop(4, 0.2)}

_LARGE_CATALOG = {
    "big_register": large_catalog.register(),
    "big_health_cold": first_reads(
        "/v1/health/service/b-<<i>>?passing", '"Service":"b-<<i>>"', 20, 1000
    ),
    "big_health_no_gzip": large_catalog.any_service_without_gzip(),
    "big_node_cold": first_reads("/v1/catalog/node/host<<i>>", '"Service":"b-', 10, 2000),
    "big_nodes": list_after_change("/v1/catalog/nodes", '"Node":"host', 5000, 3),
    "big_services": list_after_change("/v1/catalog/services", '"b-', 2500, 3),
    "big_state_critical": list_after_change("/v1/health/state/critical", '"CheckID"', 1, 3),
    "big_state_any": first_list("/v1/health/state/any", '"CheckID":"service:b-', 50_000),
    "big_ui_services": first_list("/v1/internal/ui/services", '"Name":"b-', 2500),
    "big_snapshot_save": large_catalog.save(),
    "big_restart": large_catalog.restart(),
    "big_snapshot_restore": large_catalog.restore(),
}

SCENES = [
    Scene("Keys, on one server", scenes.one_server, _KEYS),
    Scene("Discovery and sessions, on one server", scenes.one_server, _DISCOVERY),
    Scene("HTTPS and 200 tokens, on one server", scenes.acl_server, _ACCESS_CONTROL),
    Scene("Keys, on three servers", scenes.three_servers, {"servers_txn_10": kv.transaction(10)}),
    Scene("A client agent and three servers, with TLS and tokens", scenes.cluster, _CLUSTER),
    Scene("The leader's CPU time alone, through a client agent", scenes.cluster, _LEADER),
    Scene("With the audit log of `init`, through a client agent", scenes.init_cluster, _INIT),
    Scene("Health checks of a client agent", scenes.one_server, _CHECKS),
    Scene("Blocking reads, on one server", scenes.one_server, _WATCHES),
    Scene("Overload, on one server", scenes.one_server, _OVERLOAD),
    Scene("Overload of the leader, through a client agent", scenes.cluster, _CLUSTER_OVERLOAD),
    Scene("The config server, through a client agent", scenes.cluster, _CONFIG),
    Scene("Leases, through a client agent", scenes.cluster, {"lease_10000": leases.renew(10_000)}),
    Scene("External checks", scenes.three_servers, {"external_checks_2000": checks.external(2000)}),
    Scene("A large gossip pool, with three servers", scenes.three_servers, _POOL),
    Scene(
        "A pool that has grown",
        scenes.three_servers,
        {"pool_early_client": pool.idle_client(is_early=True)},
    ),
    Scene("Many client agents", scenes.three_servers, {"pool_rpc": client_agents.traffic()}),
    Scene("50,000 instances, on one server", scenes.one_server, _LARGE_CATALOG),
]

NAMES = [name for scene in SCENES for name in scene.rows]

#: In this scene, `benchmarks.bare` takes the place of the registry.
FLOOR = Scene("The bare application", scenes.one_server, {"bare_get": _KEYS["get_200k"]})
