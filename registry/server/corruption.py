"""Finds out whether a damaged row of the state is the reason why a server stops.

Rows are decoded in many places, and the decoders raise their own errors. So the state is examined
only when such an error ends a task.
"""

import math
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

import msgspec

from registry.errors import DamagedStore, StorageError
from registry.server.long_reads import read_on_snapshot
from registry.state.backup.dump import STATE_STOP
from registry.state.backup.restore import restore_progress
from registry.state.backup.rows import BadRow, RowReader
from registry.state.indexes import last_indexes
from registry.state.machine import SCHEMA, StateMachine
from registry.storage.keys import STATE
from registry.storage.store import Reader, Store

#: The time limit of the search. A failed server must be gone within five seconds.
SEARCH_S = 1.0

_DECODING_ERRORS = (msgspec.DecodeError, UnicodeDecodeError)


@contextmanager
def closed_on_error(store: Store) -> Iterator[None]:
    """For the start of a server: if the block raises, close the store, and name any damage."""
    try:
        yield
    except BaseException as cause:
        with closing(store):
            if isinstance(cause, Exception) and (found := diagnose(cause, store)) is not cause:
                raise found from cause
        raise


def diagnose(cause: Exception, reader: Reader) -> Exception:
    """Return an error for the damaged row that led to `cause`, or else `cause` itself.

    Blocks for up to `SEARCH_S`.
    """
    return _search(cause, SEARCH_S, reader) if isinstance(cause, _DECODING_ERRORS) else cause


async def store_error(cause: Exception, machine: StateMachine) -> StorageError | None:
    """Return the failure of the store or the damaged row that led to `cause`; None if neither did.

    The search runs in a thread and has no time limit, because a guess would stop a sound server.
    """
    if isinstance(cause, _DECODING_ERRORS):
        cause = await read_on_snapshot(machine.snapshot(), partial(_search, cause, math.inf))
    return cause if isinstance(cause, StorageError) else None


def _search(cause: Exception, limit_s: float, reader: Reader) -> Exception:
    end_s = time.monotonic() + limit_s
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
