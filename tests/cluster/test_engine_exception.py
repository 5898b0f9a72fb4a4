"""A server that an engine's own exception has stopped names the plugin, not a bug of ours."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from registry.client import AgentUnreachable, ApiError
from registry.testing.process import AgentProcess, wait_until

PLUGIN = """
from registry.hooks import StorageEngine, hookimpl
from registry.storage.memory import MemoryStore

class QuotaExceeded(Exception):
    pass

class Store(MemoryStore):
    def write(self, batch):
        if self.fault.exists():
            raise QuotaExceeded("no more writes today")
        super().write(batch)

def open_store(directory):
    Store.fault = directory.parent / "fault"
    return Store()

@hookimpl
def registry_storage_engines():
    return [StorageEngine(name="metered", open=open_store)]
"""


def test_the_plugin_of_the_engine_is_named(tmp_path: Path) -> None:
    (plugins := tmp_path / "plugins").mkdir()
    (plugins / "metered.py").write_text(PLUGIN)
    flags = ("-server", "-bootstrap", "-storage-engine=metered", f"-plugin-dir={plugins}")
    with AgentProcess(tmp_path / "server", arguments=flags) as server:
        server.client.kv_put("a", b"1")
        (server.data_dir / "fault").touch()
        with suppress(AgentUnreachable, ApiError):
            server.client.kv_put("a", b"2")
        wait_until(lambda: not server.is_running, "the end of the server")
        log = server.log_tail(20_000)
    last = log.splitlines()[-1]
    assert "plugin metered failed" in last
    assert "QuotaExceeded: no more writes today" in last
    assert "this is a bug" not in log
    assert 'metered.py", line' in log
