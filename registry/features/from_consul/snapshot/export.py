"""Writes our state as a snapshot of Consul. Both functions block, and raise `StorageError`."""

from collections import Counter
from dataclasses import replace
from typing import IO, Any, Final

from registry.agent.snapshot_file import STATE_BYTES_MAX, chunks, spool, write_archive
from registry.features.from_consul.snapshot import tables
from registry.features.from_consul.snapshot.scratch import ScratchStore, scratch_store
from registry.runtime.background import Throttle
from registry.state.backup.consul.exporter import Exporter, Target
from registry.state.backup.consul.importer import ConsulRecords
from registry.state.backup.dump import StateDump, read_dump
from registry.state.machine import SCHEMA
from registry.state.schema import declared_in
from registry.storage.keys import SEPARATOR, STATE
from registry.storage.store import Batch
from registry.values.consul_report import ConsulReport

_BATCH_BYTES: Final = 128 << 10


def write_consul_archive(
    target: Target, dump: StateDump, servers: list[dict[str, Any]], throttle: Throttle
) -> IO[bytes]:
    """Write a snapshot archive for Consul. Consul ignores the extra `Report` in `meta.json`."""
    with spool() as state:
        with dump:
            report = write_state(dump, state, target, throttle)
        state.seek(0)
        converted = replace(dump, chunks=chunks(state), close=state.close)
        return write_archive(converted, servers, throttle, Report=report)


def write_state(
    dump: StateDump, file: IO[bytes], target: Target, throttle: Throttle
) -> ConsulReport:
    """Write `state.bin`. Equal dumps give equal bytes. The caller closes the dump."""
    with scratch_store(2 * STATE_BYTES_MAX) as store:
        exporter = Exporter(store, dump.index, file, target, throttle)
        _load(dump, store, exporter)
        for each in declared_in(SCHEMA.modules, ConsulRecords):
            each.write(exporter)
    return exporter.report


def _load(dump: StateDump, store: ScratchStore, exporter: Exporter) -> None:
    """Load the tables that the export needs into `store`, and report the rows of other tables."""
    batch = Batch()
    size = 0
    history = Counter[str]()
    for key, value in exporter.throttle.through(read_dump(dump.chunks)):
        prefix, _, row = key.partition(SEPARATOR)
        if (table := prefix.removeprefix(STATE).decode()) in tables.READ:
            batch.put(key, value)
            if (size := size + len(key) + len(value)) >= _BATCH_BYTES:
                store.write(batch)
                batch = Batch()
                size = 0
        elif table in tables.HISTORY:
            history[tables.HISTORY[table]] += 1
        elif table in tables.LOST:
            kind, reason = tables.LOST[table]
            name = b"/".join(filter(None, row.split(SEPARATOR))).decode(errors="replace")
            exporter.skip(kind, name, reason)
        elif table not in tables.BOOKKEEPING:
            exporter.skip("unknown rows", "", f"this agent is too old for the table {table}")
    store.write(batch)
    exporter.report.not_needed.update(history)
