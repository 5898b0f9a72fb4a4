"""An agent that leaves stays out of the catalog."""

from contextlib import suppress
from pathlib import Path

import pytest

from registry.client import AgentUnreachable
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until


@pytest.mark.slow
def test_a_change_during_the_leave_does_not_register_the_node_again(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=1) as cluster:
        server = cluster.servers[0].client
        leaving = cluster.clients[0].client

        def is_listed() -> bool:
            return bool(server.get("/v1/catalog/service/web").json())

        def register(port: int) -> None:
            leaving.put("/v1/agent/service/register", json_body={"Name": "web", "Port": port})

        register(80)
        wait_until(is_listed, "the service")
        with suppress(AgentUnreachable):
            leaving.put("/v1/agent/leave", timeout=0.2)
        wait_until(lambda: not is_listed(), "the removal of the node")
        with suppress(AgentUnreachable):  # on a slow machine the agent may have ended
            register(81)
        assert not is_listed()
