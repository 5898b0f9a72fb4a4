"""Small queries of the web UI, such as the number of keys and the waits for locks."""

from itertools import islice
from typing import Final, override

from registry.acl.permissions import Permissions
from registry.state import kv, locks
from registry.state.acl.declarations import any_token, rows_where, unfiltered
from registry.state.base import Query
from registry.state.lock_commands import KEYS_NAMED_MAX
from registry.state.memory_query import MemoryQuery, StateMemory
from registry.state.tables import rows_under
from registry.state.topics import kv_prefix_topic, kv_topic
from registry.storage.store import Reader

#: `KvCount` stops at this number of keys, because counting more would take too long.
COUNTED_MAX: Final = 10_000


class KvCount(Query[int], tag="kv-count", frozen=True, kw_only=True):
    """The number of keys, at most `COUNTED_MAX`."""

    waits_for = (kv_prefix_topic(b""),)

    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, int]:
        rows = rows_under(reader, kv.ENTRIES)
        if not permissions.allows_all("key", "read"):
            rows = (row for row in rows if permissions.allows("key", row[0], "read"))
        return kv.table_index(reader), sum(1 for _ in islice(rows, COUNTED_MAX))


class LockWaits(MemoryQuery[list[tuple[bytes, int]]], tag="lock-waits", frozen=True, kw_only=True):
    """Returns the keys that a session has locked, with the number of blocking reads on each.

    Clients wait for a lock with blocking reads, and so do holders to notice its loss. The answering
    server knows only its own blocking reads.
    """

    session: str

    authorize = any_token
    visible = rows_where(lambda permissions, row: permissions.allows("key", row[0], "read"))

    @override
    def find(self, memory: StateMemory, cluster_id: str) -> tuple[int, list[tuple[bytes, int]]]:
        keys = locks.held_keys(memory.reader, self.session, KEYS_NAMED_MAX)
        count_of = memory.topics.count
        return 0, [(key, count) for key in keys if (count := count_of(kv_topic(key)))]
