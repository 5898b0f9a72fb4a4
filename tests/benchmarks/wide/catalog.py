"""The catalog and its health. Half of the instances belong to `web`; other services are small."""

import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from urllib.parse import quote

import dns.message
import dns.query

from benchmarks import scenes
from benchmarks.agents import Fleet, poll
from benchmarks.sides import Side
from benchmarks.wide.jobs import Action, Change, Job, World, after_write, reads, watched
from benchmarks.wide.site import JUDGED, Site

_PER_NODE = 10


def _node(site: Site, number: int) -> object:
    node = {"Node": f"host{number}", "Address": f"10.1.{number // 250}.{number % 250 + 1}"}
    meta = {"rack": f"r{number % 7}", "image": site.text(8)}
    return {"Node": {"Verb": "set", "Node": node | {"Meta": meta}}}


def _service(site: Site, at: int, *tags: str) -> object:
    service = {
        "ID": f"i{at}",
        "Service": f"s{at // 20}" if at % 2 else "web",
        "Port": 10_000 + at % 100,
        "Tags": [f"v{at % 3}", "http", *tags],
        "Meta": {"version": site.text(8)},
    }
    return {"Service": {"Verb": "set", "Node": f"host{at // _PER_NODE}", "Service": service}}


def _check(site: Site, at: int, status: str = "") -> object:
    check = {"Node": f"host{at // _PER_NODE}", "CheckID": f"service:i{at}", "ServiceID": f"i{at}"}
    check["Status"] = status or ("critical" if at % 97 == 1 else "passing")
    check |= {"Name": "HTTP", "Output": f"200 OK {site.text(30)}"}
    return {"Check": {"Verb": "set", "Check": check}}


def _web(site: Site) -> range:
    return range(0, site.size, 2)


