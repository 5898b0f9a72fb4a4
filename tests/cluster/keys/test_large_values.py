"""KV values of the largest size, in a cluster of real agents with raised limits.

The tests run alone. On a machine that cannot move such a value within seconds, a write that waits
for another is refused, and heartbeats that wait behind it come too late (limits.md).
"""

import base64
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from registry.values.sizes.value_room import LARGEST

RAISED = {"kv_max_value_size": LARGEST.value_bytes, "txn_max_req_len": LARGEST.txn_bytes}


def largest(seed: int) -> bytes:
    return random.Random(seed).randbytes(LARGEST.value_bytes)


def term(agent: AgentProcess) -> str:
    return str(agent.client.get("/v1/agent/self").json()["Stats"]["raft"]["term"])


def holds(server: AgentProcess, key: str, value: bytes) -> bool:
    found = server.client.get(f"/v1/kv/{key}", {"stale": True, "raw": True}, accept=(200, 404))
    return found.body == value


pytestmark = [
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.timeout(300),
    pytest.mark.cluster(clients=1, config={"limits": RAISED}),
]


def test_each_agent_writes_reads_lists_and_watches(cluster: AgentCluster) -> None:
    leader = cluster.leader()
    client = cluster.clients[0].client
    before = term(leader)
    agents = [leader, cluster.followers()[0], cluster.clients[0]]
    with ThreadPoolExecutor(3) as threads:
        assert all(
            threads.map(lambda at: agents[at].client.kv_put(f"a/{at}", largest(at)), range(3))
        )
        listed = client.get("/v1/kv/a/", {"recurse": True})
        assert [base64.b64decode(each["Value"]) for each in listed.json()] == [
            largest(at) for at in range(3)
        ]
        watch = threads.submit(client.get, "/v1/kv/a/new", {"index": listed.index, "raw": True})
        value = base64.b64encode(largest(3)).decode()
        operations = [
            {"KV": {"Verb": "set", "Key": "a/new", "Value": value}},
            {"KV": {"Verb": "get", "Key": "a/new"}},
        ]
        assert (
            client.put("/v1/txn", json_body=operations).json()["Results"][1]["KV"]["Value"] == value
        )
        assert watch.result().body == largest(3)
    with httpx.stream(
        "GET",
        f"http://{agents[2].http_address}/v1/stream?topic=key:a/new",
        timeout=60,
        trust_env=False,
    ) as events:
        assert any(value in line for line in events.iter_lines())
    assert (cluster.leader(), term(leader)) == (leader, before)


def test_the_command_line_and_snapshots(cluster: AgentCluster, tmp_path: Path) -> None:
    agent = cluster.clients[0]
    (tmp_path / "value").write_bytes(largest(4))
    agent.client.kv_delete("a/", recurse=True)
    agent.run("kv", "put", "b", f"@{tmp_path / 'value'}")
    (tmp_path / "export").write_text(agent.run("kv", "export", "b"))
    agent.run("snapshot", "save", str(tmp_path / "snapshot"))
    agent.client.kv_delete("b")
    agent.run("snapshot", "restore", str(tmp_path / "snapshot"))
    agent.run("kv", "import", "-prefix=c", f"@{tmp_path / 'export'}")
    assert agent.client.kv_get("b") == agent.client.kv_get("c/b") == largest(4)


def test_a_lagging_server_with_default_limits_follows_but_takes_no_large_write(
    cluster: AgentCluster,
) -> None:
    leader = cluster.leader()
    late = cluster.followers()[0]
    before = term(leader)
    late.kill()
    for at in range(3):
        assert leader.client.kv_put("d", largest(at))
    late.write_config("20-limits.json", {"limits": dict.fromkeys(RAISED, 512 << 10)})
    late.start()
    wait_until(lambda: holds(late, "d", largest(2)), "the missed values")
    assert (cluster.leader(), term(leader)) == (leader, before)

    wait_until(lambda: all(each["Voter"] for each in peers(leader)), "three voters")
    [late_id] = [each["ID"] for each in peers(leader) if each["Node"] == late.name]
    leader.run("operator", "raft", "transfer-leader", f"-id={late_id}")
    wait_until(lambda: cluster.leader_now() is late, "the new leader")
    for size in (3 << 19, 3 << 20):  # too large for its log, and for its connections
        with pytest.raises(ApiError, match="kv_max_value_size on every server") as refusal:
            leader.client.kv_put("d", bytes(size))
        assert refusal.value.status == 413
    assert leader.client.kv_get("d") == largest(2)


def peers(agent: AgentProcess) -> list[dict[str, object]]:
    return list(agent.client.get("/v1/operator/raft/configuration").json()["Servers"])
