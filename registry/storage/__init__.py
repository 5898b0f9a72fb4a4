"""The ordered byte store that holds all data of a node, and its two engines.

`store` defines the protocol: `get`, `scan`, `write(batch)`, `sync`, `snapshot`, `close`, and
`stage` and `replace` for changes that are too large for one batch. The default engine,
`rocks.RocksStore`, stores data in a directory and survives `kill -9`. `memory.MemoryStore` keeps
nothing after it is closed; tests and short-lived agents use it. Both pass
`registry.testing.storage.StoreContract`, as the engine of a plugin must.

Start with `store.py`, then read `keys.py` (the key prefix of each layer) and `format.py` (the
version of the stored format). Import engines by their own module names: importing this package
loads no native code.
"""

from registry.storage.format import check_format
from registry.storage.store import Batch, Reader, Snapshot, Staged, Store, prefix_stop

__all__ = [
    "Batch",
    "Reader",
    "Snapshot",
    "Staged",
    "Store",
    "check_format",
    "prefix_stop",
]
