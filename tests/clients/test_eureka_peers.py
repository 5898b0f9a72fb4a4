"""Spring Cloud Netflix clients get the same lists from two agents as from two real Eureka peers.

Each side has two clients, with both of its servers in `defaultZone` in opposite orders. The
instances "db…" are registered by this test.
"""

import json
import re
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until
from support.platforms.client_packages import install, need

pytestmark = [pytest.mark.slow, pytest.mark.campaign, pytest.mark.timeout(3600)]

LEASE_S = 20
PATIENCE_S = 400
#: Eureka tells its peers apart by their host names.
HOSTS = ("127.0.0.2", "127.0.0.3")

CLIENT = {
    "spring.application.name": "shop",
    "management.endpoints.web.exposure.include": "serviceregistry",
    "eureka.client.registry-fetch-interval-seconds": 2,
    "eureka.instance.lease-renewal-interval-in-seconds": 3,
    "eureka.instance.lease-expiration-duration-in-seconds": LEASE_S,
    "eureka.instance.metadata-map.spring.boot.version": "4",
}
PEER = {
    # A peer copies the registry at its start only if it is a client of the other one.
    "spring.application.name": "peer",
    "eureka.client.registry-fetch-interval-seconds": 2,
    "eureka.server.registry-sync-retry-wait-ms": 500,
    "eureka.server.wait-time-in-ms-when-sync-empty": 0,
    "eureka.server.use-read-only-response-cache": "false",
    "eureka.server.eviction-interval-timer-in-ms": 1000,
    "eureka.server.enable-self-preservation": "false",
}
DATABASE = {
    "app": "DB",
    "vipAddress": "db",
    "hostName": "db.example.com",
    "ipAddr": "192.0.2.1",
    "status": "UP",
    "overriddenStatus": "UNKNOWN",
    "asgName": "db-v001",
    "port": {"$": 5432, "@enabled": "true"},
    "securePort": {"$": 5433, "@enabled": "false"},
    "leaseInfo": {"durationInSecs": 3600},
    "metadata": {"a.b": "c", "a_b": "d", "team/owner": "e", "long": "x" * 600},
    "dataCenterInfo": {
        "@class": "com.netflix.appinfo.AmazonInfo",
        "name": "Amazon",
        "metadata": {"instance-id": "i-1", "availability-zone": "us-east-1a"},
    },
}


class Java:
    """A Spring program that starts and stops like an `AgentProcess`."""

    def __init__(self, jar: Path, root: Path, address: str, settings: dict[str, Any]) -> None:
        host, port = address.split(":")
        own = {"server.address": host, "server.port": port, "eureka.instance.hostname": host}
        self.http_address = address
        self._log = root / f"java-{address}.log"
        self._command = [need("java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m"]
        self._command += ["-jar", str(jar), *(f"--{k}={v}" for k, v in (settings | own).items())]

    def start(self, *, wait: bool = True) -> None:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)
        if wait:
            wait_until(self.is_ready, f"a start: {self._log}", seconds=PATIENCE_S)

    def is_ready(self) -> bool:
        assert self._process.poll() is None, self._log.read_text()[-3000:]
        time.sleep(0.5)
        with suppress(httpx.TransportError):
            return httpx.get(f"http://{self.http_address}/actuator", verify=False).is_success
        return False

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


def zone(addresses: Sequence[str]) -> dict[str, Any]:
    urls = ",".join(f"http://{each}/eureka/" for each in addresses)
    return {"eureka.client.serviceUrl.defaultZone": urls}


def run(stack: ExitStack, programs: Sequence[Java | AgentProcess]) -> None:
    for each in programs:
        each.start(wait=False)
        stack.callback(each.kill)
    for each in programs:
        wait_until(each.is_ready, f"the start of {each.http_address}", seconds=PATIENCE_S)


