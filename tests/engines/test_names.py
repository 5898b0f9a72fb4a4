"""A server on a real engine gets a new disk, and its data directory is copied for a drill."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.process import AgentProcess, wait_until
from support.chosen_engine import skip_without
from support.engines import RunningEngine, running_engine

pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]


@pytest.fixture(scope="module", params=["postgres", "etcd"])
def engine(request: pytest.FixtureRequest) -> Iterator[RunningEngine]:
    skip_without(request.param)
    with running_engine(request.param) as running:
        yield running


def server(root: Path, engine: RunningEngine, name: str) -> AgentProcess:
    arguments = ("-server", "-bootstrap", *engine.founding_arguments)
    return AgentProcess(root, arguments=arguments, config={"log_engine_name": name})


def value(agent: AgentProcess) -> bytes:
    wait_until(agent.is_ready, agent.log_tail, seconds=60)
    return agent.client.get("/v1/kv/a", {"raw": ""}).body


def test_a_new_disk(tmp_path: Path, engine: RunningEngine) -> None:
    with server(tmp_path, engine, "new_disk") as only:
        only.client.put("/v1/kv/a", body=b"kept")
        only.kill()
        shutil.rmtree(only.data_dir)
        only.start(wait=False)
        assert value(only) == b"kept"


def test_a_copy_takes_over_only_by_command(tmp_path: Path, engine: RunningEngine) -> None:
    with server(tmp_path / "original", engine, "copied") as original:
        original.client.put("/v1/kv/a", body=b"kept")
        original.kill()
        copy = server(tmp_path / "copy", engine, "copied")
        shutil.copytree(original.data_dir, copy.data_dir, ignore=shutil.ignore_patterns("serf"))
        try:
            copy.start(wait=False)
            wait_until(lambda: "is a copy" in copy.log_tail(), copy.log_tail, seconds=60)
            with pytest.raises(ApiError, match="does not answer"):
                copy.client.get("/v1/kv/a", {"stale": ""})
            original.start()
            original.client.put("/v1/kv/a", body=b"later")
            assert "are alive in the engine" in copy.run("operator", "take-over", status=1)
            copy.run("operator", "take-over", "-force")
            assert value(copy) == b"later"
            assert "this server stops answering" in original.log_path.read_text()
        finally:
            copy.kill()
