"""One replica of the state in memory, driven by the test: takes commands, returns results."""

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from registry.raft.messages import Entry, EntryKind
from registry.server.skipped_entries import log_failure
from registry.state.backup.dump import STATE_STOP, BadDump, read_dump
from registry.state.backup.restore import CHUNK_BYTES, StageChunk, SwitchState, chained
from registry.state.backup.rows import BadRow, RowReader
from registry.state.base import Command, Query, Refused
from registry.state.level import FEATURE_LEVEL, RaiseLevel
from registry.state.machine import SCHEMA, StateMachine, encode_command
from registry.state.topics import Topic, feed_topic
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.storage.store import Reader, Store

#: The initial time of a replica: milliseconds since 1970, a day in 2023.
START_MS = 1_700_000_000_000


class Replica:
    """A state machine with its log. The time changes only when a test sets `now_ms`."""

    def __init__(self, store: Store | None = None) -> None:
        self.machine = StateMachine(store or MemoryStore(), report=log_failure)
        self.now_ms = START_MS
        #: Every entry applied by `apply`, for replaying on another replica.
        self.log: list[Entry] = []

    @property
    def index(self) -> int:
        return self.machine.applied_index

    def apply[T](self, command: Command[T]) -> T | Refused:
        """Stamp one command, apply it at the next index, and return its result."""
        result: T | Refused = self.apply_all([command])[0]
        return result

    def apply_all(self, commands: Sequence[Command]) -> list[Any]:
        """Apply commands as one committed batch."""
        entries = [
            Entry(index, 1, EntryKind.COMMAND, encode_command(command.stamped(self.now_ms)))
            for index, command in enumerate(commands, self.index + 1)
        ]
        self.log += entries
        return self.machine.apply(entries)

    def ask(self, query: Query) -> Any:
        """Return the result of a query without its index."""
        return query.run(self.machine.reader)[1]

    def index_of(self, query: Query) -> int:
        return query.run(self.machine.reader)[0]

    def dump(self) -> bytes:
        """Return the whole state in the format of a snapshot."""
        snapshot = self.machine.snapshot()
        try:
            return b"".join(self.machine.dump(snapshot))
        finally:
            snapshot.close()

    def stage(self, dump: bytes, chunk_bytes: int = CHUNK_BYTES) -> SwitchState:
        """Apply the chunks of a dump, and return the command that restores it."""
        digest = b""
        for number, at in enumerate(range(0, len(dump), chunk_bytes)):
            chunk = dump[at : at + chunk_bytes]
            assert self.apply(StageChunk(number=number, data=chunk)) is None
            digest = chained(digest, chunk)
        rows = RowReader(SCHEMA.modules)
        with suppress(BadDump, BadRow):  # the test may want the switch to refuse it
            list(rows.validate_rows(read_dump([dump])))
        return SwitchState(digest=digest, highest_index=rows.highest_index)

    def restore(self, dump: bytes) -> Any:
        """Restore a dump as an operator does, and return the result of the last command."""
        return self.apply(self.stage(dump))

    def checksum(self) -> str:
        return checksum(self.machine.reader)


def newest_replica(store: Store | None = None) -> Replica:
    """A replica whose state has the feature level of this version."""
    replica = Replica(store)
    replica.apply(RaiseLevel(to=FEATURE_LEVEL))
    return replica


def key_topics(topics: frozenset[Topic]) -> set[Topic]:
    """The topics of a write, without those of feeds such as the timeline."""
    return {each for each in topics if each[0] != feed_topic("")[0]}


def checksum(reader: Reader) -> str:
    """SHA-256 of the state that `reader` sees. Servers with the same log have the same one."""
    return hashlib.sha256(repr(list(reader.scan(STATE, STATE_STOP))).encode()).hexdigest()


class RowCounter:
    """A reader that counts the rows that a query reads."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self.rows = 0

    def get(self, key: bytes) -> bytes | None:
        self.rows += 1
        return self._reader.get(key)

    def scan(self, *bounds: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for row in self._reader.scan(*bounds, **options):
            self.rows += 1
            yield row
