"""Two leaders after a recovery, with TLS, while one side still runs the previous version."""

import json
from pathlib import Path

import pytest

from registry.testing.agent_cluster import rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.access.authorities import VERIFY, FileAuthority
from support.upgrades.versions import PREVIOUS_VERSION, cluster_of, former_version, present_version

pytestmark = [pytest.mark.slow, pytest.mark.campaign, pytest.mark.fresh_interpreter]


def order_recovery(server: AgentProcess) -> None:
    server.kill()
    peer = {"id": (server.data_dir / "node-id").read_text(), "address": rpc_address(server)}
    (server.data_dir / "raft/peers.json").write_text(json.dumps([peer]))


def write(server: AgentProcess) -> bytes:
    return server.client.request("PUT", "/v1/kv/a", accept=(200, 500, 503)).body


@pytest.mark.parametrize("upgraded", ["recovered", "old"])
def test_the_upgraded_side_refuses_writes_until_the_other_stops(
    tmp_path: Path, upgraded: str
) -> None:
    previous = former_version(tmp_path / "previous", PREVIOUS_VERSION)
    present = present_version(tmp_path / "present")
    tls = FileAuthority(tmp_path / "authority").issue() | VERIFY
    with cluster_of(tmp_path, [previous] * 4, tls) as cluster:
        recovered, *old = cluster.servers
        new, others = ([recovered], old) if upgraded == "recovered" else (old, [recovered])
        for server in new:
            present.install(server)
        if recovered in new:  # while the others run, it rejoins them
            order_recovery(recovered)
            wait_until(lambda: write(old[0]) == b"true", old[0].log_tail)
            cluster.start()
            assert "not recovering, because the cluster has a leader" in recovered.log_tail(1 << 20)

        cluster.kill()
        order_recovery(recovered)
        recovered.start()
        recovered.kill()
        for server in old:
            server.start(wait=False)
        wait_until(old[0].is_ready, old[0].log_tail, seconds=60)
        recovered.start()
        wait_until(lambda: b"stop one side" in write(new[0]), new[0].log_tail)
        for server in others:
            server.kill()
        wait_until(lambda: write(new[0]) == b"true", new[0].log_tail)
