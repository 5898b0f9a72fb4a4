"""A server on a real engine gets a new disk, and its data directory is copied for a drill."""

import shutil
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.process import AgentProcess, wait_until
from support.log_engines.chosen_engine import new_name, shared_engine
from support.log_engines.engines import RunningEngine

CONFIG = {"performance": {"raft_multiplier": 1}}

pytestmark = [pytest.mark.timeout(180), pytest.mark.essential]


@pytest.fixture(params=["postgres", "etcd"])
def engine(request: pytest.FixtureRequest) -> RunningEngine:
    return shared_engine(request.param)


def server(root: Path, engine: RunningEngine, name: str) -> AgentProcess:
    arguments = ("-server", "-bootstrap", *engine.founding_arguments)
    return AgentProcess(root, arguments=arguments, config=CONFIG | {"log_engine_name": name})


def value(agent: AgentProcess) -> bytes:
    wait_until(agent.is_ready, agent.log_tail, seconds=60)
    return agent.client.get("/v1/kv/a", {"raw": ""}).body


def wait_for_line(agent: AgentProcess, text: str) -> None:
    wait_until(lambda: text in agent.log_path.read_text(), agent.log_tail, seconds=60)


def test_a_new_disk(tmp_path: Path, engine: RunningEngine) -> None:
    with server(tmp_path, engine, new_name()) as only:
        only.client.put("/v1/kv/a", body=b"kept")
        only.kill()
        shutil.rmtree(only.data_dir)
        only.start(wait=False)
        assert value(only) == b"kept"


def test_a_copy_takes_over_only_by_command(tmp_path: Path, engine: RunningEngine) -> None:
    name = new_name()
    with server(tmp_path / "original", engine, name) as original:
        original.client.put("/v1/kv/a", body=b"kept")
        original.kill()
        copy = server(tmp_path / "copy", engine, name)
        shutil.copytree(original.data_dir, copy.data_dir, ignore=shutil.ignore_patterns("serf"))
        try:
            copy.start(wait=False)
            wait_for_line(copy, "is a copy")
            with pytest.raises(ApiError, match="does not answer"):
                copy.client.get("/v1/kv/a", {"stale": ""})
            original.start()
            original.client.put("/v1/kv/a", body=b"later")
            assert "are alive in the engine" in copy.run("operator", "take-over", status=1)
            copy.run("operator", "take-over", "-force")
            assert value(copy) == b"later"
            wait_for_line(original, "this server stops answering")
        finally:
            copy.kill()
