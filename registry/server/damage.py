"""Finds out whether a damaged row of the state is the reason why a server stops.

Rows are decoded in many places, and the decoders raise their own errors. So the state is examined
only when such an error stops the server.
"""

from __future__ import annotations

import time

import msgspec

from registry.errors import DamagedStore, StorageError
from registry.state.backup.dump import STATE_STOP
from registry.state.backup.restore import restore_progress
from registry.state.backup.rows import BadRow, RowReader
from registry.state.indexes import last_indexes
from registry.state.machine import SCHEMA
from registry.storage.keys import STATE
from registry.storage.store import Reader

#: The time limit of the search. A failed server must be gone within five seconds.
SEARCH_S = 1.0


def diagnose(cause: Exception, reader: Reader) -> Exception:
    """Return an error for the damaged row that led to `cause`, or else `cause` itself.

    Blocks for up to `SEARCH_S`.
    """
    if not isinstance(cause, msgspec.DecodeError | UnicodeDecodeError):
        return cause
    end_s = time.monotonic() + SEARCH_S
    try:
        last_indexes(reader), restore_progress(reader)  # decode the rows that `RowReader` skips
        for _ in RowReader(SCHEMA.modules).validate_rows(reader.scan(STATE, STATE_STOP)):
            if time.monotonic() > end_s:
                return DamagedStore("probably a row of the state", f"too many to check; {cause}")
    except BadRow as row:  # name only the table, because the row's key may be a secret
        return DamagedStore(f'a row of the table "{row.table}"', str(cause))
    except msgspec.DecodeError as error:
        return DamagedStore("a row about restores", str(error))
    except StorageError as error:
        return error
    return cause
