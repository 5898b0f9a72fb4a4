"""Stores the format version (`values.wire.format`) in a new store, and checks it on opening."""

from pathlib import Path

from registry.errors import Corrupt, DamagedStore, OtherFormat
from registry.storage.keys import META
from registry.storage.store import Batch, Store
from registry.values.wire.format import FORMAT, format_error

FORMAT_KEY = META + b"format"


def check_format(store: Store, directory: Path, *, stamp: bool = True) -> None:
    """Reject a store that this program would misread; write the format version into an empty one.

    Every durable engine calls this before it returns a store. The version is synced, so that no
    directory has data without one. If `stamp` is False (read-only), an empty store stays empty.

    Raises `OtherFormat`, or `Corrupt` if there is data without a version.
    """
    raw = store.get(FORMAT_KEY)
    if raw is None:
        if next(iter(store.scan(b"", limit=1)), None) is not None:
            raise Corrupt(
                f"data directory {directory}: holds data without a format version, so it was not "
                "written by this program: choose another directory"
            )
        if stamp:
            batch = Batch()
            batch.put(FORMAT_KEY, str(FORMAT).encode())
            store.write(batch)
            store.sync()
    elif not raw.isdigit():
        raise DamagedStore(directory, f"the format version is unreadable: {raw!r}", directory)
    elif error := format_error(int(raw)):
        raise OtherFormat(f"data directory {directory} {error}")
