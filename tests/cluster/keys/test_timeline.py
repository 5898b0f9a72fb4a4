"""The author of a change is its caller, whichever agent receives it and whichever server leads."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until

CONFIG = {"acl": {"enabled": True, "tokens": {"initial_management": "root"}}}
ROOT = {"token": "root"}


def entries(agent: AgentProcess, kind: str) -> list[dict[str, Any]]:
    """The entries in the agent's own state, or none while it cannot answer."""
    asked = {"kind": kind, "stale": True} | ROOT
    answer = agent.client.get("/v1/timeline", asked, accept=(200, 403, 500))
    return answer.json()["Entries"] if answer.status == 200 else []


def entries_once(
    agent: AgentProcess, kind: str, fits: Callable[[list[dict[str, Any]]], bool]
) -> list[dict[str, Any]]:
    """The first answer that fits.

    The next one may be older: the leader answers for a follower until that has finished a restore.
    """
    found: list[dict[str, Any]] = []

    def has_found() -> bool:
        found[:] = entries(agent, kind)
        return fits(found)

    wait_until(has_found, lambda: f"other entries than {found}", seconds=60)
    return found


@pytest.mark.essential
@pytest.mark.slow
def test_authors_survive_forwarding_an_election_and_a_restore(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, clients=1, config=CONFIG) as cluster:
        (client,) = cluster.clients
        wait_until(lambda: bool(entries(cluster.leader(), "leader")), "recording", seconds=60)
        body = {"Description": "ann", "Policies": [{"Name": "global-management"}]}
        ann = client.client.put("/v1/acl/token", ROOT, json_body=body).json()
        as_ann = {"token": ann["SecretID"]}
        expected = []

        def author(agent: AgentProcess) -> dict[str, str]:
            token = {"Description": "ann", "AccessorID": ann["AccessorID"]}
            return token | {"Address": "127.0.0.1", "Node": agent.name}

        def write_through(*agents: AgentProcess) -> None:
            for agent in agents:
                forged = {"X-Forwarded-For": "192.0.2.1"}
                agent.client.put(f"/v1/kv/k{len(expected)}", as_ann, headers=forged)
                expected.append(author(agent))

        def agreed_entries() -> list[dict[str, Any]]:
            servers = [server for server in cluster.servers if server.is_running]
            # By name: a server that lags behind the restore has as many, with the undone one.
            keys = [f"k{number}" for number in range(len(expected))]
            first, *others = (
                entries_once(server, "key", lambda found: [each["Key"] for each in found] == keys)
                for server in servers
            )
            assert others == [first] * len(others)
            assert [entry["Author"] for entry in first] == expected
            return first

        write_through(client, cluster.followers()[0], lost := cluster.leader())
        before = agreed_entries()

        elections = len(entries(lost, "leader"))
        survivor = cluster.followers()[0]
        lost.kill()
        wait_until(lambda: len(entries(survivor, "leader")) > elections, "an election", seconds=60)
        write_through(cluster.followers()[0])
        saved = agreed_entries()
        assert saved[:3] == before

        snapshot = survivor.client.get("/v1/snapshot", as_ann).body
        survivor.client.put("/v1/kv/undone", as_ann)
        survivor.client.put("/v1/snapshot", as_ann, body=snapshot)
        assert entries_once(survivor, "restore", bool)[0]["Author"] == author(survivor)
        write_through(survivor)
        assert agreed_entries()[:4] == saved
