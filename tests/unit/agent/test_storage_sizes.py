"""A server refuses an engine whose limits one client's request could exceed."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from registry.agent.roles.server import open_store
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.hooks import StorageEngine, hookimpl
from registry.plugins import Plugins
from registry.plugins.dry_run import try_out
from registry.storage import Batch
from registry.storage.memory import MemoryStore

CONFIG = AgentConfig(server=True, storage_engine="mine")


class RejectsKeys(MemoryStore):
    def write(self, batch: Batch) -> None:
        if any(len(key) > 511 for _, key, _ in batch.operations):
            raise OverflowError("bad size")
        super().write(batch)


class CutsKeys(MemoryStore):
    def write(self, batch: Batch) -> None:
        batch.operations = [(kind, key[:65535], value) for kind, key, value in batch.operations]
        super().write(batch)


class RejectsValuesLate(MemoryStore):
    def sync(self) -> None:
        if any(len(value) > 100_000 for _, value in self.scan(b"")):
            raise OverflowError("bad size")

    def close(self) -> None:
        self.sync()


def plugins_with(store: type[MemoryStore], *, durable: bool) -> closing[Plugins]:
    engine = StorageEngine(name="mine", open=lambda directory: store(), durable=durable)
    plugins = Plugins()
    plugins.add("mine", SimpleNamespace(registry_storage_engines=hookimpl(lambda: [engine])))
    return closing(plugins)


@pytest.mark.parametrize("durable", [True, False])
@pytest.mark.parametrize(
    ("store", "reason"),
    [
        (RejectsKeys, "keys of 1 MiB, but raised OverflowError: bad size"),
        (CutsKeys, "keys of 1 MiB, but returned other data"),
        (RejectsValuesLate, "values of 4 MiB, but raised OverflowError"),
    ],
)
def test_an_engine_with_low_limits_is_refused(
    store: type[MemoryStore], reason: str, durable: bool, tmp_path: Path
) -> None:
    with plugins_with(store, durable=durable) as plugins:
        with pytest.raises(ConfigError, match=f"the storage engine mine must take {reason}"):
            open_store(CONFIG, tmp_path if durable else None, plugins)
        assert list(tmp_path.iterdir()) == []
        try_out(plugins)
        assert reason in plugins.report()[0]["Errors"][0]


def test_the_trial_of_a_good_engine_leaves_nothing(tmp_path: Path) -> None:
    with plugins_with(MemoryStore, durable=True) as plugins:
        assert list(open_store(CONFIG, tmp_path, plugins).scan(b"")) == []
    assert list(tmp_path.iterdir()) == [tmp_path / "store"]
