"""Clients follow the event stream through all kinds of agents, across failures of the cluster."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest

from registry.client.event_stream import StreamEvent
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.http_api.mirror import Mirror
from support.log_engines.chosen_engine import ClusterOnChosenEngine, needs_raft_quorum

pytestmark = [pytest.mark.slow, pytest.mark.cluster(kind=ClusterOnChosenEngine, clients=1)]

TOPICS = ("prefix:", "services", "nodes", "checks")


class _Over(Exception):
    """Ends a stream, which otherwise reconnects forever."""


class Follower:
    """A client of one agent's event stream, in a thread. It gives up once `is_over` is set."""

    def __init__(self, agent: AgentProcess, is_over: threading.Event) -> None:
        self.agent = agent
        self.mirror = Mirror()
        self.problems: list[str] = []
        self._is_over = is_over
        self.thread = threading.Thread(target=self._follow, daemon=True)
        self.thread.start()

    def _follow(self) -> None:
        with suppress(_Over):
            for event in self.agent.client.events(TOPICS, on_failure=self._end_if_over):
                self._take(event)

    def _end_if_over(self, error: Exception, pause_s: float) -> None:
        if self._is_over.is_set():
            raise _Over

    def _take(self, event: StreamEvent) -> None:
        self.mirror.take(event)
        if event.kind == "problem":
            self.problems.append(event.data["Text"])

    def is_up_to_date(self) -> bool:
        """Return whether its data equals that of the agent."""
        client = self.agent.client
        known = self.mirror.state
        keys = {entry["Key"]: entry for entry in client.kv_list("")}
        services = client.get("/v1/internal/ui/services").json()
        nodes = client.get("/v1/internal/ui/nodes").json()
        checks = client.get("/v1/health/state/any").json()
        return (
            known.get("prefix:") == keys
            and known.get("services") == {each["Name"].lower(): each for each in services}
            and known.get("nodes") == {each["Node"].lower(): each for each in nodes}
            and sum(map(len, known.get("checks", {}).values())) == len(checks)
        )

    def __str__(self) -> str:
        return f"the client of {self.agent.name} is up to date"


@pytest.fixture(scope="module")
def follow(cluster: AgentCluster) -> Iterator[Callable[[AgentProcess], Follower]]:
    """Starts followers. Their threads end with the cluster, or they would disturb later tests."""
    is_over = threading.Event()
    started: list[Follower] = []

    def start(agent: AgentProcess) -> Follower:
        started.append(Follower(agent, is_over))
        return started[-1]

    yield start
    is_over.set()
    cluster.kill()
    for each in started:
        each.thread.join()


@pytest.fixture
def followers(cluster: AgentCluster, follow: Callable[[AgentProcess], Follower]) -> list[Follower]:
    """One client per agent, each up to date."""
    found = [follow(agent) for agent in cluster.start().agents]
    for each in found:
        wait_until(each.is_up_to_date, str(each))
    return found


def change(agent: AgentProcess, name: str) -> None:
    """Change every topic, and undo the changes of the previous call."""
    client = agent.client
    client.kv_delete("", recurse=True)
    client.kv_put(f"{name}/a", b"1")
    client.put("/v1/catalog/deregister", json_body={"Node": "old"})
    client.put(
        "/v1/catalog/register",
        json_body={
            "Node": name,
            "Address": "10.0.0.1",
            "Service": {"Service": name},
            "Check": {"Name": "up", "Status": "passing"},
        },
    )


def test_clients_continue_after_a_change_of_leader(
    cluster: AgentCluster, followers: list[Follower]
) -> None:
    """Clients of the remaining servers continue without a reset."""
    change(cluster.clients[0], "old")
    leader = cluster.leader()
    leader.kill()
    remaining = [each for each in followers if each.agent is not leader]
    cluster.leader()
    change(cluster.clients[0], "new")
    for each in remaining:
        wait_until(each.is_up_to_date, str(each))
    assert [each.mirror.resets for each in remaining] == [len(TOPICS)] * 3


def test_a_restore_resets_every_topic(cluster: AgentCluster, followers: list[Follower]) -> None:
    """Any data may have changed, so all of it is sent again."""
    client = cluster.clients[0].client
    change(cluster.clients[0], "saved")
    backup = client.get("/v1/snapshot").body
    change(cluster.clients[0], "lost")
    client.put("/v1/snapshot", body=backup)
    assert [entry["Key"] for entry in client.kv_list("")] == ["saved/a"]
    # A slow client still has the saved data, so it looks up to date before the reset arrives.
    wait_until(lambda: all(each.mirror.resets >= 2 * len(TOPICS) for each in followers), "resets")
    for each in followers:
        wait_until(each.is_up_to_date, str(each))
        assert each.mirror.resets == 2 * len(TOPICS)


@needs_raft_quorum
def test_clients_are_informed_of_a_lost_quorum(
    cluster: AgentCluster, followers: list[Follower]
) -> None:
    leader = cluster.leader()
    for server in cluster.followers():
        server.kill()
    began_s = time.monotonic()
    remaining = [each for each in followers if each.agent in (leader, cluster.clients[0])]
    wait_until(lambda: all(each.problems for each in remaining), "clients know of the problem")
    print(f"clients knew after {time.monotonic() - began_s:.1f} s")
    assert all("No cluster leader" in each.problems[0] for each in remaining)
    cluster.start()
    change(cluster.clients[0], "again")
    # A restarted server does not know the changes before its start, so as leader it may reset.
    rounds = (1,) if cluster.leader() is leader else (1, 2)
    for each in remaining:
        wait_until(each.is_up_to_date, str(each))
        assert each.mirror.resets / len(TOPICS) in rounds
