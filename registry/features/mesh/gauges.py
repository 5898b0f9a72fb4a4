"""The gauge `state.config_entries`."""

from collections.abc import Iterator

from registry.agent.telemetry.state_counts import StateGauge
from registry.features.mesh.entries import ENTRIES, ENTRY_KINDS
from registry.state.tables import rows_under
from registry.storage.store import Reader


def entry_gauges(reader: Reader) -> Iterator[StateGauge]:
    """The number of entries of each kind."""
    for kind in ENTRY_KINDS:
        count = sum(1 for _ in rows_under(reader, ENTRIES.key(kind)))
        yield StateGauge("state.config_entries", count, {"kind": kind})
