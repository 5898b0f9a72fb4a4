"""No turn of a server's event loop may take longer than 50 ms, whatever the request or data size.

The cluster has a large tree of keys and many service instances, and the tests run every slow
operation on them. Meanwhile each server gets a trivial request every 2 ms; the slowest response
takes about as long as the longest turn of its loop. The leader must not change.

By default there are three servers with 60,000 keys. `make campaign NAME=loop` uses 600,000 keys and
50,000 instances, and also tests a single server.
"""

import os
import shutil
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

import pytest

from registry.membership.swim.wire import (
    NODES_MAX,
    NodeState,
    PushPull,
    SwimNode,
    Versions,
    encode_push_pull,
)
from registry.state.base import Command
from registry.state.catalog.commands import Register
from registry.state.kv import KvSet
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from registry.values.catalog import Check, Service
from support.fixtures.options import Options
from support.gossip.compression import compress
from support.runs.campaign import IS_LONG, assert_in_time, size
from support.timing.turns import LoopProbe, fill_store

pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600)]

KEYS = size(60_000, 600_000)
INSTANCES = KEYS // 12

#: Longest allowed turn, in seconds.
TURN_MAX_S = 0.05

TREES = 3


def content() -> Iterator[Command]:
    for number in range(KEYS):
        yield KvSet(key=b"big/%d/%08d" % (number % TREES, number), value=bytes(32))
    for number in range(INSTANCES):
        yield Register(
            node=f"n{number // 10}",
            address="10.0.0.1",
            service=Service(id=f"web{number}", name=f"web{number % 50}", port=80, tags=("a",)),
            checks=(Check(check_id=f"up{number}", name="up", status="passing"),),
        )


def fill_stores(cluster: AgentCluster) -> None:
    first, *others = [server.data_dir for server in cluster.servers]
    fill_store(first, content())
    for other in others:
        shutil.copytree(first, other)


@pytest.fixture(scope="module", params=[3, 1] if IS_LONG else [3], ids="{} servers".format)
def cluster_options(request: pytest.FixtureRequest) -> Options:
    return {"servers": request.param, "before_start": fill_stores}


def term_of(cluster: AgentCluster) -> str:
    return str(cluster.leader().client.get("/v1/agent/self").json()["Stats"]["raft"]["term"])


def assert_in_budget(cluster: AgentCluster, what: str, work: Callable[[], object]) -> None:
    """Check that the leader stays during `work`, and that no server has a long turn."""
    term = term_of(cluster)
    with ExitStack() as stack:
        probes = [stack.enter_context(LoopProbe(server)) for server in cluster.servers]
        work()
    turns_s = [probe.seen.longest_s for probe in probes]
    print(f"{what}: longest turns {[round(each * 1000) for each in turns_s]} ms")
    assert term_of(cluster) == term
    assert_in_time(max(turns_s), TURN_MAX_S, what)


def fetch(agent: AgentProcess, path: str, method: str = "GET", **headers: str) -> int:
    """Check for status 200, discard the body as it arrives, and return its size."""
    with socket.create_connection((agent.address, agent.ports["http"]), timeout=120) as connection:
        lines = [f"{method} {path} HTTP/1.1", "Host: test", "Connection: close"]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        connection.sendall("\r\n".join([*lines, "", ""]).encode())
        head = connection.recv(12)
        assert head == b"HTTP/1.1 200", head
        size = 0
        while piece := connection.recv(1 << 20):
            size += len(piece)
    return size


def together(*calls: Callable[[], object]) -> None:
    """Run all calls at the same time, each in a thread."""
    problems: list[BaseException] = []

    def run(call: Callable[[], object]) -> None:
        try:
            call()
        except BaseException as error:
            problems.append(error)

    threads = [threading.Thread(target=run, args=(call,)) for call in calls]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not problems, problems


