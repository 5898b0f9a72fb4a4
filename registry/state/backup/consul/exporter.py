"""`Exporter`, with which each feature writes its records into a snapshot for Consul.

Consul restores a snapshot in one transaction, so a single rejected record fails the restore. Consul
silently ignores unknown fields, even if a name differs only in letter case.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import IO, Any, Final, NamedTuple

import msgpack  # type: ignore[import-untyped]
import msgspec

from registry.runtime.background import Throttle
from registry.state.backup.consul.versions import Version, lacking_fields
from registry.state.backup.consul.versions import parse_version as parse_version
from registry.state.cluster import cluster_identity
from registry.state.tables import Table
from registry.storage.store import Reader
from registry.values.consul_report import ConsulReport, add_finding
from registry.values.proxy_settings import Setting, Settings
from registry.values.text.api_names import api_name
from registry.values.text.durations import parse_duration

_INDEX_RECORD: Final = 16

#: Consul's Go field names that cannot be derived from our names.
_GO_NAMES: Final = {"h2ping": "H2PING"}

#: Fields that are only labels: a record still works in a Consul version that lacks them.
_LABELS: Final = ("Token.Name", "AclAuthMethod.DisplayName")


class Target(NamedTuple):
    """The Consul for which a snapshot is written."""

    version: Version
    #: Whether to leave out the `serfHealth` checks. If a node has this check but is not in the
    #: gossip pool, Consul removes the node and ends its sessions. Consul adds the check again when
    #: the node joins.
    omits_serf_health: bool = False


class Exporter:
    """Writes one `state.bin` from the state in `reader`, whose index is `index`."""

    def __init__(
        self, reader: Reader, index: int, file: IO[bytes], target: Target, throttle: Throttle
    ) -> None:
        self.reader = reader
        self.index = index
        self.target = target
        self.throttle = throttle
        self.report = ConsulReport()
        # JSON settings may have integers beyond 64 bits; `default` writes them as floats.
        self.pack = msgpack.Packer(use_bin_type=False, default=float).pack
        self._file = file
        self._lacking = lacking_fields(target.version)
        self._subject = "", ""
        file.write(self.pack({"LastIndex": index}))

    def is_before(self, *version: int) -> bool:
        return self.target.version < version

    @property
    def is_secondary(self) -> bool:
        """Whether the state is from a secondary datacenter. Always False without ACLs."""
        return bool(cluster_identity(self.reader).primary_origin)

    def scan[Record: msgspec.Struct](self, table: Table[Record], *parts: str) -> Iterator[Record]:
        return self.throttle.through(table.scan(self.reader, *parts), items_per_look=1)

    def write(self, record_type: int, value: Any) -> None:
        self._file.write(record_type.to_bytes() + self.pack(value))

    def write_index(self, name: str, index: int = 0) -> None:
        """Set the index of one of Consul's tables, by default to the snapshot's index.

        Call it after writing the table's records, because restoring them would lower the index.
        """
        self.write(_INDEX_RECORD, {"Key": name, "Value": index or self.index})

    @contextmanager
    def record(self, kind: str, name: str) -> Iterator[None]:
        """Wrap the export of one record: count it, and attach warnings in the block to it.

        `kind` (a plural noun) and `name` may appear in the report, so `name` must not be a secret.
        """
        self._subject = kind, name
        yield
        self.count(kind)

    def count(self, kind: str) -> None:
        self.report.taken[kind] = self.report.taken.get(kind, 0) + 1

    def warn(self, reason: str) -> None:
        """Add a warning to the report, about the record that is being exported."""
        kind, name = self._subject
        add_finding(self.report.warnings, kind, reason, name)

    def lose(self, reason: str) -> None:
        """Report that part of the record being exported is left out, or will not work in Consul."""
        self.skip(*self._subject, reason)

    def skip(self, kind: str, name: str, reason: str) -> None:
        add_finding(self.report.skipped, kind, reason, name)

    def fields(self, record: msgspec.Struct, *without: str) -> dict[str, Any]:
        """Return a record's fields under Consul's Go names.

        Fields that the target version lacks are left out and reported.
        """
        owner = type(record).__name__
        found = {}
        for name in record.__struct_fields__:
            value = getattr(record, name)
            if name in without or value is None or value == "":
                continue
            if self._has_field(owner, go_name := _go_name(name), value):
                found[go_name] = self._value(value)
        return found

    def _value(self, value: Any) -> Any:
        if isinstance(value, msgspec.Struct):
            return self.fields(value)
        if isinstance(value, tuple):
            return list(map(self._value, value))
        if isinstance(value, dict):
            return {key: self._value(each) for key, each in value.items()}
        return value

    def settings(self, owner: str, table: tuple[Setting, ...], given: Settings) -> dict[str, Any]:
        """Convert service mesh settings to Consul's format, omitting fields that it lacks."""
        return {
            field.name: self._setting(field, value)
            for field in table
            if (value := given.get(field.name)) is not None
            and self._has_field(owner, field.name, value)
        }

    def _setting(self, field: Setting, value: Any) -> Any:
        def one(item: Any) -> Any:
            if field.fields:
                return self.settings(field.kind, field.fields, item or {})
            is_duration = field.kind in ("duration", "nanoseconds") and isinstance(item, str)
            return parse_duration(item) if is_duration else item

        if field.many == "[":
            return list(map(one, value))
        return {key: one(item) for key, item in value.items()} if field.many else one(value)

    def _has_field(self, owner: str, name: str, value: Any) -> bool:
        is_lacking = f"{owner}.{name}" in self._lacking
        if is_lacking and value:
            report = self.warn if f"{owner}.{name}" in _LABELS else self.lose
            report(f"written without the field {name}, which this Consul lacks")
        return not is_lacking


@cache
def _go_name(name: str) -> str:
    return _GO_NAMES.get(name) or api_name(name)
