"""The version of the stored format, which every store contains.

The number covers everything in `registry.storage.keys`: the keys and the encoding of their values.
Raise it when an older program would misread newer data. Additions that older programs ignore do not
need a new number.
"""

from __future__ import annotations

from pathlib import Path

from registry.errors import Corrupt, DamagedStore, NewerFormat, OlderFormat
from registry.storage.keys import META
from registry.storage.store import Batch, Store

#: The lower numbers belong to 0.x versions, whose logs have commands with other meanings.
FORMAT = 3

FORMAT_KEY = META + b"format"


def check_format(store: Store, directory: Path, *, stamp: bool = True) -> None:
    """Reject a store that this program would misread; write `FORMAT` into an empty one.

    Every durable engine calls this before it returns a store. The version is synced, so that no
    directory has data without one. If `stamp` is False (read-only), an empty store stays empty.

    Raises `OlderFormat`, `NewerFormat`, or `Corrupt` if there is data without a version.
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
    elif int(raw) < FORMAT:
        raise OlderFormat(directory)
    elif int(raw) > FORMAT:
        raise NewerFormat(
            f"data directory {directory}: written in format {int(raw)}, this version reads formats "
            f"up to {FORMAT}: run the newer version, or choose another directory"
        )
