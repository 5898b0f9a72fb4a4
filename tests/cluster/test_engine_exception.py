"""An exception of a plugin's store in a write stops the server, and the last line names the plugin.

It must not become the result of that write, because the other servers would apply it.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.process import AgentProcess, wait_until

PLUGIN = """
from registry.hooks import StorageEngine, hookimpl
from registry.storage.memory import MemoryStore

class QuotaExceeded(Exception):
    pass

class Store(MemoryStore):
    def count(self, method, key):
        if b"metered/" in key and (self.directory / method).exists():
            raise QuotaExceeded("no more calls today")

    def get(self, key):
        self.count("get", key)
        return super().get(key)

    def scan(self, start, stop=None, **options):
        for key, value in super().scan(start, stop, **options):
            self.count("scan", key)
            yield key, value

    def write(self, batch):
        for _, key, _ in batch.operations:
            self.count("write", key)
        super().write(batch)

def open_store(directory):
    Store.directory = directory.parent
    return Store()

@hookimpl
def registry_storage_engines():
    return [StorageEngine(name="metered", open=open_store)]
"""


def metered_server(directory: Path) -> AgentProcess:
    (plugins := directory / "plugins").mkdir()
    (plugins / "metered.py").write_text(PLUGIN)
    flags = ("-server", "-bootstrap", "-storage-engine=metered", f"-plugin-dir={plugins}")
    return AgentProcess(directory / "server", arguments=flags)


def test_a_reader_cannot_stop_the_server(tmp_path: Path) -> None:
    with metered_server(tmp_path) as server:
        server.client.kv_put("metered/a", b"1")
        (server.data_dir / "scan").touch()
        with pytest.raises(ApiError, match="plugin metered failed"):
            server.client.get("/v1/kv/metered/?recurse")
        (server.data_dir / "scan").unlink()
        server.client.kv_put("metered/b", b"2")
        assert server.client.get("/v1/kv/metered/?keys").json() == ["metered/a", "metered/b"]


@pytest.mark.parametrize("method", ["get", "scan", "write"])
def test_the_server_stops_and_names_the_plugin(method: str, tmp_path: Path) -> None:
    with metered_server(tmp_path) as server:
        server.client.kv_put("metered/a", b"1")
        (server.data_dir / method).touch()
        with pytest.raises((AgentUnreachable, ApiError)):
            server.client.delete("/v1/kv/metered/a", {"recurse": method == "scan"})
        wait_until(lambda: not server.is_running, "the end of the server")
        log = server.log_tail(20_000)
    last = log.splitlines()[-1]
    assert "plugin metered failed" in last
    assert "QuotaExceeded: no more calls today" in last
    assert "repair the plugin" in last
    assert 'metered.py", line' in log
