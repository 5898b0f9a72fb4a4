"""The sizes that every store must take, and a trial that finds an engine with lower limits.

Clients choose the names from which keys are built. A write is committed before it is applied, and
a server cannot skip it without differing from the others. So a key that the store rejects would
stop the server, and again at each restart.
"""

from contextlib import suppress

from registry.errors import DiskFull
from registry.storage.keys import META
from registry.storage.store import Batch, Store

#: Far more than a client's longest name, even if it is escaped and joined with other names.
KEY_BYTES = 1 << 20
#: Room for the largest call to a server, as an entry of the log.
VALUE_BYTES = 4 << 20


def sizes_error(store: Store) -> str | None:
    """Write the longest keys and a large value, and close the store. Returns an error or None.

    Use a store that can be thrown away, because a failed write may ruin it. Raises `DiskFull`.
    """
    try:
        return _first_error(store)
    finally:
        with suppress(Exception):  # closing may repeat the failed write
            store.close()


def _first_error(store: Store) -> str | None:
    start = META + b"trial".ljust(KEY_BYTES - 2, b"-")
    trials = {
        # The keys differ only in their last byte, to find an engine that cuts them.
        f"keys of {KEY_BYTES >> 20} MiB": {start + b"a": b"1", start + b"b": b"2"},
        f"values of {VALUE_BYTES >> 20} MiB": {META + b"trial": b"v" * VALUE_BYTES},
    }
    for subject, pairs in trials.items():
        try:
            if not _keeps(store, pairs):
                return f"must take {subject}, but returned other data than was written"
        except DiskFull:
            raise
        except Exception as error:  # a plugin's library has its own types of errors
            return f"must take {subject}, but raised {type(error).__name__}: {str(error)[:200]}"
    return None


def _keeps(store: Store, pairs: dict[bytes, bytes]) -> bool:
    """Write the pairs, read them back and delete them. Returns whether they were unchanged."""
    writes = Batch()
    deletions = Batch()
    for key, value in pairs.items():
        writes.put(key, value)
        deletions.delete(key)
    store.write(writes)
    store.sync()  # some engines reach their database only now
    found = {key: store.get(key) for key in pairs}
    scanned = dict(store.scan(min(pairs), limit=len(pairs)))
    store.write(deletions)
    store.sync()
    return found == scanned == pairs
