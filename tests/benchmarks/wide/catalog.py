"""The catalog and its health. Half of the instances belong to `web`; other services are small."""

import time
from collections.abc import Iterator
from urllib.parse import quote

import dns.message
import dns.query

from benchmarks import scenes
from benchmarks.wide.site import JUDGED, Job, Site, World

_PER_NODE = 10


def _check(site: Site, at: int, status: str) -> dict[str, object]:
    check = {"Node": f"host{at // _PER_NODE}", "CheckID": f"service:i{at}", "ServiceID": f"i{at}"}
    check |= {"Name": "HTTP", "Status": status, "Output": f"200 OK {site.text(30)}"}
    return {"Check": {"Verb": "set", "Check": check}}


def _instances(site: Site) -> Iterator[object]:
    for at in range(site.size):
        number = at // _PER_NODE
        node = {"Node": f"host{number}", "Address": f"10.1.{number // 250}.{number % 250 + 1}"}
        if not at % _PER_NODE:
            yield {"Node": {"Verb": "set", "Node": node | {"Meta": {"rack": f"r{number % 7}"}}}}
        service = {"ID": f"i{at}", "Service": f"s{at // 20}" if at % 2 else "web"}
        service |= {"Port": 10_000 + at % 100, "Tags": [f"v{site.rng.randrange(3)}", "http"]}
        service["Meta"] = {"version": site.text(8)}
        yield {"Service": {"Verb": "set", "Node": node["Node"], "Service": service}}
        yield _check(site, at, "critical" if at % 97 == 1 else "passing")


def _fill(site: Site) -> None:
    site.transact(_instances(site))


def _change(site: Site) -> None:
    """Change the status of one instance of `web`, and the tags of another."""
    turn = next(site.turns)
    service = {"ID": "i2", "Service": "web", "Port": 1, "Tags": [f"t{turn}"]}
    changed = {"Service": {"Verb": "set", "Node": "host0", "Service": service}}
    site.transact([_check(site, 0, "warning" if turn % 2 else "passing"), changed])


def _write_and_rest(site: Site) -> None:
    """After a count of its state, the registry serves the old gauges for a while."""
    site.put("/v1/kv/counted", site.text(8).encode())
    time.sleep(1.5)


def _read(name: str, path: str, *, has_peer: bool = True) -> Job:
    return Job(name, "HTTP", lambda it: it.get(quote(path, "/?=&")), _change, has_peer)


def _resolve(kind: str) -> Job:
    def run(site: Site) -> None:
        question = dns.message.make_query("web.service.consul.", kind)
        if not dns.query.udp(question, site.side.front.ip, 10, 8600).answer:
            raise RuntimeError("DNS has no answer")

    return Job(kind.lower(), "DNS", run, _change)


def _watch(site: Site) -> None:
    site.command("watch", "-type=service", "-service=web")


def _watch_filtered(site: Site) -> None:
    site.command("watch", "-type=services", '-filter="v1" in ServiceTags')


_DISCOVER = """
from registry_agent_client import SyncRegistry
with SyncRegistry() as registry:
    assert registry.discover("web").pick()
"""

_READS = [
    _read("healthy", "/v1/health/service/web?passing"),
    _read("healthy_filtered", '/v1/health/service/web?filter="v1" in Service.Tags'),
    _read("services", "/v1/catalog/services"),
    _read("nodes", "/v1/catalog/nodes"),
    _resolve("A"),
    _resolve("SRV"),
]
_JOBS = [
    _read("instances", "/v1/catalog/service/web"),
    _read("checks", "/v1/health/state/any"),
    _read("critical", "/v1/health/state/critical"),
    _read("checks_filtered", '/v1/health/state/any?filter=Status == "critical"'),
    _read("services_filtered", '/v1/catalog/services?filter="v1" in ServiceTags'),
    _read("nodes_filtered", '/v1/catalog/nodes?filter=Meta.rack == "r0"'),
    _read("service_checks", "/v1/health/checks/web"),
    _read("console_services", "/v1/internal/ui/services"),
    _read("console_nodes", "/v1/internal/ui/nodes"),
    Job("metrics", "HTTP", lambda it: it.get("/v1/agent/metrics"), _write_and_rest),
    Job("list_nodes", "command", lambda it: it.command("catalog", "nodes", "-detailed"), _change),
    Job("watch", "command", _watch, _change),
    Job("watch_filtered", "command", _watch_filtered, _change),
    Job("health", "command", lambda it: it.command("health", statuses=JUDGED), _change, False),
    Job("why", "command", lambda it: it.command("why", "web", statuses=JUDGED), _change, False),
    Job("discover", "Python", lambda it: it.python(_DISCOVER), _change, False),
]

WORLDS = [
    World("catalog", "instances", 1000, _fill, _READS + _JOBS),
    World("secure_catalog", "instances", 1000, _fill, _READS, scenes.cluster),
]
