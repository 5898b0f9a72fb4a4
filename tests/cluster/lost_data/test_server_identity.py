"""The id of a server after parts of its data directory were deleted or copied."""

import shutil
from pathlib import Path

import pytest

from registry.errors import ConfigError
from registry.testing.in_process import agent_in_process

SERVER = ("-server", "-bootstrap")


async def run_server(data_dir: Path, *arguments: str) -> str:
    """Start a server, write a key, stop it, and return its id."""
    async with agent_in_process(data_dir=data_dir, arguments=(*SERVER, *arguments)) as agent:
        assert (await agent.http.put("/v1/kv/k", content=b"v")).json() is True
        shown = (await agent.http.get("/v1/agent/self")).json()["Config"]["NodeID"]
        assert shown == (data_dir / "node-id").read_text()
        return str(shown)


async def test_a_server_keeps_its_id_with_its_store(tmp_path: Path) -> None:
    first = await run_server(tmp_path)
    (tmp_path / "node-id").unlink()
    assert await run_server(tmp_path) == first
    with pytest.raises(ConfigError, match=f"belongs to server {first}") as refused:
        await run_server(tmp_path, "-node-id=11111111-2222-3333-4444-555555555555")
    # The refused start has closed the store, although its traceback still refers to it.
    assert await run_server(tmp_path) == first
    del refused
    # A copied single server starts immediately, because it has no peers to confirm its state.
    copy = tmp_path.with_name(f"{tmp_path.name}-copy")
    shutil.copytree(tmp_path, copy)
    assert await run_server(copy) == first

    stale = tmp_path / "raft" / "snapshots" / "9-999999-aaaaaaaa"
    stale.mkdir(parents=True)
    shutil.rmtree(tmp_path / "store")
    assert await run_server(tmp_path) != first
    assert not stale.exists()
