"""Compares the end of a server's log with the log in its engine."""

from collections.abc import Sequence

from msgspec.structs import replace

from registry.errors import EngineUnavailable
from registry.hooks import LogTrimmed
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.engine import records
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.history.engine_generation import EngineGenerations
from registry.raft.shell.engine.history.terms import has_other_terms
from registry.raft.shell.inbox import Inbox

#: How many entries are compared. One is not enough: two different histories can share a term, and
#: then have equal entries, such as barriers, at some indexes.
_COMPARED_ENTRIES = 32

MANUAL = 'see "If the engine loses entries" in engines.md'


class EntriesLost(EngineUnavailable):
    """The engine's log ends before this server's log: it has lost committed entries."""


class Comparison:
    """Compares the local log with the engine's, and records on disk if they have diverged."""

    def __init__(
        self,
        core: ExternalLogCore,
        disk: DiskLog,
        inbox: Inbox,
        engine: LogConnection,
        generations: EngineGenerations,
    ) -> None:
        self._core = core
        self._disk = disk
        self._inbox = inbox
        self._engine = engine
        self._generations = generations
        self._log_generation = core.config.log_generation
        self.offset = self._log_generation.seal.index - 1  # log index = engine position + offset
        self.end = 0  # the engine's last position, as `find_end` last found it
        core.differs_from_engine = disk.engine_notes.is_diverged

    async def compare(self, index: int) -> int:
        """Compare our log up to `index` with the engine's; see `History.compare`."""
        position = index - self.offset
        if not (found := await self._records_up_to(position)):
            end, _ = await self.find_end(position)
            raise EntriesLost(self._log_generation.engine, self._lost_text(end))
        await self._generations.validate()
        if not await self._agrees(position, found):
            self._set_diverged(True)
        elif records.is_gap(found[-1]) and not records.term_of(found[-1]):
            raise LogTrimmed
        else:
            self._set_diverged(False)
            self._core.matches_engine()
        self.validate_not_diverged()
        self._generations.matched()
        return records.checksum_of(found[-1])

    async def compare_terms(self) -> None:
        """Compare by terms only, because the engine has trimmed our last entry.

        Raises `EngineUnavailable` if the logs have diverged.
        """
        if await has_other_terms(self._engine, self._core.log):
            self._set_diverged(True)
        self.validate_not_diverged()

    async def _records_up_to(self, position: int) -> list[bytes]:
        """Read the last few records up to `position`; none if the engine's log ends earlier."""
        first = max(1, position - _COMPARED_ENTRIES + 1)
        found = list[bytes]()
        try:
            while first + len(found) <= position:
                if not (more := await self._engine.read(first + len(found))):
                    return []
                found += more
        except LogTrimmed:
            return list((await self._engine.read(position))[:1])
        return found[: position - first + 1]

    async def _agrees(self, position: int, found: Sequence[bytes]) -> bool:
        """Whether the local log matches `found`, the engine's records up to `position`."""
        if len(found) == position:
            await self._engine.validate_exists()
            found = found[1:]
        log = self._core.log
        for index, record in enumerate(found, self.offset + position - len(found) + 1):
            try:
                if not records.is_gap(record):
                    entry = records.decode_record(record)
                    if index >= log.first_index - 1 and not self._core.has_entry(entry):
                        return False
            except ValueError:
                raise self.damaged(index) from None
            if records.term_of(record) > (log.term(max(index, log.first_index - 1)) or 0):
                return False
        return True

    async def find_end(self, beyond: int) -> tuple[int, int]:
        """Find the engine's last record below position `beyond`: its position and checksum.

        Raises `EngineUnavailable` unless this server could continue the log from there.
        """
        low = 1
        high = beyond
        guess = self.end
        while low < high:
            guess = guess if low <= guess < high else (low + high) // 2
            try:
                count = len(await self._engine.read(guess))
                low, high = (guess + count, high) if count else (low, guess)
            except LogTrimmed:
                low = guess + 1
            guess = low if guess == self.end else 0
        end = self.end = min(low, beyond) - 1
        if not end:
            await self._engine.describe()
            self.validate_not_diverged()
            return 0, 0
        await self._generations.validate()
        if not (found := await self._records_up_to(end)):
            raise self._engine.error(f"the log at {self._engine.host} has changed during a read")
        if not await self._agrees(end, found):
            self._set_diverged(True)
        self.validate_not_diverged()
        return end, records.checksum_of(found[-1])

    def _lost_text(self, end: int) -> str:
        host = self._engine.host
        name = self._log_generation.name
        if not end:
            return f"{host} has no log {name}; all servers need settings for the same database"
        return f"the log at {host} has lost the entries after {self.offset + end}"

    def damaged(self, index: int) -> EngineUnavailable:
        where = f"its log {self._log_generation.name} at {self._engine.host}"
        return self._engine.error(f"{where} does not continue entry {index} correctly; {MANUAL}")

    def _set_diverged(self, is_diverged: bool) -> None:
        if is_diverged != self._core.differs_from_engine:
            self._disk.note(replace(self._disk.engine_notes, is_diverged=is_diverged))
            self._core.differs_from_engine = is_diverged
            self._inbox.submit(self._core.stop_if_diverged)

    def validate_not_diverged(self) -> None:
        if self._core.is_diverged:
            host = self._engine.host
            raise self._engine.error(f"the log at {host} is not this server's history; {MANUAL}")
