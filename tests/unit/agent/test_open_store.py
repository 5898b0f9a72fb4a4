"""What a server refuses when it opens its store."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from registry import builtins
from registry.agent.roles.server import open_store
from registry.config.values import AgentConfig
from registry.errors import PluginError
from registry.hooks import StorageEngine, hookimpl
from registry.plugins import Plugins
from registry.storage.memory import MemoryStore


class AsyncStore(MemoryStore):
    async def sync(self) -> None:  # type: ignore[override]
        pass


class Engines:
    @hookimpl
    def registry_storage_engines(self) -> list[StorageEngine]:
        engines: dict[str, Callable[[Path], object]] = {
            "nothing": lambda _: None,
            "async": lambda _: AsyncStore(),
        }
        return [StorageEngine(name=name, open=function) for name, function in engines.items()]


def start(data_dir: Path, engine: str) -> None:
    with closing(Plugins.load([], builtins=builtins.load())) as plugins:
        plugins.add("mine", Engines())
        open_store(AgentConfig(storage_engine=engine), data_dir, plugins).close()


@pytest.mark.parametrize(
    ("engine", "reason"), [("nothing", "expected a Store"), ("async", "sync must be `def`")]
)
def test_an_unusable_store_is_refused(tmp_path: Path, engine: str, reason: str) -> None:
    with pytest.raises(PluginError, match=reason):
        start(tmp_path, engine)
