"""Converts Consul's `state.bin`, record by record."""

from collections.abc import Iterable
from types import ModuleType
from typing import IO, Final

from registry.errors import Corrupt
from registry.features.from_consul.snapshot.scratch import ScratchStore
from registry.runtime.background import Throttle
from registry.state.backup.consul.fields import Fields
from registry.state.backup.consul.importer import (
    ConsulRecords,
    Destination,
    Importer,
    ImportTransaction,
)
from registry.state.backup.consul.stream import BadRecord, RecordStream
from registry.state.schema import declared_in
from registry.state.tables import INDEX_MAX
from registry.values.consul_report import ConsulReport, add_finding

#: Flush after this many bytes of records, because pending changes take many times that much memory.
_BATCH_BYTES: Final = 128 << 10

#: The throttle checks the time only once per this many records, because a check costs a tenth as
#: much as importing a key.
_RECORDS_PER_LOOK: Final = 4

#: Record types that are not imported. Tombstones are not needed, because after a restore every
#: answer has at least the restore's index.
_NOT_NEEDED: Final = {
    5: "tombstones",
    29: "lists of unfinished writes",
    31: "system metadata",
    34: "system metadata",
    69: "partitions",  # records in a partition other than the default are refused
}

_NO_MESH = "no service mesh"
_NO_PEERING = "no peering"
#: Records of these types are skipped without decoding, since some have private keys.
_SKIPPED: Final = {
    10: ("network areas", "a feature of Consul Enterprise"),
    12: ("intentions", _NO_MESH),
    **dict.fromkeys((13, 14, 15, 21), ("records of the mesh's CA", _NO_MESH)),
    30: ("federation states", _NO_MESH),
    **dict.fromkeys((32, 33, 43), ("virtual IPs", _NO_MESH)),
    **dict.fromkeys((35, 38, 40), ("records of peerings", _NO_PEERING)),
    42: ("resources", "no v2 resource API"),
}


def convert_state(
    state: IO[bytes],
    store: ScratchStore,
    modules: Iterable[ModuleType],
    destination: Destination,
    *,
    index: int,
    now_ms: int,
    throttle: Throttle,
) -> ConsulReport:
    """Convert the records of `state`, and write them into the empty `store`.

    The caller must discard the store if the report lists a refused record. `modules` are the
    schema's modules, which declare the converters. `index` is the snapshot's index. Raises
    `Corrupt` if the data is damaged.
    """
    declared = declared_in(modules, ConsulRecords)
    converters = {kind: convert for each in declared for kind, convert in each.converters.items()}
    stream = RecordStream(state)
    index = max(index, _last_index(stream))
    if index >= INDEX_MAX:
        raise Corrupt(f"the index {index} is too high")
    importer = Importer(ImportTransaction(store, index, now_ms), destination, ConsulReport())
    # Record the snapshot's index in a row, so that the restore gets a higher index.
    importer.tx.mark_changed("consul-snapshot")
    written = 0
    kinds = throttle.through(iter(stream.next_type, None), items_per_look=_RECORDS_PER_LOOK)
    for number, kind in enumerate(kinds, 1):
        try:
            if convert := converters.get(kind):
                convert(importer, stream.value())
            else:
                stream.skip()
                _note_skipped(importer.report, kind)
        except BadRecord as error:
            raise Corrupt(f"record {number} of state.bin (type {kind}): {error}") from None
        if stream.position - written >= _BATCH_BYTES:
            store.write(importer.tx.batch())
            importer.tx, written = ImportTransaction(store, index, now_ms), stream.position
            throttle.step()
    for each in declared:
        each.finish(importer, throttle)
    store.write(importer.tx.batch())
    return importer.report


def _last_index(stream: RecordStream) -> int:
    try:
        return Fields(stream.value()).unsigned("LastIndex")
    except BadRecord as error:
        raise Corrupt(f"the header of state.bin: {error}") from None


def _note_skipped(report: ConsulReport, kind: int) -> None:
    if noun := _NOT_NEEDED.get(kind):
        report.not_needed[noun] = report.not_needed.get(noun, 0) + 1
    else:
        unknown = f"records of type {kind}", "this version does not know the type"
        add_finding(report.skipped, *_SKIPPED.get(kind, unknown))
