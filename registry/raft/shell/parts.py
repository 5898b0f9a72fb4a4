"""The shell's dependencies, including the interfaces of the state machine and the transport."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Protocol

from registry.errors import Rejected
from registry.hooks import ExternalLog
from registry.raft.messages import AnyMessage, Configuration, Entry
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.settings import RaftSettings
from registry.raft.shell.snapshots import SnapshotStore
from registry.runtime.background import Throttle
from registry.storage.store import Snapshot, Staged, Store
from registry.values.telemetry.recorder import NullRecorder, Recorder


class Machine(Protocol):
    """Applies committed entries. Implemented by `registry.state.machine.StateMachine`."""

    @property
    def applied_index(self) -> int:
        """Index of the last entry whose effect is in the store."""
        ...

    def apply(self, entries: Sequence[Entry]) -> list[Any]:
        """Apply committed entries in one write. Returns each result, or None for a non-command."""
        ...

    def first_slow_entry(self, entries: Sequence[Entry]) -> int:
        """Position of the first entry that must be prepared; `len(entries)` if there is none."""
        ...

    def preparation(self, entry: Entry) -> Callable[[Throttle], object] | None:
        """A function to run in the background before `entry` is applied, so that applying takes
        only milliseconds; None if not needed. All entries before it must be applied already."""
        ...

    def dump(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Yield the state in a store snapshot as chunks of bytes. Called in a thread."""
        ...

    def prepare(self, chunks: Iterable[bytes]) -> Staged:
        """Stage the state from a dump, for `install`. Called in a thread while entries are applied.
        Raises `Corrupt` or `StorageError`, which leave the current state unchanged."""
        ...

    def install(self, prepared: Staged) -> None:
        """Replace the whole state, including the applied index, within milliseconds."""
        ...

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Do `prepare` and `install` in one call."""
        ...


class Transport(Protocol):
    """Sends messages to peers. Each peer has a bounded queue, which drops the excess (R-5).

    Raft tolerates lost messages, so a transport never blocks and never raises.
    """

    def set_peers(self, configuration: Configuration) -> None:
        """Set the peers and their addresses, at start and after each configuration change."""
        ...

    def send(self, messages: Sequence[AnyMessage]) -> None:
        """Queue messages, in order per receiver. Never blocks; messages may be lost."""
        ...


#: Opens a log, given the names of its engine and of the log.
OpenLog = Callable[[str, str], Awaitable[ExternalLog]]


async def open_no_log(engine: str, name: str) -> ExternalLog:
    raise Rejected("this server has no plugins")


@dataclass(frozen=True, slots=True)
class LocalNode:
    """Facts about this server's agent, which other servers learn through the log engine."""

    name: str = ""
    #: Whether any agent answers this server's gossip probes.
    has_gossip: Callable[[], bool] = lambda: False
    address: str = ""  # "ip:port" of its RPC listener
    #: When the server's data directory was created (`registry.storage.birth_time`).
    born_at: int = 0
    cluster_name: str = "dc1"


@dataclass(frozen=True, slots=True)
class ShellParts:
    """A server's identity, its stores, its connection to the peers and its limits."""

    server_id: str
    store: Store
    log: DiskLog
    machine: Machine
    snapshots: SnapshotStore
    transport: Transport
    settings: RaftSettings
    rng: random.Random
    open_log: OpenLog = open_no_log
    recorder: Recorder = field(default_factory=NullRecorder)
    node: LocalNode = field(default_factory=LocalNode, kw_only=True)
    #: Maps a server id to its name, for logs and errors.
    name_of: Callable[[str], str] = field(default=str, kw_only=True)
    #: Set while this server is connected well enough to declare silent agents failed.
    can_detect_failures: asyncio.Event = field(default_factory=asyncio.Event, kw_only=True)
    #: Snapshots are written and read in this single thread, never on the event loop.
    executor: ThreadPoolExecutor = field(
        default_factory=lambda: ThreadPoolExecutor(1, thread_name_prefix="raft-snapshot")
    )

    def seconds(self, ticks: int) -> float:
        return ticks * self.settings.tick_ms / 1000
