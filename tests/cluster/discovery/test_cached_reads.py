"""The cached answers of a client agent, over HTTP and DNS, compared with those of the leader.

Random changes, failovers, restores and changes of tokens alternate with comparisons. Each answer on
the way must show only what its token may read, or could read at the previous comparison.
"""

import random
import re
import socket
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import dns.message
import dns.query
import pytest

from registry.client import Response
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.runs.campaign import size
from support.runs.seeds import seed_from

ROUNDS = size(8, 400)

ROOT = "secret-of-the-master"
SERVICES = ("app-0", "app-1", "app-2")
NODES = ("host-0", "host-1", "host-2", "host-3")
#: Each has a policy of the same name. The first one is also the token of DNS.
TOKENS = tuple(str(uuid.UUID(int=number << 120)) for number in (1, 2))

CONFIG = {
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "token_ttl": "1s",
        "tokens": {"master": ROOT, "default": ROOT, "dns": TOKENS[0]},
    },
    "dns_config": {"use_cache": True},
    "performance": {"raft_multiplier": 5},
}

pytestmark = [pytest.mark.slow, pytest.mark.cluster(clients=1, config=CONFIG)]

#: The reads, each with the parameters that make the client agent answer it from its cache.
READS = [
    *((f"/v1/health/service/{name}", {}, {"cached": True}) for name in SERVICES),
    ("/v1/health/service/app-0", {"passing": True, "tag": "a"}, {"cached": True}),
    ("/v1/health/service/app-1", {}, {"stale": True, "index": 1, "wait": "10ms"}),
    ("/v1/catalog/service/app-2", {}, {"cached": True}),
    ("/v1/catalog/services", {}, {"cached": True}),
    ("/v1/kv/app-0/host-0", {}, {"stale": True, "index": 1, "wait": "10ms"}),
    ("/v1/kv/", {"recurse": True}, {"stale": True, "index": 1, "wait": "10ms"}),
]


def address_of(node: str) -> str:
    return f"10.0.0.{NODES.index(node)}"


def meaning(response: Response) -> tuple[int, bytes, str]:
    return response.status, response.body, response.incomplete


