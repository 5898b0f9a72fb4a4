"""The commands for an incident, through a client agent, while the servers fail."""

import json
from pathlib import Path
from typing import Any

import pytest

from registry.cli.main import main
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until

CONFIG = {
    "acl": {"enabled": True, "tokens": {"initial_management": "root"}},
    "gossip_lan": {"probe_interval": "200ms", "suspicion_mult": 3},
}


@pytest.mark.slow
def test_the_commands_work_without_a_leader_and_name_the_missing_servers(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with AgentCluster(tmp_path, clients=1, config=CONFIG) as cluster:
        (client,), (survivor, *lost) = cluster.clients, cluster.servers

        def run(*words: str) -> tuple[int, str, str]:
            status = main([*words, f"-http-addr={client.http_address}"])
            return status, *capfd.readouterr()

        def facts(*words: str) -> Any:
            return json.loads(run(*words, "-format=json")[1] or "{}")

        def has_web() -> bool:
            found = survivor.client.get("/v1/health/checks/web", {"stale": True}, accept=(200, 500))
            return b"critical" in found.body

        wait_until(lambda: bool(facts("timeline").get("Entries")), "recording", seconds=60)
        client.client.put(
            "/v1/agent/service/register", json_body={"Name": "web", "Check": {"TTL": "1h"}}
        )
        wait_until(has_web, "the service on the survivor", seconds=60)
        wait_until(lambda: len(facts("status").get("Servers", ())) == 3, "three peers", seconds=60)
        for server in lost:
            server.kill()
        assert "Servers: 1 of 3 alive" in run("status")[1]
        wait_until(lambda: not survivor.client.get("/v1/status/leader").json(), "no leader")
        advice = "Start server2, server3 again"
        wait_until(lambda: advice in run("status")[1], "the names of the lost servers", seconds=60)

        status, out, _ = run("status")
        assert (status, out.startswith("Leader: none.")) == (2, True)
        assert "0 of 1 healthy  since " in out
        assert "State: unknown" not in out
        for line in ("status", "health web", "why web", "timeline -service=web"):
            _, out, err = run(*line.split())
            assert ("web" in out, "stale data" in err) == (True, True), line
            assert facts(*line.split())["Stale"]

        main(["why", "web", f"-http-addr={survivor.http_address}"])
        first = capfd.readouterr().out.splitlines()[0]
        assert first.startswith("/v1/health/service/web?passing fails: 500 ")