def _nodes(site: Site) -> range:
    return range((site.size - 1) // _PER_NODE + 1)


def _instances(site: Site, numbers: Iterable[int]) -> Iterator[object]:
    for at in numbers:
        yield from (_service(site, at), _check(site, at))


def _write_nodes(site: Site) -> None:
    site.transact(_node(site, number) for number in _nodes(site))


def _write_web(site: Site) -> None:
    site.transact(_instances(site, _web(site)))


def _write_services(site: Site) -> None:
    site.transact(_service(site, at) for at in range(site.size))


def _write_checks(site: Site) -> None:
    site.transact(_check(site, at) for at in range(site.size))


def _fill(site: Site) -> None:
    _write_nodes(site)
    site.transact(_instances(site, range(site.size)))


def _statuses(site: Site, count: int) -> None:
    """Let checks of `web` warn. `site.rows` has those that do, and they pass at the next change."""
    passing = site.rows[:count]
    warning = site.sample(_web(site)[1:], count - len(passing))  # one instance always passes
    site.rows = site.rows[count:] + warning
    changes = dict.fromkeys(passing, "passing") | dict.fromkeys(warning, "warning")
    site.transact(_check(site, at, status) for at, status in changes.items())


def _tags(site: Site, count: int) -> None:
    tag = f"t{next(site.turns)}"
    site.transact(_service(site, at, tag) for at in site.sample(_web(site), count))


def _node_meta(site: Site, count: int) -> None:
    site.transact(_node(site, number) for number in site.sample(_nodes(site), count))


def _list(name: str, path: str, change: Change, rewrite: Action | None = None) -> list[Job]:
    return reads(name, lambda it: it.get(quote(path, "/?=&")), change, rewrite)


def _resolve(kind: str, rewrite: Action | None = None) -> list[Job]:
    def run(site: Site) -> None:
        question = dns.message.make_query("web.service.consul.", kind)
        if not dns.query.udp(question, site.side.front.ip, 10, 8600).answer:
            raise RuntimeError("DNS has no answer")

    return reads(kind.lower(), run, _statuses, rewrite, "DNS")


def _command(name: str, change: Change, *words: str) -> Job:
    return after_write(name, "command", lambda it: it.command(*words), change)


def _own(name: str, interface: str, run: Action) -> Job:
    return after_write(name, interface, run, _statuses)._replace(has_peer=False)


def _metrics() -> Job:
    path = "/v1/agent/metrics"

    def rest(site: Site) -> None:
        poll("the metrics", lambda: site.get_bytes(path))  # a new Consul may fail on a NaN
        time.sleep(1.5)  # after a count of its state, the registry serves the old gauges a while

    return after_write("metrics", "HTTP", lambda it: it.get(path), _statuses)._replace(prepare=rest)


def _without_service_gauges(fleet: Fleet) -> Side:
    """Leave out the gauges for each service, which Consul lacks. The world `gauges` has them."""
    config: dict[str, object] = {"telemetry": {"prefix_filter": ["-consul.catalog.instances"]}}
    fleet.program = replace(fleet.program, config=config)
    return scenes.one_server(fleet)


_DISCOVER = """
from registry_agent_client import SyncRegistry
with SyncRegistry() as registry:
    assert registry.discover("web").pick()
"""

_FOLLOW = """
from pathlib import Path
from registry_agent_client import SyncRegistry
with SyncRegistry() as registry:
    for instances in registry.discover("web").changes():
        tags = {tag for instance in instances for tag in instance.tags}
        Path("tags").write_text(" ".join(tags) + " ")
"""


def _fill_and_follow(site: Site) -> None:
    _fill(site)
    site.start(site.python(_FOLLOW))
    poll("the client", lambda: site.follower_wrote("tags", "http "))


def _tell_follower(site: Site) -> None:
    site.transact([_service(site, site.rng.choice(_web(site)), tag := site.text(8))])
    poll("the client", lambda: site.follower_wrote("tags", f"{tag} "), pause_s=0.005)


_HEALTH = "/v1/health/service/web"
_CHECKS = "/v1/health/state/any"

# Watches come last: through a client agent they leave a subscription, which later writes feed.
_READS = [
    *_list("services", "/v1/catalog/services", _tags, _write_services),
    *_list("nodes", "/v1/catalog/nodes", _node_meta, _write_nodes),
    *_list("healthy", f"{_HEALTH}?passing", _statuses, _write_web),
    *_list("healthy_filtered", f'{_HEALTH}?filter="v1" in Service.Tags', _statuses),
    *_resolve("A", _write_web),
    *_resolve("SRV"),
]
_WATCHES = [
    watched("services", "/v1/catalog/services", _tags),
    watched("healthy", _HEALTH, _statuses),
]
_JOBS = [
    *_list("healthy_near", f"{_HEALTH}?passing&near=_agent", _statuses),
    *_list("instances", "/v1/catalog/service/web", _tags, _write_web),
    *_list("checks", _CHECKS, _statuses, _write_checks),
    *_list("critical", "/v1/health/state/critical", _statuses),
    *_list("checks_filtered", f'{_CHECKS}?filter=Status == "critical"', _statuses),
    *_list("services_filtered", '/v1/catalog/services?filter="v1" in ServiceTags', _tags),
    *_list("nodes_filtered", '/v1/catalog/nodes?filter=Meta.rack == "r0"', _node_meta),
    *_list("service_checks", "/v1/health/checks/web", _statuses),
    *_list("console_services", "/v1/internal/ui/services", _statuses),
    *_list("console_nodes", "/v1/internal/ui/nodes", _statuses),
    _metrics(),
    _command("list_nodes", _node_meta, "catalog", "nodes", "-detailed"),
    _command("watch", _statuses, "watch", "-type=service", "-service=web"),
    _command("watch_filtered", _tags, "watch", "-type=services", '-filter="v1" in ServiceTags'),
    _own("watch_instances", "command", lambda it: it.command("watch", "-type=instances")),
    _own("health", "command", lambda it: it.command("health", statuses=JUDGED)),
    _own("why", "command", lambda it: it.command("why", "web", statuses=JUDGED)),
    _own("discover", "Python", lambda it: it.run(it.python(_DISCOVER))),
]
_FOLLOWING = Job("instances", "Python", _tell_follower, has_peer=False, is_timed=True)

WORLDS = [
    World("catalog", "instances", 1000, _fill, _READS + _JOBS + _WATCHES, _without_service_gauges),
    World("secure_catalog", "instances", 1000, _fill, _READS + _WATCHES, scenes.cluster),
    World("gauges", "instances", 1000, _fill, [_metrics()._replace(has_peer=False)]),
    World("following", "instances", 1000, _fill_and_follow, [_FOLLOWING]),
]
