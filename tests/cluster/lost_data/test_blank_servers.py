"""Servers that return without their disks, as the pods of a StatefulSet do."""

import json
import shutil
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster, rpc_address
from registry.testing.process import wait_until
from support.agents.answers import read

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


def test_two_blank_servers_join_the_recovered_third(tmp_path: Path) -> None:
    config: dict[str, object] = {"autopilot": {"server_stabilization_time": "1s"}}
    with AgentCluster(tmp_path, servers=3, clients=0, config=config) as cluster:
        survivor = cluster.leader()
        lost = cluster.followers()
        survivor.client.kv_put("kept", b"here")
        cluster.kill()
        for server in lost:
            shutil.rmtree(server.data_dir)
        cluster.start(wait=False)

        def have_found_it() -> bool:
            runs = (each.log_tail(1 << 20).split("==> Starting")[2:] for each in lost)
            return all("found a cluster" in "".join(run) for run in runs)

        wait_until(have_found_it, lost[0].log_tail, seconds=90)
        survivor.kill()
        peer = {"id": (survivor.data_dir / "node-id").read_text(), "address": rpc_address(survivor)}
        (survivor.data_dir / "raft" / "peers.json").write_text(json.dumps([peer]))
        survivor.start()

        def votes() -> list[bool]:
            found = read(survivor, "operator/raft/configuration")
            return [each["Voter"] for each in found["Servers"]] if found else []

        wait_until(lambda: votes() == [True] * 3, survivor.log_tail, seconds=120)
        assert lost[0].client.kv_get("kept") == b"here"
