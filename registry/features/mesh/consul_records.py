"""Converts the configuration entries of a Consul snapshot. Those of other kinds are skipped."""

import io
from typing import Any, Final

from registry.features.mesh.entries import ENTRIES, ENTRY_KINDS, read_entry, store_entry
from registry.features.mesh.settings import SETTINGS
from registry.state.backup.consul.exporter import Exporter
from registry.state.backup.consul.fields import Fields, plain
from registry.state.backup.consul.importer import ConsulRecords, Importer, RecordSkipped
from registry.state.backup.consul.stream import BadRecord, RecordStream
from registry.values.consul_report import add_finding
from registry.values.text.quote import quote

_ENTRY: Final = 22


def _entry(importer: Importer, record: Any) -> None:
    """Import an entry. Its record holds two encoded values: the kind, and the write request."""
    if not isinstance(record, bytes):
        raise BadRecord("a configuration entry is not bytes")
    stream = RecordStream(io.BytesIO(record))
    if (kind := plain(stream.value())) not in ENTRY_KINDS:
        reason = f"no service mesh for the kind {quote(str(kind)[:64])}"
        add_finding(importer.report.skipped, "configuration entries", reason)
        return
    given = Fields(stream.value()).pop("Entry")
    if isinstance(given, bytes):  # proxy defaults have a second layer of encoding
        given = RecordStream(io.BytesIO(given)).value()
    fields = Fields(given)
    with importer.record("configuration entries", f"{kind}/{plain(fields.peek('Name'))}", fields):
        fields.ignore("Hash")
        if kind == "proxy-defaults":
            fields.ignore("Protocol")  # Consul derives it from `Config`
        try:
            entry = read_entry({**fields.settings(SETTINGS[kind]), "Kind": kind})
        except ValueError as error:
            raise RecordSkipped(str(error)) from None
        store_entry(importer.tx, entry, None)


def _write(exporter: Exporter) -> None:
    for entry in exporter.scan(ENTRIES):
        kind = entry.kind
        name = f"{entry.kind}/{entry.name}"
        if kind.endswith("-gateway") and exporter.is_before(1, 8):
            exporter.skip("configuration entries", name, "this Consul has no such gateways")
            continue
        with exporter.record("configuration entries", name):
            fields = exporter.settings(kind, SETTINGS[kind], entry.settings)
            fields |= exporter.fields(entry, "settings")
            if isinstance(protocol := fields.get("Config", {}).get("protocol"), str):
                fields["Protocol"] = protocol
            request = {"Entry": exporter.pack(fields) if kind == "proxy-defaults" else fields}
            exporter.write(_ENTRY, exporter.pack(kind) + exporter.pack(request))
            if exporter.is_secondary:
                exporter.warn("Consul's replication replaces them with the primary datacenter's")
    for table in "config-entries", "gateway-services":
        exporter.write_index(table)


CONSUL_RECORDS: Final = ConsulRecords({_ENTRY: _entry}, write=_write)
