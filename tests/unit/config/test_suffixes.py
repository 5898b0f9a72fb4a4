"""An extension counts in any case, at the start and for a running agent."""

from registry.testing.process import AgentProcess, wait_until


def test_files_with_capital_extensions_are_read_and_watched(tmp_path):
    (folder := tmp_path / "files").mkdir()
    (folder / "node.HCL").write_text('node_meta { rack = "r1" }')
    (folder / "node.hcl.bak").write_text('node_meta { rack = "old" }')
    with AgentProcess(tmp_path / "agent", arguments=("-dev", f"-config-dir={folder}")) as agent:
        assert agent.client.get("/v1/agent/self").json()["Meta"]["rack"] == "r1"
        (folder / "db.JSON").write_text('{"service": {"name": "db"}}')
        wait_until(lambda: "db" in agent.client.get("/v1/agent/services").json(), "the service")
