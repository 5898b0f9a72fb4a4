"""A data directory knows its storage engine: a server finds its data, or changes nothing."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import permutations
from pathlib import Path

import pytest
import registry_sqlite

from registry import builtins
from registry.agent.roles.server import open_store
from registry.agent.storage_engine import validate_storage_engine
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.hooks import StorageEngine, hookimpl
from registry.plugins import Plugins
from registry.storage import Batch, Store
from registry.storage.rocks import RocksStore

DURABLE = ("rocksdict", "sqlite", "ours", "their/s")
either_age = pytest.mark.parametrize("is_old", [False, True], ids=["marked", "0.9.0"])


def open_below(name: str, directory: Path) -> Store:
    return registry_sqlite.open_store(directory / name)


class ThirdParty:
    @hookimpl
    def registry_storage_engines(self) -> list[StorageEngine]:
        return [
            StorageEngine(name="ours", open=partial(open_below, "a")),
            StorageEngine(name="their/s", open=partial(open_below, "b")),
            StorageEngine(name="wrapper", open=RocksStore.open),
        ]


@pytest.fixture(scope="module")
def plugins() -> Iterator[Plugins]:
    with closing(Plugins.load([], builtins=builtins.load())) as loaded:
        loaded.add("sqlite", registry_sqlite)
        loaded.add("third-party", ThirdParty())
        yield loaded


class Directory:
    def __init__(self, path: Path, plugins: Plugins) -> None:
        self.path = path
        self.plugins = plugins

    def open(self, setting: str) -> Store:
        config = AgentConfig(server=True, data_dir=str(self.path), storage_engine=setting)
        validate_storage_engine(config, self.plugins)
        return open_store(config, self.path, self.plugins)

    def write(self, engine: str, is_old: bool = False) -> None:
        """Store the engine's name. Version 0.9.0 only called the engine."""
        unmarked = self.plugins.storage_engine(engine).open
        with closing(unmarked(self.path / "store") if is_old else self.open(engine)) as store:
            batch = Batch()
            batch.put(b"writer", engine.encode())
            store.write(batch)
            store.sync()

    def read(self, setting: str) -> str:
        with closing(self.open(setting)) as store:
            return (store.get(b"writer") or b"").decode()

    def assert_refused(self, setting: str, reason: str) -> None:
        before = self._image()
        with pytest.raises(ConfigError, match=reason):
            self.read(setting)
        assert self._image() == before

    def _image(self) -> dict[Path, object]:
        paths = self.path.rglob("*")
        return {it: (it.stat().st_mtime_ns, it.is_file() and it.read_bytes()) for it in paths}


@pytest.fixture
def directory(tmp_path: Path, plugins: Plugins) -> Directory:
    return Directory(tmp_path, plugins)


@either_age
@pytest.mark.parametrize("engine", DURABLE)
def test_every_other_engine_is_refused(directory: Directory, engine: str, is_old: bool) -> None:
    directory.write(engine, is_old)
    for other in sorted({*DURABLE, "memory"} - {engine}):
        directory.assert_refused(other, "To change engines")
    assert directory.read(engine) == engine
    assert directory.read("") == engine


@pytest.mark.parametrize("engine", ["rocksdict", "sqlite"])
def test_an_old_store_needs_no_setting(directory: Directory, engine: str) -> None:
    directory.write(engine, is_old=True)
    (directory.path / "store" / "lost+found").mkdir()
    assert directory.read("") == engine


def test_an_old_store_of_an_unknown_engine_needs_the_setting(directory: Directory) -> None:
    directory.write("ours", is_old=True)
    directory.assert_refused("", "unknown storage engine")


def test_a_plugin_may_use_the_files_of_a_known_engine(directory: Directory) -> None:
    directory.write("wrapper", is_old=True)
    assert directory.read("wrapper") == "wrapper"


@pytest.mark.parametrize(("chosen", "other"), list(permutations(DURABLE[:3], 2)))
def test_two_engines_need_the_setting_once(directory: Directory, chosen: str, other: str) -> None:
    for engine in (chosen, other):
        directory.write(engine, is_old=True)
    directory.assert_refused("", "the engine that has your data")
    assert directory.read(chosen) == directory.read("") == chosen
    directory.assert_refused(other, f"Set storage_engine to {chosen}")
    (directory.path / "store" / f"storage-engine-{chosen}").unlink()
    assert directory.read(other) == other


@either_age
def test_a_missing_plugin_is_named(directory: Directory, is_old: bool) -> None:
    directory.write("sqlite", is_old)
    with closing(Plugins.load([], builtins=builtins.load())) as without:
        Directory(directory.path, without).assert_refused("", "engine sqlite, .* Install")


def test_a_directory_without_a_store_is_new(directory: Directory) -> None:
    directory.write("memory")
    assert directory.read("") == ""
    directory.assert_refused("sqlite", "Set storage_engine to rocksdict")
    shutil.rmtree(directory.path / "store")
    directory.write("sqlite")
    assert directory.read("") == "sqlite"


def test_only_a_dev_agent_ignores_the_store(directory: Directory) -> None:
    directory.write("sqlite")
    config = partial(AgentConfig, data_dir=str(directory.path), storage_engine="memory")
    validate_storage_engine(config(server=True, dev_mode=True), directory.plugins)
    with pytest.raises(ConfigError, match="Set storage_engine to sqlite"):
        validate_storage_engine(config(), directory.plugins)
