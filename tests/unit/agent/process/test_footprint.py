"""What a plain agent does not load, and how rarely an idle one wakes up (performance.md)."""

import asyncio
import re
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from registry import builtins
from registry.agent.roles.server import open_store
from registry.config.values import AgentConfig
from registry.errors import StorageError
from registry.plugins import Plugins
from registry.state.regexp import Pattern
from registry.storage.rocks import RocksStore
from registry.testing.in_process import agent_in_process
from registry.testing.process import AgentProcess
from support.gossip.swim import SwimPool

pytestmark = pytest.mark.fresh_interpreter

#: Large libraries that a server without security, checks and plugins does not need.
UNUSED = {"cryptography", "dns.asyncquery", "h2", "httpx", "jwt", "lark", "oauthlib", "re2"}
UNUSED |= {"dns._asyncio_backend"}  # it loads an HTTP client, if one is installed
UNUSED |= {"h11"}  # uvicorn's other parser

#: Code that a plain client agent does not need either.
UNUSED_BY_CLIENTS = {"dns.message", "psutil", "rocksdict", "registry.raft.core"}
UNUSED_BY_CLIENTS |= {"registry.server.host", "registry.server.reads.read_runner"}

#: The time of a start grows with the number of modules. These limits are about 20 above the
#: number of our own, so a new module fits, and a new import of a whole subsystem does not.
SERVER_MODULES_MAX, CLIENT_MODULES_MAX = 1165, 970


def loaded_modules(agent: AgentProcess) -> set[str]:
    return set(re.findall(r"import '([\w.]+)' #", agent.log_path.read_text()))


def count_own(modules: set[str]) -> int:
    return sum(name.startswith("registry.") for name in modules)


def test_a_plain_agent_loads_only_what_its_role_needs(tmp_path: Path) -> None:
    verbose = ("env", "PYTHONVERBOSE=1")
    with ExitStack() as stack:
        server = AgentProcess(tmp_path / "server", prefix=verbose)
        stack.callback(server.kill)
        server.start()
        joining = ("-retry-join", f"{server.address}:{server.ports['serf_lan']}")
        client = AgentProcess(tmp_path / "client", arguments=joining, name="c", prefix=verbose)
        stack.callback(client.kill)
        assert client.start().client.kv_put("a", b"b")
    of_server = loaded_modules(server)
    of_client = loaded_modules(client)
    assert {"rocksdict", "registry.raft.core"} <= of_server
    assert not of_server & UNUSED
    assert not of_client & (UNUSED | UNUSED_BY_CLIENTS)
    assert count_own(of_server) <= SERVER_MODULES_MAX
    assert count_own(of_client) <= CLIENT_MODULES_MAX


@pytest.mark.parametrize(("members", "timers_max"), [(1, 6), (3, 70)])
def test_idle_gossip_sleeps_to_its_next_probe(members: int, timers_max: int) -> None:
    pool = SwimPool(1)
    pool.grow(members)
    pool.run(20_000)
    core = pool.nodes["n0"].core
    deadlines = set()
    for _ in range(600):  # a minute
        pool.run(100)
        deadlines.add(core.next_deadline_ms())
    assert len(deadlines) <= timers_max


def test_news_ends_the_sleep_of_gossip() -> None:
    pool = SwimPool(1, with_serf=True)
    pool.grow(3)
    node = pool.nodes["n0"]
    assert node.serf is not None
    for _ in range(5):
        pool.run(10_200)
        node.driver.at(pool.now_ms)
        node.serf.intents.announce_join()
        assert 0 <= node.core.next_deadline_ms() - pool.now_ms <= 200


def test_the_caches_of_the_store(tmp_path: Path) -> None:
    with closing(Plugins.load([], builtins=builtins.load())) as plugins:
        for cache_mb, buffer_mb in ((8, 2), (256, 16)):
            store = open_store(AgentConfig(storage_cache_mb=cache_mb), tmp_path, plugins)
            assert isinstance(store, RocksStore)
            with closing(store):
                capacity = store._database.property_int_value("rocksdb.block-cache-capacity")
            assert capacity == cache_mb << 20
            options = max(store.directory.glob("OPTIONS-*")).read_text()
            assert f" write_buffer_size={buffer_mb << 20}\n" in options


def test_a_failed_import_of_re2_is_no_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "re2", None)
    with pytest.raises(StorageError, match="google-re2"):
        Pattern("a")


async def test_an_idle_agent_has_few_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    call_at = loop.call_at
    fired = []

    def counted(when: float, callback: Any, *arguments: Any, **options: Any) -> Any:
        def fire() -> None:
            fired.append(callback)
            callback(*arguments)

        return call_at(when, fire, **options)

    monkeypatch.setattr(loop, "call_at", counted)
    async with agent_in_process() as agent:
        await agent.http.put("/v1/kv/a")
        fired.clear()
        await asyncio.sleep(1)  # the period to observe; a busy machine only lowers the count
        assert len(fired) < 10