@pytest.mark.parametrize(
    "path",
    [
        pytest.param("/v1/kv/big/?recurse", id="entries"),
        pytest.param("/v1/kv/big/?keys", id="keys"),
        pytest.param("/v1/internal/ui/services", id="summaries"),
        pytest.param("/v1/internal/ui/nodes", id="nodes"),
        pytest.param("/v1/health/state/any?filter=Status==passing", id="filter"),
    ],
)
def test_long_listings_keep_turns_short(cluster: AgentCluster, path: str) -> None:
    servers = [cluster.leader(), *cluster.followers()[:1]] * (2 if IS_LONG else 1)
    calls = [partial(fetch, server, path) for server in servers]
    assert_in_budget(cluster, path, lambda: together(*calls))


@pytest.mark.parametrize("topic", ["prefix:big/", "services", "nodes"])
def test_long_stream_snapshots_keep_turns_short(cluster: AgentCluster, topic: str) -> None:
    def read_all(server: AgentProcess) -> None:
        events = server.client.events([topic])
        assert next(event for event in events if event.kind != "change").kind == "reset"
        assert next(event for event in events if event.kind != "change").kind == "ready"
        events.close()

    calls = [partial(read_all, server) for server in cluster.servers[:2] * 2]
    assert_in_budget(cluster, topic, lambda: together(*calls))


def test_a_compressed_listing_keeps_turns_short(cluster: AgentCluster) -> None:
    leader = cluster.leader()
    list_all = partial(fetch, leader, "/v1/kv/big/?recurse", accept_encoding="gzip")
    assert_in_budget(cluster, "gzip", list_all)


def test_saving_a_snapshot_keeps_turns_short(cluster: AgentCluster) -> None:
    assert_in_budget(cluster, "save", partial(fetch, cluster.leader(), "/v1/snapshot"))


def test_restoring_a_snapshot_keeps_turns_short(cluster: AgentCluster) -> None:
    leader = cluster.leader()
    saved = b"".join(leader.client.stream("/v1/snapshot"))

    def indexes() -> set[str]:
        path = "/v1/kv/big/0/00000000"
        stale = {"stale": True}
        answers = (server.client.get(path, stale) for server in cluster.servers)
        return {answer.headers["x-consul-index"] for answer in answers}

    def restore() -> None:
        leader.client.put("/v1/snapshot", body=saved)
        # The other servers prepare the new state separately, and switch when it is complete.
        wait_until(lambda: len(indexes()) == 1, "a state that all servers have")

    assert_in_budget(cluster, "restore", restore)


def push_pull() -> bytes:
    """Return a message with the maximum number of nodes, which are all the same stranger."""
    node = SwimNode("x" * 50, ("10.9.9.9", 8301), bytes(350), 1, NodeState.ALIVE, Versions())
    return encode_push_pull(PushPull(False, [node] * NODES_MAX))


def compressed() -> bytes:
    """Return a message that is slow to decompress; the long form uses nearly the maximum size."""
    return compress(os.urandom(2_700_000 if IS_LONG else 700_000))


@pytest.mark.parametrize("make", [push_pull, compressed])
def test_large_gossip_messages_keep_turns_short(
    cluster: AgentCluster, make: Callable[[], bytes]
) -> None:
    stream = make()
    leader = cluster.leader()

    def send() -> None:
        address = (leader.address, leader.ports["serf_lan"])
        with socket.create_connection(address, timeout=60) as connection:
            connection.sendall(stream)
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(1 << 16):
                """Read until the end of the answer."""

    assert_in_budget(cluster, f"gossip: {make.__name__}", lambda: together(send, send))


def test_zz_deleting_a_tree_keeps_turns_short(cluster: AgentCluster) -> None:
    """Must run last, since the other tests need the keys."""
    leader = cluster.leader()
    tree = "big/0/"

    def delete() -> None:
        fetch(leader, f"/v1/kv/{tree}?recurse", "DELETE")
        left = leader.client.get("/v1/kv/?keys").json()
        assert not any(key.startswith(tree) for key in left)

    assert_in_budget(cluster, "delete", delete)
