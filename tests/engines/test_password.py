"""One follower misses the rotation of the engine's password."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register_node
from support.log_engines.chosen_engine import skip_without
from support.log_engines.engines import running_engine

ROOT = {"token": "root"}
ACL = {"enabled": True, "default_policy": "allow", "tokens": {"master": "root"}}

pytestmark = pytest.mark.timeout(180)


def addresses(agent: AgentProcess) -> list[str]:
    query = dns.message.make_query("web.service.consul", "A")
    found = dns.query.udp(query, agent.address, timeout=30, port=agent.ports["dns"])
    return [record.to_text() for records in found.answer for record in records]


def accepts(agent: AgentProcess, token: str) -> bool:
    try:
        agent.client.get("/v1/catalog/nodes", {"stale": "", "token": token})
    except ApiError as error:
        if "ACL not found" not in str(error):
            raise
        return False
    return True


def state_of(agent: AgentProcess) -> Any:
    """Autopilot's view of this server."""
    servers = agent.client.get("/v1/operator/autopilot/state", ROOT).json()["Servers"]
    return next((each for each in servers.values() if each["Name"] == agent.name), {})


@pytest.mark.parametrize("name", ["postgres", "etcd"])
def test_a_follower_with_the_old_password_is_current_and_unhealthy(
    name: str, tmp_path: Path
) -> None:
    def configure(agent: AgentProcess, settings: object) -> None:
        agent.write_config("20-engine.json", {"plugins": {"settings": {name: settings}}})

    skip_without(name)
    with running_engine(name) as engine:
        arguments = [each for each in engine.founding_arguments if "-config-file" not in each]
        cluster = AgentCluster(tmp_path, servers=2, config={"acl": ACL}, arguments=arguments)
        old = asyncio.run(engine.set_password("old"))
        for server in cluster.servers:
            configure(server, old)
        with cluster:
            leader = cluster.leader()
            follower = next(each for each in cluster.servers if each is not leader)
            token = leader.client.put("/v1/acl/token", ROOT, json_body={}).json()
            # A follower that has this has the token too.
            register_node(leader.client, "shop", "10.0.0.1", "web", status=None)
            wait_until(lambda: addresses(follower) == ["10.0.0.1"], "the first address")
            assert accepts(follower, token["SecretID"])

            new = asyncio.run(engine.set_password("new"))
            configure(leader, new)
            leader.client.put("/v1/agent/reload", ROOT)

            def has_problem() -> bool:
                with suppress(ApiError):  # the leader may have resigned before its reload
                    return "password" in state_of(follower).get("LogEngine", {}).get("Problem", "")
                return False

            wait_until(has_problem, "the leader knows the follower's problem", seconds=60)
            wait_until(lambda: is_available(leader), "the leader uses the new password")
            leader.client.delete(f"/v1/acl/token/{token['AccessorID']}", ROOT)
            register_node(leader.client, "shop", "10.0.0.2", "web", status=None)
            wait_until(lambda: addresses(follower) == ["10.0.0.2"], "the second address")
            assert not accepts(follower, token["SecretID"])
            assert not state_of(follower)["Healthy"]
            assert "cannot use the log engine" in leader.run(
                "operator", "ok-to-stop", "-token=root", leader.name, status=2
            )

            configure(follower, new)
            follower.client.put("/v1/agent/reload", ROOT)
            wait_until(lambda: state_of(follower)["Healthy"], "a healthy follower")


def is_available(agent: AgentProcess) -> bool:
    return agent.client.get("/v1/operator/log", ROOT).json()["Available"]
