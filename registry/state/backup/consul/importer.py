"""`Importer`, with which each feature converts its records from a Consul snapshot."""

from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, override

import msgspec

from registry.errors import Rejected
from registry.hooks import LoginType
from registry.runtime.background import Throttle
from registry.state.backup.consul.exporter import Exporter
from registry.state.backup.consul.fields import Fields
from registry.state.backup.consul.stream import BadRecord
from registry.state.base import Refused, Transaction
from registry.state.tables import INDEX_MAX
from registry.storage.store import Reader
from registry.values.consul_report import ConsulReport, add_finding
from registry.values.fields.absent_features import DEFAULT_SCOPE
from registry.values.text.quote import quote


class Destination(msgspec.Struct, frozen=True):
    """The cluster for which a snapshot is converted."""

    #: Used for nodes without a datacenter, which old versions of Consul do not save.
    datacenter: str
    login_types: Callable[[], Sequence[LoginType]]
    #: Runs a coroutine from the converting thread, and returns its result.
    wait: Callable[[Coroutine[Any, Any, Any]], Any]


class RecordSkipped(Rejected):
    """Raise this inside `Importer.record` to leave the record out. Its text is the reason."""


class RecordRefused(Rejected):
    """Raise this inside `Importer.record` to refuse the whole snapshot. Its text is the reason."""


def refuse_on(error: object) -> None:
    """Raise `RecordRefused` if `error` is a `Refused` or a non-empty string."""
    if isinstance(error, Refused):
        raise RecordRefused(error.reason)
    if error and isinstance(error, str):
        raise RecordRefused(error)


class ImportTransaction(Transaction):
    """A transaction in which commands give their records the indexes that they had in Consul."""

    __slots__ = ("record_indexes",)

    def __init__(self, below: Reader, index: int, now_ms: int) -> None:
        super().__init__(below, index, now_ms)
        self.record_indexes = index, index

    @override
    def with_indexes[Record: msgspec.Struct](self, new: Record, old: Any) -> Record:
        created, modified = self.record_indexes
        return msgspec.structs.replace(new, create_index=created, modify_index=modified)


@dataclass(slots=True)
class Importer:
    """The state of one snapshot's conversion. Do not cache `tx`: it changes between records."""

    tx: ImportTransaction
    destination: Destination
    report: ConsulReport

    @contextmanager
    def record(
        self, kind: str, name: str, fields: Fields, *, exact: bool = False
    ) -> Iterator[None]:
        """Wrap the conversion of one record, and add the outcome to the report.

        The `with` block reads `fields`. An unknown field causes a warning, or with `exact` a
        refusal. `kind` (a plural noun) and `name` may appear in the report, so `name` must not be a
        secret.
        """
        report = self.report
        self.tx.record_indexes = self.indexes(
            fields.unsigned("CreateIndex"), fields.unsigned("ModifyIndex")
        )
        try:
            try:
                yield
            # Even after an error, report an Enterprise namespace instead: namespaces may be the
            # reason why two records have the same name.
            finally:
                _validate_scopes(fields)
            if exact and fields.unknown:
                raise RecordRefused(f"the field {min(fields.unknown)} is not supported")
        except RecordSkipped as reason:
            add_finding(report.skipped, kind, str(reason), name)
        except RecordRefused as reason:
            add_finding(report.refused, kind, str(reason), name)
        else:
            self.count(kind)
            for field in sorted(fields.unknown):
                self.warn(kind, name, f"taken without the field {field}")

    def indexes(self, created: int, modified: int) -> tuple[int, int]:
        """Validate a record's two indexes, and replace 0 by the transaction's index.

        Old versions of Consul save nodes without indexes.
        """
        if created > INDEX_MAX or modified > INDEX_MAX:
            raise BadRecord("its index is too high")
        return created or self.tx.index, modified or self.tx.index

    def count(self, kind: str) -> None:
        self.report.taken[kind] = self.report.taken.get(kind, 0) + 1

    def warn(self, kind: str, name: str, reason: str) -> None:
        add_finding(self.report.warnings, kind, reason, name)


def _validate_scopes(fields: Fields) -> None:
    if others := fields.scopes - {DEFAULT_SCOPE}:
        raise RecordRefused(
            f"the namespace or partition is {quote(min(others))}, "
            f"and only {quote(DEFAULT_SCOPE)} is supported"
        )


class ConsulRecords(msgspec.Struct, frozen=True):
    """Declares how a state module converts its records from and to a Consul snapshot."""

    #: Consul's number for a record type -> the function that imports such a record. The function
    #: gets the decoded value, and may raise `BadRecord`.
    converters: Mapping[int, Callable[[Importer, Any], None]]
    #: Writes the module's records into a snapshot for Consul.
    write: Callable[[Exporter], None]
    #: Called once after all records of a snapshot were imported.
    finish: Callable[[Importer, Throttle], None] = lambda importer, throttle: None
