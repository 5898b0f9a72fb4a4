"""Unmodified nginx, HAProxy and Spring move their traffic as traffic.md says."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until
from support.platforms.client_packages import need
from support.platforms.linux import needs_loopback_addresses
from tools.docs.manual import DOCS

pytestmark = [
    pytest.mark.slow,
    needs_loopback_addresses,
]

#: By instance. Its first letter is its zone.
ADDRESSES = {"a1": "127.0.0.2", "a2": "127.0.0.3", "b1": "127.0.0.4"}

NGINX_PROXY = """
resolver 127.0.0.1:{dns} valid=1s ipv6=off;
server {{
    listen 127.0.0.1:{port};
    location / {{ set $web web.service.consul; proxy_pass http://$web:{web}; }}
}}
"""

#: What a reader has around the block of the manual.
HAPROXY = """
global
    maxconn 64
defaults
    mode http
    timeout connect 30s
    timeout client 30s
    timeout server 30s
    retries 0
frontend proxy
    bind 127.0.0.1:{port}
    default_backend web
"""


@contextmanager
def running(*words: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(words, stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def nginx(directory: Path, http: str) -> list[str | Path]:
    directory.mkdir()
    main = "daemon off; master_process off; pid nginx.pid; events {}"
    (directory / "nginx.conf").write_text(f"{main} http {{ access_log off; {http} }}")
    return [need("nginx"), "-e", "stderr", "-p", directory, "-c", "nginx.conf"]


def haproxy(directory: Path, port: int, dns: int, *, over_udp: bool = False) -> list[str | Path]:
    [block] = re.findall(r"(?s)```haproxy\n(.*?)```", (DOCS / "traffic.md").read_text())
    if over_udp:  # as HAProxy's own manual has it
        block = re.sub(r"(accepted_payload_size) \d+", r"\1 8192", block.replace("tcp@", ""))
    path = directory / "haproxy.cfg"
    path.write_text(HAPROXY.format(port=port) + block.replace(":8600", f":{dns}"))
    return [need("haproxy"), "-db", "-f", path]


@dataclass
class TwoZones:
    """An agent in zone a. The same programs are the instances of `web` and of `api`."""

    agent: AgentProcess
    port: int
    zone_a: subprocess.Popen[bytes]

    def put(self, path: str, **body: Any) -> None:
        self.agent.client.put(f"/v1/{path}", json_body=body)


@pytest.fixture(autouse=True)
def _system_programs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/usr/sbin", prepend=os.pathsep)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[TwoZones]:
    [port] = free_ports(1)
    a1, a2, b1 = (
        f"server {{ listen {at}:{port}; return 200 {name}; }}" for name, at in ADDRESSES.items()
    )
    services = [
        {
            "name": service,
            "id": f"{service}-{name}",
            "address": address,
            "port": port,
            "locality": {"zone": name[0]},
            "meta": {"registry-prefer-zone": "50%", "zone": name[0]},
            "check": {"tcp": f"{address}:{port}", "interval": "1s"},
        }
        for service in ("web", "api")
        for name, address in ADDRESSES.items()
    ]
    config = {"locality": {"zone": "a"}, "services": services}
    with (
        running(*nginx(tmp_path / "a", a1 + a2)) as zone_a,
        running(*nginx(tmp_path / "b", b1)),
        AgentProcess(tmp_path / "agent", arguments=("-dev",), config=config) as agent,
    ):
        yield TwoZones(agent, port, zone_a)


def wait_for_traffic(url: str, *instances: str) -> None:
    """Wait until exactly these instances answer a row of at least 20 requests."""
    seen: list[str] = []
    row = max(20, 2 * len(instances))

    def has_moved() -> bool:
        seen.clear()
        try:
            seen.extend(client.get(url).text for _ in range(row))
        except httpx.TransportError as error:
            seen.append(repr(error))
        return set(seen) == set(instances)

    with httpx.Client(trust_env=False, timeout=60) as client:
        wait_until(has_moved, lambda: f"{instances} at {url}: {set(seen)}", seconds=180)


def test_proxies_by_dns(site: TwoZones, tmp_path: Path) -> None:
    ports = free_ports(2)
    dns = site.agent.ports["dns"]
    by_address = NGINX_PROXY.format(dns=dns, port=ports[0], web=site.port)

    def both_use(*instances: str) -> None:
        for port in ports:
            wait_for_traffic(f"http://127.0.0.1:{port}", *instances)

    with (
        running(*nginx(tmp_path / "proxy", by_address)),
        running(*haproxy(tmp_path, ports[1], dns)),
    ):
        both_use("a1", "a2")
        site.put("weights", Service="web", ServiceID="web-a1", Weight=60_000)
        both_use("a1")
        site.put("drains", Service="web", ServiceID="web-a1")
        both_use("a2")
        site.zone_a.kill()
        both_use("b1")


@pytest.mark.parametrize(
    ("count", "over_udp"), [(5, False), (80, False), (80, True)], ids=["5", "80", "80 over UDP"]
)
def test_haproxy_uses_all_instances(tmp_path: Path, count: int, over_udp: bool) -> None:
    """Two instances share each address."""
    proxy, *ports = free_ports(3)
    places = {f"web-{it}": (f"127.0.0.{2 + it // 2}", ports[it % 2]) for it in range(count)}
    servers = "".join(
        f"server {{ listen {address}:{port}; return 200 {name}; }}"
        for name, (address, port) in places.items()
    )
    services = [
        {"name": "web", "id": name, "address": address, "port": port}
        for name, (address, port) in places.items()
    ]
    with (
        running(*nginx(tmp_path / "web", servers)),
        AgentProcess(tmp_path / "a", arguments=("-dev",), config={"services": services}) as agent,
        running(*haproxy(tmp_path, proxy, agent.ports["dns"], over_udp=over_udp)),
    ):
        wait_for_traffic(f"http://127.0.0.1:{proxy}", *places)


def test_spring_cloud_load_balancer(site: TwoZones, spring_application: Path) -> None:
    [port] = free_ports(1)
    settings = {
        "consul.host": "127.0.0.1",
        "consul.port": site.agent.ports["http"],
        "consul.config.enabled": "false",
        "consul.discovery.register": "false",
        "consul.discovery.query-passing": "true",
        "loadbalancer.cache.ttl": "1s",
        "loadbalancer.zone": "a",
        "loadbalancer.clients.web.configurations": "zone-preference",
        "loadbalancer.clients.api.configurations": "weighted",
    }
    options = [f"--spring.cloud.{name}={value}" for name, value in settings.items()]
    options += ["--spring.application.name=shop", "--greeting=hello"]
    options += ["--server.address=127.0.0.1", f"--server.port={port}"]
    java = need("java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"
    web, api = (f"http://127.0.0.1:{port}/call/{name}" for name in ("web", "api"))
    with running(*java, "-jar", spring_application, *options):
        wait_for_traffic(api, "a1", "a2", "b1")
        site.put("weights", Service="api", ServiceID="api-b1", Weight=1000)
        wait_for_traffic(api, "b1")
        wait_for_traffic(web, "a1", "a2")
        site.put("drains", Service="web", ServiceID="web-a1")
        wait_for_traffic(web, "a2")
        site.zone_a.kill()
        wait_for_traffic(web, "b1")
