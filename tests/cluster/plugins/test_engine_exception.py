"""An exception of a plugin's store in a write stops the server, and the last line names the plugin.

It must not become the result of that write, because the other servers would apply it.
"""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.process import AgentProcess, wait_until
from support.upgrades.stored import DIRECTORY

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


#: Makes a durable engine fail for one key, however often the server starts.
POISON = """
append = JournalStore.write

def write(self, batch):
    if any(key.endswith(b"poison") for _, key, _ in batch.operations):
        raise %s("cannot store this key")
    append(self, batch)

JournalStore.write = write
"""


@pytest.mark.parametrize("error", ["ValueError", "StorageError"])
def test_the_log_names_the_one_entry_to_skip(error: str, tmp_path: Path) -> None:
    (plugins := tmp_path / "plugins").mkdir()
    engine = (DIRECTORY / "plugins_0_13/journal.py").read_text()
    (plugins / "journal.py").write_text(engine + POISON % error)
    flags = ("-server", "-bootstrap", "-storage-engine=journal", f"-plugin-dir={plugins}")
    acknowledged = set()

    def put(key: str) -> None:
        with suppress(AgentUnreachable, ApiError):
            server.client.kv_put(key, b"1")
            acknowledged.add(key)

    with AgentProcess(tmp_path / "server", arguments=flags) as server:
        with ThreadPoolExecutor(16) as writers:  # so that the entry shares its batch
            list(writers.map(put, ["poison" if at == 40 else f"k{at}" for at in range(60)]))
        wait_until(lambda: not server.is_running, "the end of the server")
        server.start(wait=False)
        wait_until(lambda: not server.is_running, "the second end of the server")
        (skipped,) = re.findall(r"write (.*) to the file", server.log_tail().splitlines()[-1])
        (server.data_dir / "raft/skip.json").write_text(skipped)
        server.start()
        assert set(server.client.get("/v1/kv/?keys").json()) >= acknowledged > set()