class Side:
    """Two agents or peers with their clients. `seen` has the clients' lists after each step."""

    def __init__(
        self, stack: ExitStack, jar: Path, root: Path, fronts: Sequence[Java | AgentProcess]
    ) -> None:
        self.fronts = fronts
        self.http = stack.enter_context(httpx.Client(timeout=60))
        self.seen: dict[str, Any] = {}
        self.clients = []
        self._ports = free_ports(2)
        for name, port, order in zip("ab", self._ports, (fronts, fronts[::-1]), strict=True):
            own = zone([each.http_address for each in order])
            own["eureka.instance.instance-id"] = name
            self.clients.append(Java(jar, root, f"127.0.0.1:{port}", CLIENT | own))
        run(stack, fronts)
        run(stack, self.clients)

    def send(self, front: int, method: str, path: str, body: object = None) -> None:
        url = f"http://{self.fronts[front].http_address}/eureka/apps/{path}"
        self.http.request(method, url, json=body).raise_for_status()

    def replace_database(self, front: int, number: int) -> None:
        """The hash code stays, so a client that misses the delta would never notice."""
        self.send(front, "POST", "DB", {"instance": DATABASE | {"instanceId": f"db{number}"}})
        if number:
            self.send(front, "DELETE", f"DB/db{number - 1}")

    def lists(self) -> list[dict[str, Any]]:
        time.sleep(0.5)
        texts = [self.http.get(f"http://{it.http_address}/instances").text for it in self.clients]
        found = [json.loads(re.sub("|".join(map(str, self._ports)), "0", it)) for it in texts]
        return [{key: it for key, it in each.items() if it[0] != "peer"} for each in found]

    def expect(self, step: str, ids: str, *, always: str = "", for_s: float = 0) -> None:
        """Wait at least `for_s`, until all clients list `ids`. No list may lack `always`."""

        def is_reached() -> bool:
            self.seen[step] = lists = self.lists()
            assert all(each.keys() >= {*always.split()} for each in lists), (step, lists)
            is_right = all(sorted(each) == ids.split() for each in lists)
            return is_right and time.monotonic() >= began_s + for_s

        began_s = time.monotonic()
        wait_until(is_reached, lambda: f"{step}: {self.seen[step]}", seconds=PATIENCE_S)
        print(f"{type(self.fronts[0]).__name__:12} {time.monotonic() - began_s:5.1f} s  {step}")

    def go_through(self, servers: Sequence[Java | AgentProcess]) -> dict[str, Any]:
        self.replace_database(0, 0)
        self.expect("start", "a b db0")
        keeps = partial(self.expect, always="a b")
        for at, front in enumerate(self.fronts):
            front.kill()
            self.replace_database(1 - at, at + 1)
            keeps(f"failover from {at}", f"a b db{at + 1}", for_s=2 * LEASE_S + 5)
            front.start()
            keeps(f"restart of {at}", f"a b db{at + 1}", for_s=10)
        self.send(1, "PUT", "SHOP/a/status?value=OUT_OF_SERVICE")
        self.expect("drain", "b db2")
        actuator = f"http://{self.clients[0].http_address}/actuator/serviceregistry"
        self.seen["actuator"] = self.http.get(actuator).json()
        self.http.post(actuator, json={"status": "UP"}).raise_for_status()
        self.expect("end of the drain", "a b db2")
        self.send(0, "DELETE", "DB/db2")  # it has no client that would register it again
        keeps("cancellation", "a b")
        for each in servers:
            each.kill()
        keeps("outage", "a b", for_s=2 * LEASE_S + 5)
        for each in servers:
            each.start()
        # Eureka's peers return empty, so their clients may lose instances for a moment.
        (self.expect if servers is self.fronts else keeps)("return", "a b", for_s=2 * LEASE_S + 5)
        self.clients.pop().kill()
        self.expect("death of a client", "a")
        return self.seen


def test_clients_list_the_same_as_with_eureka(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("registry_eureka")
    monkeypatch.delenv("REGISTRY_IGNORE_PLUGINS", raising=False)
    build = f"{need('mvn')} --batch-mode --quiet package"
    built = install("eureka", "*", ["sh", "-c", f"{build} && {build} -P server"])
    client_jar, server_jar = (built / name / "eureka-1.jar" for name in ("Client", "Server"))
    with ExitStack() as stack:
        server = stack.enter_context(AgentProcess(tmp_path / "server"))
        config: dict[str, object] = {
            "retry_join": [f"127.0.0.1:{server.ports['serf_lan']}"],
            # Short, so that the clients depend on real deltas.
            "plugins": {"settings": {"eureka": {"services": ["*"], "delta_retention_s": 10}}},
        }
        agents = [AgentProcess(tmp_path / it, arguments=(), config=config, name=it) for it in "xy"]
        ours = Side(stack, client_jar, tmp_path, agents).go_through([server])
    with ExitStack() as stack:
        addresses = [f"{host}:{free_ports(1, host)[0]}" for host in HOSTS]
        pairs = (addresses, addresses[::-1])
        peers = [Java(server_jar, tmp_path, own, PEER | zone([other])) for own, other in pairs]
        assert ours == Side(stack, client_jar, tmp_path, peers).go_through(peers)