class Scene:
    """A cluster with the changes that can happen to it."""

    def __init__(self, cluster: AgentCluster, rng: random.Random) -> None:
        self.cluster = cluster
        self.rng = rng
        (self.agent,) = cluster.clients
        #: Token -> the services and nodes that it may read. A revoked token is missing.
        self.grants: dict[str, set[str]] = {}
        #: The same for all grants since the last comparison.
        self.tolerated: dict[str, set[str]] = {token: set() for token in TOKENS}
        self._policies = {
            token: self.put("/v1/acl/policy", {"Name": token})["ID"] for token in TOKENS
        }
        self.fill()
        self.save()

    def put(self, path: str, body: Any) -> Any:
        return self.cluster.leader().client.put(path, json_body=body).json()

    def register(self, service: str, node: str, status: str) -> None:
        tags = self.rng.sample("ab", self.rng.randrange(3))
        body = {
            "Node": node,
            "Address": address_of(node),
            "Service": {"Service": service, "Tags": tags, "Port": self.rng.randrange(1, 9999)},
            "Check": {"CheckID": service, "ServiceID": service, "Status": status},
        }
        self.put("/v1/catalog/register", body)

    def grant(self, token: str, services: list[str], nodes: list[str]) -> None:
        rules = [f'service "{name}" {{ policy = "read" }}' for name in services]
        rules += [f'node "{name}" {{ policy = "read" }}' for name in nodes]
        rules += [
            f'key "{name}/{node}" {{ policy = "read" }}' for name in services for node in nodes
        ]
        policy = {"Name": token, "Rules": "\n".join(rules)}
        self.put(f"/v1/acl/policy/{self._policies[token]}", policy)
        if token not in self.grants:
            body = {
                "AccessorID": _accessor(token),
                "SecretID": token,
                "Policies": [{"Name": token}],
            }
            self.put("/v1/acl/token", body)
        self.grants[token] = {*services, *nodes}
        self.tolerated[token] |= self.grants[token]

    def fill(self) -> None:
        for token in TOKENS:
            self.grant(token, [*SERVICES], [*NODES])
        for service in SERVICES:
            for node in NODES[:3]:
                self.register(service, node, "passing")

    # Changes

    def change_data(self) -> None:
        rng = self.rng
        service = rng.choice(SERVICES)
        node = rng.choice(NODES)
        status = rng.choice(("passing", "warning", "critical"))
        client = self.cluster.leader().client
        key = f"{service}/{node}"
        check = {"CheckID": "node", "Status": status}
        node_check = {"Node": node, "Address": address_of(node), "Check": check}
        changes: list[Callable[[], object]] = [
            *[partial(self.register, service, node, status)] * 4,
            partial(self.put, "/v1/catalog/register", node_check),
            partial(self.put, "/v1/catalog/deregister", {"Node": node, "ServiceID": service}),
            partial(self.put, "/v1/catalog/deregister", {"Node": node}),
            *[partial(client.kv_put, key, rng.randbytes(3))] * 3,
            partial(client.kv_delete, rng.choice((key, service)), recurse=True),
        ]
        rng.choice(changes)()

    def change_policy(self) -> None:
        rng = self.rng
        self.grant(rng.choice(TOKENS), rng.sample(SERVICES, 2), rng.sample(NODES, 3))

    def revoke(self) -> None:
        for token in self.rng.sample(sorted(self.grants), min(1, len(self.grants))):
            self.cluster.leader().client.delete(f"/v1/acl/token/{_accessor(token)}")
            del self.grants[token]

    def save(self) -> None:
        self._saved = self.cluster.leader().client.get("/v1/snapshot").body, dict(self.grants)

    def restore(self) -> None:
        snapshot, grants = self._saved
        self.cluster.leader().client.put("/v1/snapshot", body=snapshot)
        self.grants = dict(grants)
        for token, names in grants.items():
            self.tolerated[token] |= names

    def kill_leader(self) -> None:
        self.start_servers()
        self.cluster.leader().kill()

    def kill_follower(self) -> None:
        self.start_servers()
        self.rng.choice(self.cluster.followers()).kill()

    def start_servers(self) -> None:
        """Wait until all have caught up: a stale read there could still know a revoked token."""
        servers = self.cluster.start(wait=False).servers
        wait_until(lambda: all(each.is_ready() for each in servers), "the servers", seconds=90)
        for server in servers:  # gossip alone needs half a minute after an outage
            self.agent.client.put(f"/v1/agent/join/{server.address}:{server.ports['serf_lan']}")
        mark = self.rng.randbytes(8)
        self.cluster.leader().client.kv_put("mark", mark)

        def has_mark(server: AgentProcess) -> bool:
            found = server.client.get("/v1/kv/mark?raw&stale", accept=range(600))
            return found.body == mark

        wait_until(lambda: all(map(has_mark, servers)), "all servers have the last write")

    # Answers

    def get(self, token: str, path: str, parameters: dict[str, Any], **headers: str) -> Response:
        """Return an answer of the client agent, after checking it for hidden names."""
        response = self.agent.client.get(
            path, parameters, headers={"X-Consul-Token": token, **headers}, accept=range(600)
        )
        if response.status == 200:
            assert set(re.findall(r"(?:app|host)-\d", response.text)) <= self.tolerated[token]
        return response

    def resolve(self, service: str) -> set[str]:
        """Return the nodes that the client agent's DNS gives, after the same check."""
        query = dns.message.make_query(f"{service}.service.consul", "A")
        answer = dns.query.tcp(query, self.agent.address, 30, self.agent.ports["dns"])
        addresses = {each.to_text() for records in answer.answer for each in records}
        nodes = {node for node in NODES if address_of(node) in addresses}
        assert not nodes or {service, *nodes} <= self.tolerated[TOKENS[0]]
        return nodes

    def differences(self) -> Iterator[object]:
        leader = self.cluster.leader().client

        def truth(token: str, path: str, parameters: dict[str, Any]) -> Response:
            headers = {"X-Consul-Token": token}
            return leader.get(path, parameters, headers=headers, accept=range(600))

        for token in TOKENS:
            for path, choice, mode in READS:
                found = self.get(token, path, choice | mode)
                expected = truth(token, path, choice)
                if meaning(found) != meaning(expected) or found.headers.get("age", "0") != "0":
                    yield token, path, mode, found.headers, meaning(found), meaning(expected)
        for service in SERVICES:
            listed = truth(TOKENS[0], f"/v1/health/service/{service}", {})
            healthy = {
                each["Node"]["Node"]
                for each in (listed.json() if listed.status == 200 else ())
                if all(check["Status"] != "critical" for check in each["Checks"])
            }
            if (resolved := self.resolve(service)) != healthy:
                yield service, resolved, healthy

    def converge(self) -> None:
        wait_until(lambda: not [*self.differences()], lambda: f"{[*self.differences()]}")
        self.tolerated = {token: set(self.grants.get(token, ())) for token in TOKENS}


