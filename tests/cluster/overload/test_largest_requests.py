"""Callers without a token send the largest requests to a cluster of three servers.

The requests come from the cluster's own OpenAPI document, so they cover new operations and those of
plugins. Meanwhile a bystander with a token writes and reads at each server.
"""

import itertools
import json
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from registry.client import Client, Settings
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from registry.values.sizes import limits
from support.inputs.largest_requests import Shape, costliest_filter, send, shapes_of, tiny_chunks

MASTER = "5f0c1f0e-9b1d-4c57-8a55-0d3f6c2b7e41"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER, "agent": MASTER}}

#: The most that a server's resident memory may grow at any moment. The callers send over 500 MB.
GROWTH_BYTES_MAX = 150 << 20

#: The most that one request may add to the logs: its URL, its error, and their escapes.
LOGGED_BYTES_MAX = 3 * limits.QUOTED.maximum


def client_of(agent: AgentProcess) -> Client:
    return Client(Settings(address=agent.http_address, token=MASTER))


def use_tokens(cluster: AgentCluster) -> None:
    for agent in cluster.agents:
        agent.client = client_of(agent)


pytestmark = [
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.timeout(900),
    pytest.mark.cluster(config={"acl": ACL}, before_start=use_tokens),
    pytest.mark.fresh_interpreter,
]


def memory_bytes(agent: AgentProcess, field: str) -> int:
    assert agent.process is not None
    status = Path(f"/proc/{agent.process.pid}/status").read_text()
    return int(status.partition(f"{field}:")[2].split()[0]) << 10


def terms(cluster: AgentCluster) -> list[str]:
    return [
        each.client.get("/v1/agent/self").json()["Stats"]["raft"]["term"]
        for each in cluster.servers
    ]


@contextmanager
def unharmed(cluster: AgentCluster) -> Iterator[None]:
    """During the block, the leader stays, a bystander succeeds, and memory stays bounded."""
    leader = cluster.leader()
    before = terms(cluster)
    resident = [memory_bytes(each, "VmRSS") for each in cluster.servers]
    ended = threading.Event()
    rounds = []

    def stand_by() -> None:
        for number, client in enumerate(itertools.cycle(map(client_of, cluster.servers))):
            assert client.kv_put("bystander", b"%d" % number)
            assert client.kv_get("bystander") == b"%d" % number
            rounds.append(number)
            if ended.wait(0.02):
                return

    with ThreadPoolExecutor(1) as thread:
        bystander = thread.submit(stand_by)
        try:
            wait_until(lambda: bool(rounds) or bystander.done(), "the bystander's first write")
            yield
        finally:
            ended.set()
        bystander.result()
    assert (cluster.leader(), terms(cluster)) == (leader, before)
    for server, first in zip(cluster.servers, resident, strict=True):
        assert memory_bytes(server, "VmHWM") - first < GROWTH_BYTES_MAX, server.name
        log = server.log_path.read_text()
        assert "Traceback" not in log
        assert "\x1b" not in log
        assert max(map(len, log.split("\n"))) < limits.MESSAGE.maximum + 100


def faults(agent: AgentProcess, method: str, shapes: Iterable[Shape]) -> list[str]:
    """Send the requests, and describe each response that is wrong."""
    found = []
    for shape in shapes:
        status, text = send((agent.address, agent.ports["http"]), method, shape)
        is_expected = status in shape.statuses if shape.statuses else status not in (414, 431)
        if not is_expected or b"internal error" in text or len(text) > 4 * limits.MESSAGE.maximum:
            found.append(f"{method} {shape.url[:50]}, {shape.name}: {status} {text[:200]!r}")
    return found


def test_the_largest_requests_to_each_operation(cluster: AgentCluster) -> None:
    leader = cluster.leader()
    (follower, _) = cluster.followers()
    document = leader.client.get("/v1/openapi.json").json()
    paths = document["paths"]
    assert any(path.startswith("/spring-config/") for path in paths)  # a plugin
    operations = [(path, method) for path in paths for method in paths[path]]
    counts: list[int] = []

    def attack(operation: tuple[str, str]) -> list[str]:
        path, method = operation
        shapes = list(shapes_of(document, path, paths[path][method]))
        # A follower forwards the requests that pass its own limits.
        forwarded = [shape for shape in shapes if not shape.statuses][2::2]
        counts.append(len(shapes) + len(forwarded))
        return faults(leader, method.upper(), shapes) + faults(follower, method.upper(), forwarded)

    with unharmed(cluster), ThreadPoolExecutor(4) as callers:
        found = [fault for each in callers.map(attack, operations) for fault in each]
        assert not found, "\n".join(found)
    logged = sum(each.log_path.stat().st_size for each in cluster.servers)
    assert logged < sum(counts) * LOGGED_BYTES_MAX


def _registration(number: int) -> Shape:
    check = {"TTL": "1s", **dict.fromkeys(("Name", "Notes", "Method", "Body", "Shell"), "a")}
    body = {"Name": "web", "Checks": [check] * limits.LIST.maximum}
    url = "/v1/agent/service/register"
    return Shape("checks", url, body=json.dumps(body).encode(), statuses=(403,))


def _four_megabytes(number: int) -> Shape:
    body = b'{"Name":"web","Checks":[%b{"TTL":"1s"}]}' % (b'{"TTL":"1s"},' * 320_000)
    return Shape("4 MB of checks", "/v1/agent/service/register", body=body, statuses=(413,))


def _catalog(number: int) -> Shape:
    check = dict.fromkeys(("Name", "CheckID", "Notes", "Output", "Status", "Type"), "a")
    body = {"Node": "a", "Address": "a", "Checks": [check] * limits.LIST.maximum}
    return Shape("catalog", "/v1/catalog/register", body=json.dumps(body).encode(), statuses=(403,))


def _filter(number: int) -> Shape:
    return Shape("filter", f"/v1/catalog/nodes?filter={costliest_filter(number)}", statuses=(200,))


def _patterns(number: int) -> Shape:
    terms = (f"Node%20matches%20`\\pL{{30}}{number}x{at}`" for at in range(200))
    return Shape("patterns", "/v1/catalog/nodes?filter=" + "%20or%20".join(terms), statuses=(400,))


def _chunks(number: int) -> Shape:
    headers = "Transfer-Encoding: chunked\r\n"
    return Shape("chunks", "/v1/kv/a", headers, tiny_chunks(40_000), (403,))


def _rules(number: int) -> Shape:
    body = json.dumps({"Rules": "a=1\n" * 4000 + f"b={number}"}).encode()
    return Shape("rules", "/v1/acl/explain", body=body, statuses=(200,))


def test_many_of_the_costliest_requests_at_once(cluster: AgentCluster) -> None:
    leader = cluster.leader()
    kinds = dict.fromkeys((_four_megabytes, _registration, _catalog, _chunks), "PUT")
    kinds |= {_filter: "GET", _patterns: "GET", _rules: "POST"}
    with unharmed(cluster), ThreadPoolExecutor(40) as callers:
        for kind, method in kinds.items():
            sent = [callers.submit(faults, leader, method, [kind(at)]) for at in range(40)]
            assert [fault for each in sent for fault in each.result()] == []
