"""Prepares the store of a server that may have run version 1.0 (`registry.state.retired`)."""

from __future__ import annotations

from registry.raft.shell.disk import DiskLog
from registry.state.level import RELEASE_LEVEL, state_level
from registry.state.retired.names import retired_tag, validate_no_canary
from registry.storage.store import Store

#: How many bytes of entries are read at a time.
_READ_BYTES = 8 << 20


def continue_from_1_0(store: Store, applied_index: int) -> None:
    """Cut the retired commands that 1.0 has applied off the log. No driver may run yet.

    A server that joins later could not apply them, and now gets a snapshot. Raises
    `NeedsFormerVersion` if other servers may be watching a canary.
    """
    if state_level(store) >= RELEASE_LEVEL or (log := DiskLog(store)).pending_install:
        return
    if len(log.configuration.servers) > 1:
        validate_no_canary(store)
    start, stop = log.first_index(), min(applied_index, log.last_index()) + 1
    while entries := log.entries(start, stop, _READ_BYTES):
        if retired := [each.index for each in entries if retired_tag(each.data)]:
            log.compact(retired[-1])
        start = entries[-1].index + 1
