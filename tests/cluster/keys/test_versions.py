"""The history on a client agent, and after a restore."""

import json
from datetime import datetime
from pathlib import Path

import pytest

from registry.cli.main import main
from registry.client import Client, Settings
from registry.runtime.wall_clock import now_ms
from registry.testing.process import wait_until
from support.access.guarded import ROOT
from support.leaks.cluster import guarded_cluster


@pytest.mark.essential
@pytest.mark.slow
def test_a_client_agent_rolls_back_a_restored_prefix(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with guarded_cluster(tmp_path) as (_, _, agent):
        client = Client(Settings(agent.address, token=ROOT))

        def kv(verb: str, *words: str) -> str:
            capfd.readouterr()
            assert main(["kv", verb, f"-http-addr={agent.address}", f"-token={ROOT}", *words]) == 0
            return capfd.readouterr().out

        def write(value: str, reason: str) -> None:
            kv("put", f"-reason={reason}", "db/pool", value)
            kv("put", "db/host", f"host {value}")

        write("1", "good")
        good = agent.ok("GET /v1/history/db/host")["Versions"][0]["Time"]
        wait_until(lambda: now_ms() > datetime.fromisoformat(good).timestamp() * 1000 + 1, "later")
        write("2", "bad")
        before = json.loads(kv("history", "-format=json", "db/"))
        assert [each["Reason"] for each in before] == ["", "bad", "", "good"]
        assert {each["Author"]["Node"] for each in before} == {agent.name}

        snapshot = client.get("/v1/snapshot").body
        kv("purge", "db/")
        kv("delete", "-recurse", "db/")
        client.put("/v1/snapshot", body=snapshot)
        assert json.loads(kv("history", "-format=json", "db/")) == before

        assert "Rolled back 2 keys" in kv("rollback", "db/", good)
        assert kv("get", "-recurse", "db/") == "db/host:host 1\ndb/pool:1\n"
