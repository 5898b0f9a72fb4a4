"""Reads the rows of a snapshot's `state.bin`, and labels them with Consul's type names.

`registry snapshot inspect` and `decode` read them without an agent.
"""

import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from functools import cache
from typing import IO, Any, Final, NamedTuple

import msgspec

from registry.agent.consul_import import ConsulImport, import_hook
from registry.agent.snapshot_file import Content as Content
from registry.agent.snapshot_file import is_consul_state, spool, unpack_archive
from registry.app.plugins import load_all
from registry.builtins import from_all_features, register_state
from registry.errors import Corrupt
from registry.http.endpoints.kv import entry_json
from registry.http.schemas.catalog_objects import show_record
from registry.runtime.background import Unthrottled
from registry.state import kv
from registry.state.backup.dump import read_dump
from registry.state.machine import SCHEMA
from registry.state.schema import declared_in
from registry.state.tables import Table
from registry.storage.keys import SEPARATOR
from registry.values.catalog import Check, Node, Service
from registry.values.consul_report import ConsulReport

#: The type shown for tables of indexes and bookkeeping. Their content is not shown.
INTERNAL: Final = "Internal"


@cache
def _tables() -> dict[bytes, Table[Any]]:
    """The tables whose rows are shown, by prefix."""
    register_state()
    tables = declared_in(SCHEMA.modules, Table)
    return {table.prefix: table for table in tables if table.snapshot_type}


class SnapshotRow(NamedTuple):
    type: str
    table: bytes
    key: bytes
    value: bytes

    @property
    def size_bytes(self) -> int:
        return len(self.table) + len(self.key) + len(self.value)

    @property
    def name(self) -> str:
        return self.key.decode("utf-8", "backslashreplace")

    def render(self) -> Any:
        """Return the row as JSON data. Not for `INTERNAL` rows. Raises `Corrupt`."""
        try:
            if self.table == kv.ENTRIES:
                return {"Key": self.name, **_plain(kv.decode_entry(self.value))}
            return _record(_tables()[self.table].decode(self.value))
        except msgspec.MsgspecError as error:
            raise Corrupt(f"cannot read a row of the type {self.type}: {error}") from error

    def as_entry(self) -> Any:
        """Return a row of the type "KVS" as the API shows a key. Raises `Corrupt`."""
        try:
            return msgspec.json.decode(entry_json(self.key, kv.decode_entry(self.value)))
        except msgspec.MsgspecError as error:
            raise Corrupt(f"cannot read the key {self.name}: {error}") from error


def read_state(archive: IO[bytes], state: IO[bytes]) -> ConsulReport | None:
    """Extract the state dump from the snapshot `archive` into the empty file `state`.

    `state` is rewound afterwards. A Consul snapshot is converted first. Returns the report of that
    conversion, or None for our own snapshots. Raises `SnapshotRefused`, `Corrupt`, `StorageError`
    and `OSError`.
    """
    meta = unpack_archive(archive, state, Unthrottled())
    register_state()
    if not is_consul_state(state):
        return None
    importing = next(iter(from_all_features(import_hook)), ConsulImport())
    with ExitStack() as stack:
        # Plugins are loaded only if the snapshot has auth methods.
        plugins = cache(lambda: stack.enter_context(closing(load_all())))
        dump, report = importing.convert_offline(state, meta, lambda: plugins().login_types())
    with dump:
        state.seek(0)
        state.truncate()
        shutil.copyfileobj(dump, state)
    state.seek(0)
    return report


def consul_report(archive: IO[bytes]) -> ConsulReport:
    """What a restore would do with the records in a snapshot file of Consul.

    It blocks, and must not run in the thread of an event loop. Auth methods may have the types of
    the installed plugins. Raises `Corrupt`, `StorageError` and `OSError`.
    """
    with spool() as state:
        report = read_state(archive, state)
    if report is None:
        raise Corrupt("this is not a snapshot of Consul")
    return report


def read_rows(chunks: Iterable[bytes]) -> Iterator[SnapshotRow]:
    """Yield all rows. Raises `Corrupt`."""
    types = {kv.ENTRIES: "KVS"} | {key: table.snapshot_type for key, table in _tables().items()}
    for key, value in read_dump(chunks):
        table, _, rest = key.partition(SEPARATOR)
        kind = types.get(table + SEPARATOR, INTERNAL)
        yield SnapshotRow(kind, table + SEPARATOR, rest, value)


def _record(record: Any) -> Any:
    if isinstance(record, Node):
        return show_record(record)
    if isinstance(record, Service | Check):
        return {"Node": record.node, type(record).__name__: show_record(record)}
    return _plain(record)


def _plain(value: Any) -> Any:
    """Convert a stored value to JSON data, with the names of fields in CamelCase."""
    if isinstance(value, msgspec.Struct):
        return {_camel(name): _plain(getattr(value, name)) for name in value.__struct_fields__}
    if isinstance(value, list | tuple):
        return list(map(_plain, value))
    return msgspec.to_builtins(value)


def _camel(name: str) -> str:
    return "".join(w.upper() if w in ("id", "ttl") else w.title() for w in name.split("_"))