def _accessor(token: str) -> str:
    return f"a{token[1:]}"


@pytest.fixture(scope="module")
def scene(cluster: AgentCluster) -> Scene:
    seed = seed_from("REGISTRY_CACHE_SEED")
    print(f"REGISTRY_CACHE_SEED={seed}")
    return Scene(cluster, random.Random(seed))


@pytest.mark.essential
def test_cached_answers_converge_and_show_nothing_hidden(scene: Scene) -> None:
    rng = scene.rng
    events = [scene.kill_leader, scene.kill_follower, scene.save, scene.restore, scene.revoke]
    events += [scene.change_policy] * 3
    scene.converge()
    for number in range(ROUNDS):
        if number % len(events) == 0:
            rng.shuffle(events)
        steps = [events[number % len(events)], *[scene.change_data] * 8]
        rng.shuffle(steps)
        for step in steps:
            print(number, step.__name__)
            step()
            path, choice, mode = rng.choice(READS)
            scene.get(rng.choice(TOKENS), path, choice | mode)
            scene.resolve(rng.choice(SERVICES))
        scene.converge()


def test_cached_answers_outlast_all_servers(scene: Scene) -> None:
    token = TOKENS[0]
    health = "/v1/health/service/app-0"
    execute = "/v1/query/app/execute"
    scene.start_servers()
    scene.fill()
    body = {"Name": "app", "Service": {"Service": "app-0"}}
    scene.cluster.leader().client.request("POST", "/v1/query", json_body=body)
    scene.converge()
    cached = partial(scene.get, token, parameters={"cached": True})
    before = cached(health)
    nodes = scene.resolve("app-1")
    assert cached(execute).status == 200

    for server in scene.cluster.servers:
        server.kill()
    # By then the token's time in the cache is over, too.
    wait_until(lambda: int(cached(health).headers["age"]) >= 2, "the answer grows old")
    during = cached(health, **{"Cache-Control": "max-age=1"})
    assert (during.body, during.index) == (before.body, before.index)
    assert (during.headers["x-cache"], during.headers["x-consul-knownleader"]) == ("HIT", "false")
    assert int(during.headers["x-consul-lastcontact"]) >= 1000
    assert scene.resolve("app-1") == nodes
    assert cached(execute).headers["x-cache"] == "HIT"

    scene.start_servers()
    scene.register("app-0", "host-3", "warning")
    scene.converge()


@pytest.mark.parametrize("query", ["raw", "raw&index=1"])
@pytest.mark.alone  # a blocking read has only a quarter of a second
def test_a_client_that_half_closes_gets_its_answer(cluster: AgentCluster, query: str) -> None:
    agent = cluster.clients[0]
    agent.client.kv_put("half-closed", b"yes")
    with socket.create_connection((agent.address, agent.ports["http"]), timeout=30) as sock:
        sock.sendall(f"GET /v1/kv/half-closed?{query} HTTP/1.0\r\n\r\n".encode())
        sock.shutdown(socket.SHUT_WR)
        with sock.makefile("rb") as answer:
            assert answer.read().endswith(b"\r\n\r\nyes")
