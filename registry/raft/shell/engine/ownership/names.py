"""Maps cluster names to logs, so that a server without data can find its cluster's log.

The records are items of the special log `names`. A record only points to a log; whether that log is
still in use is read from the log itself. So an outdated record cannot revive a log that its cluster
has left. All calls may raise `EngineUnavailable`.
"""

from contextlib import aclosing, suppress

import msgspec

from registry.hooks import LogTrimmed
from registry.raft.membership import decode_configuration
from registry.raft.messages import Configuration, Entry, EntryKind
from registry.raft.shell.engine import records
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.snapshots.items import Manifest, read_manifest
from registry.raft.shell.parts import ShellParts
from registry.values.wire.format import FORMAT, format_error

NAMES_LOG = "names"


class NameRecord(msgspec.Struct, frozen=True):
    """The log and the cluster that a name points to. Stored in the engine as JSON."""

    log: str
    cluster_id: str
    format: int = FORMAT


class _AnyNameRecord(NameRecord, frozen=True):
    """A `NameRecord` for decoding: a record from an earlier build has no format, and gets 0."""

    format: int = 0


class LogEnd(msgspec.Struct, frozen=True):
    """The last record of a log, and the configuration that is in effect after it."""

    position: int
    checksum: int
    configuration: Configuration


async def read_end(
    engine: LogConnection, manifest: Manifest, known: LogEnd | None = None
) -> LogEnd:
    """Find the end of a log, reading from its snapshot or from the `known` earlier end."""
    try:
        if known is None:
            found = await engine.read(manifest.position)
            checksum = records.checksum_of(found[0])
            known = LogEnd(manifest.position, checksum, manifest.meta.configuration)
        while found := await engine.read(known.position + 1):
            entries = records.decode_records(found, known.checksum)
            configuration = _latest_configuration(entries) or known.configuration
            checksum = records.checksum_of(found[-1])
            known = LogEnd(known.position + len(found), checksum, configuration)
    except LogTrimmed, IndexError, ValueError:
        raise engine.error("the entries after its snapshot are missing or corrupt") from None
    return known


def _latest_configuration(entries: list[Entry]) -> Configuration | None:
    found = [entry for entry in entries if entry.kind is EntryKind.CONFIGURATION]
    return decode_configuration(found[-1]) if found else None


async def length_up_to_two(engine: LogConnection) -> int:
    """0 if the log does not exist, 1 if it has only its first record, and 2 if it has entries."""
    with suppress(LogTrimmed):
        if not await engine.read(2):
            return len(await engine.read(1))
    return 2


async def is_in_use(engine: LogConnection) -> bool:
    """Whether the log has entries, and its cluster has not migrated away from it."""
    if await length_up_to_two(engine) < 2:
        return False
    if (manifest := await read_manifest(engine)) is None:
        return True
    end = await read_end(engine, manifest)
    return end.configuration.log_generation == manifest.meta.configuration.log_generation


class ClusterName:
    """Reads and writes the engine's record that maps our cluster's name to a log. Use it with
    `aclosing`."""

    def __init__(self, parts: ShellParts, engine: str, limit_s: float) -> None:
        self._parts = parts
        self._engine = engine
        self._limit_s = limit_s
        self._names = LogConnection(parts.open_log, engine, NAMES_LOG, limit_s)
        self.text = parts.node.cluster_name
        self._key = self.text.replace("_", ".")
        self._version = 0

    def connect(self, log: str) -> aclosing[LogConnection]:
        return aclosing(LogConnection(self._parts.open_log, self._engine, log, self._limit_s))

    async def read(self) -> NameRecord | None:
        """Return the record, or None. Raises if its cluster has an incompatible format."""
        found, self._version = await self._names.get_json(self._key, _AnyNameRecord)
        if found and (error := format_error(found.format)):
            raise self._names.error(f'choose another log_engine_name: "{self.text}" {error}')
        return found and NameRecord(found.log, found.cluster_id)

    async def write(self, record: NameRecord) -> None:
        """Replace the record. Raises if another server has changed it since our last `read`."""
        if not await self._names.put_json(self._key, record, version=self._version):
            raise self._names.error(f'another server has just taken the name "{self.text}"')

    async def conflict(self, record: NameRecord | None, cluster_id: str) -> str:
        """Return an error text if `record` assigns our name to another cluster's log that is still
        in use, and "" otherwise."""
        if record is None or record.cluster_id == cluster_id:
            return ""
        async with self.connect(record.log) as engine:
            if not await is_in_use(engine):
                return ""
        return (
            f'the name "{self.text}" belongs to the log {record.log}; give this cluster its own '
            "log_engine_name, or delete that log if no cluster needs it"
        )

    async def aclose(self) -> None:
        await self._names.aclose()
