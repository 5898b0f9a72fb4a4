"""The plugin that gives an agent the simulated store and the simulated log engines."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from registry.hooks import LogEngine, StorageEngine, hookimpl
from simulation.cluster.engine import ENGINES, RemoteLog
from simulation.cluster.store import SimulatedStore
from simulation.world.process import current_process

if TYPE_CHECKING:
    from simulation.cluster.agent import Agent


def _agent() -> Agent:
    return cast("Agent", current_process().host)


def _open_store(directory: Path) -> SimulatedStore:
    directory.mkdir(exist_ok=True)  # its birth time tells a server from a copy
    store = _agent().store = SimulatedStore(_agent().disk)
    return store


async def _open_log(engine: str, settings: object, name: str) -> RemoteLog:
    return RemoteLog(_agent().cluster.engines, engine, name)


@hookimpl
def registry_storage_engines() -> list[StorageEngine]:
    return [StorageEngine(name="simulated", open=_open_store)]


@hookimpl
def registry_log_engines() -> list[LogEngine]:
    open_log: Any = _open_log  # async, because a built-in plugin gets no thread
    return [LogEngine(name=name, open=partial(open_log, name)) for name in ENGINES]
