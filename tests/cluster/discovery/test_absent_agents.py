"""Discovery while real agents restart or lose their gossip."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.answers import always, over_http, read
from support.agents.commands import command
from support.network.frame_relay import Link
from support.network.netns import DEFAULT_PORTS, NamespaceNetwork, unavailable_reason

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

FAST_GOSSIP = {"gossip_lan": {"probe_interval": "200ms", "probe_timeout": "100ms"}}
SERVICE = {"service": {"name": "web", "check": {"ttl": "1h", "status": "passing"}}}
#: No busy machine needs this long for a restart.
LONG_GRACE = {"restart_grace": "10m"}
TOKENS = dict.fromkeys(("initial_management", "default"), "11111111-2222-3333-4444-555555555555")
ACL = {"acl": {"enabled": True, "default_policy": "deny", "tokens": TOKENS}}
LEFT = 3


def absent(agent: AgentProcess) -> dict[str, str] | None:
    found = read(agent, "internal/ui/absent-nodes")
    return None if found is None else {each["Node"]: each["Reason"] for each in found}


def degraded(agent: AgentProcess) -> str:
    """The output of `registry status` if it reports a problem, but no outage."""
    with suppress(AssertionError):
        return command(agent, "status", f"-http-addr={agent.client.settings.address}", status=3)
    return ""


def status_of(member: AgentProcess, agent: AgentProcess) -> Any:
    return {each["Name"]: each["Status"] for each in read(agent, "agent/members")}.get(member.name)


def test_an_agent_that_stays_away_is_removed(tmp_path: Path) -> None:
    cluster = AgentCluster(tmp_path, servers=1, clients=4, config=SERVICE | LONG_GRACE)
    server, late, forced, stopped, leaving = cluster.agents
    late.write_config("grace.json", {"restart_grace": "6s"})

    def nodes() -> list[str]:
        return [each["Node"] for each in read(server, "catalog/nodes")]

    with cluster, ThreadPoolExecutor(4) as threads:
        wait_until(lambda: over_http(server) == 5, "all instances")
        session = server.client.put("/v1/session/create", json_body={"Node": forced.name}).json()
        stops = threads.submit(late.stop_for_restart), threads.submit(stopped.stop)
        forced.run("leave", "-restart")
        leaving.run("leave")
        assert [each.result() for each in stops] == [0, 0]
        wait_until(lambda: nodes() == [forced.name, server.name], "removed nodes", seconds=90)
        wait_until(lambda: all(status_of(c, server) == LEFT for c in cluster.clients), "leaves")
        tagged = [m["Name"] for m in read(server, "agent/members") if "restart" in m["Tags"]]
        assert sorted(tagged) == [late.name, forced.name]
        assert "unless it returns" in server.run("status")
        assert read(server, f"session/info/{session['ID']}")
        server.run("force-leave", forced.name)
        wait_until(lambda: nodes() == [server.name], "a forced leave")
        assert not read(server, f"session/info/{session['ID']}")


def test_blocked_gossip_hides_no_service_and_keeps_no_dead_one(tmp_path: Path) -> None:
    if reason := unavailable_reason():
        pytest.skip(reason)
    config = SERVICE | FAST_GOSSIP | ACL | LONG_GRACE
    with (
        NamespaceNetwork(5, seed=1) as network,
        network.cluster(tmp_path, clients=2, config=config) as cluster,
    ):
        client, victim = cluster.clients

        def is_noticed() -> bool:
            return list((absent(client) or {}).values()) == ["no-gossip"] * 4

        with always(5, cluster.clients, over_http):
            network.impair(Link(blocked_port=DEFAULT_PORTS["serf_lan"]))
            wait_until(is_noticed, lambda: f"blocked gossip: {absent(client)}", seconds=90)
            wait_until(lambda: "open the gossip port" in degraded(client), "a warning")
        cluster.leader().kill()
        victim.kill()
        seen: list[int | None] = []

        def is_judged() -> bool:
            seen.append(over_http(client))
            return seen[-1] == 3 and list((absent(client) or {}).values()) == ["no-gossip"] * 2

        wait_until(is_judged, lambda: f"two failures: {seen[-1]} {absent(client)}", seconds=120)
        assert set(seen) <= {None, 3, 4, 5}
        client.stop_for_restart()
        client.start()
        wait_until(lambda: over_http(client) == 3, "a restart without gossip", seconds=60)


def test_a_copy_of_a_client_takes_nothing_and_says_what_to_delete(tmp_path: Path) -> None:
    cluster = AgentCluster(tmp_path, servers=1, clients=2, config=SERVICE)
    server, original, copy = cluster.agents
    with server, original, ExitStack() as cleanup:
        cleanup.callback(cluster.kill)
        wait_until(lambda: over_http(server) == 2, "the original's instance")
        session = original.client.put("/v1/session/create").json()["ID"]
        shutil.copytree(original.data_dir, copy.data_dir)
        copy.start(wait=False)
        remedy = f"delete {copy.data_dir / 'node-id'}"
        wait_until(lambda: remedy in copy.log_path.read_text(), copy.log_tail)
        wait_until(lambda: "belongs to the live node" in server.log_tail(), server.log_tail)
        copy.kill()
        (copy.data_dir / "node-id").unlink()
        copy.start(wait=False)
        wait_until(lambda: over_http(server) == 3, "the copy's own node", seconds=60)
        assert read(server, f"session/info/{session}")
