"""Describes faulty files for the leader, which shows them in `status`, `why` and the UI."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, islice, zip_longest

from registry.api_objects.diagnostics import BlockedRecord
from registry.calls.syncs import BLOCKED_MAX, FILE_KIND, TEXT_MAX
from registry.config.files import FileFault
from registry.errors import escape_bytes


def blocked_files(faults: Sequence[FileFault]) -> tuple[BlockedRecord, ...]:
    """Return a record for each service of each file. Files take turns, because room is limited."""
    in_turns = chain.from_iterable(zip_longest(*map(_records, faults)))
    return tuple(islice(filter(None, in_turns), BLOCKED_MAX))


def _records(fault: FileFault) -> Iterator[BlockedRecord]:
    error = fault.errors[0]
    # The error's reason may quote a secret, so only the agent's log has it.
    what = f"has a mistake at {escape_bytes(error.field)}" if error.field else "cannot be loaded"
    place = (error.file or "the configuration")[-TEXT_MAX:]
    text = f"{what}: {fault.effect}"[:TEXT_MAX]
    for service in fault.services or ("",):
        yield BlockedRecord("", FILE_KIND, place, service[:TEXT_MAX], "rejected", text)
