"""An operator learns that a server differs, and follows "Servers that differ" in operations.md."""

import json
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from registry.cli.main import main
from registry.state.kv import ENTRIES
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch
from registry.testing.process import AgentProcess, wait_until
from support.log_engines.chosen_engine import ClusterOnChosenEngine

pytestmark = [pytest.mark.fresh_interpreter, pytest.mark.essential]

TOKENS = {"initial_management": "root", "default": "root"}
CONFIG = {"acl": {"enabled": True, "default_policy": "deny", "tokens": TOKENS}}


def change_password(stopped: AgentProcess) -> None:
    with closing(RocksStore.open(stopped.data_dir / "store")) as store:
        row = store.get(ENTRIES + b"db/password")
        batch = Batch()
        assert row is not None
        batch.put(ENTRIES + b"db/password", row.replace(b"hunter2", b"hunter3"))
        store.write(batch)
        store.sync()


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_status_reports_a_planted_difference_until_the_data_is_replaced(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with ClusterOnChosenEngine(tmp_path, clients=1, config=CONFIG) as cluster:
        (client,), victim = cluster.clients, cluster.followers()[0]

        def run(line: str, token: str = "root") -> tuple[int, str]:
            monkeypatch.setenv("REGISTRY_HTTP_ADDR", client.http_address)
            monkeypatch.setenv("REGISTRY_HTTP_TOKEN", token)
            status = main(line.split())
            return status, "".join(capfd.readouterr())

        def gauge() -> float:
            metrics = cluster.leader().client.get("/v1/agent/metrics").json()
            name = "state.differing_servers"
            return float(next(g["Value"] for g in metrics["Gauges"] if g["Name"].endswith(name)))

        def are_three_equal() -> bool:
            status, out = run("operator compare")
            return status == 0 and "3 of 3 servers equal" in out

        assert run("kv put db/password hunter2")[0] == 0
        wait_until(are_three_equal, "three equal servers", seconds=60)
        assert run("operator compare", token="anonymous")[0] == 1
        assert "State: unknown (the token lacks operator:read)" in run("status", "anonymous")[1]

        victim.stop()
        status, out = run("operator compare")
        assert (status, f"Not compared: {victim.name} does not answer." in out) == (3, True), out
        change_password(victim)
        victim.start()
        wait_until(lambda: run("status")[0] == 0, "a healthy cluster", seconds=60)
        status, out = run("operator compare")
        finding = f"The state of {victim.name} differs from the majority in the table kv, at index"
        assert (status, finding in out, gauge()) == (2, True, 1), out
        former = cluster.leader()
        assert run("operator raft transfer-leader")[0] == 0
        wait_until(lambda: cluster.leader_now() not in (None, former), "another leader")
        status, shown = run("status")
        assert (status, finding in shown) == (3, True), shown
        servers = json.loads(run("status -format=json")[1])["Comparison"]["Servers"]
        assert [each["Name"] for each in servers if each["Tables"] == ["kv"]] == [victim.name]
        logs = "".join(each.log_path.read_text() for each in cluster.servers)
        assert f"server={victim.name} tables=kv" in logs
        assert not any(text in out + shown + logs for text in ("hunter", "db/password"))

        wait_until(lambda: run(f"operator ok-to-stop {victim.name}")[0] == 0, "yes", seconds=60)
        victim.stop()
        shutil.rmtree(victim.data_dir)
        victim.start()
        wait_until(are_three_equal, "three equal servers", seconds=90)
        wait_until(lambda: run("status")[0] == 0, "a healthy cluster", seconds=60)
        assert gauge() == 0


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_without_a_majority_a_restore_gives_all_the_state_of_the_leader(tmp_path: Path) -> None:
    with ClusterOnChosenEngine(tmp_path, servers=2) as cluster:
        right, wrong = cluster.servers
        right.run("kv", "put", "db/password", "hunter2")
        right.run("operator", "compare")
        wrong.stop()
        change_password(wrong)
        wrong.start()
        cluster.leader()
        assert "No majority says which server is right" in right.run(
            "operator", "compare", status=2
        )

        if cluster.leader() is wrong:
            wrong.run("operator", "raft", "transfer-leader")
        wait_until(lambda: cluster.leader_now() is right, "the right leader")
        for verb in ("save", "restore"):
            right.run("snapshot", verb, str(tmp_path / "backup"))
        assert "2 of 2 servers equal" in right.run("operator", "compare")
        assert wrong.run("kv", "get", "-stale", "db/password") == "hunter2\n"
