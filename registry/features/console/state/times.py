"""Records when changes were made: a small table that maps indexes to times.

Records contain the index of their last change, but users want to see the time. A row for every
change would be too much. So a change is only recorded if the last recorded one is at least `GAP_MS`
older. Rows are removed as they get older: the error of a time is at most 2 % of its age, or a few
seconds.

    times        index -> u64 ms since 1970
    times-last   "row" -> Last     the last recorded row

The table is part of the state, so new servers and backups include it.
"""

from itertools import pairwise
from typing import Final, override

import msgspec

from registry.state.acl.declarations import (
    any_token,
    unfiltered,
)
from registry.state.base import Listener, Query, Transaction
from registry.state.tables import PlainRows, rows_under
from registry.storage.keys import STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader

GAP_MS: Final = 5_000

#: Old rows are thinned out: a row is deleted if the time between its two neighbours is less than
#: 1/`_PRECISION` of its age.
_PRECISION: Final = 50

#: After this number of new rows, unneeded rows are removed. The table has about 1,500 rows after
#: ten years, and thinning it then takes 3 ms.
THINNED_EVERY: Final = 128

_TIMES = STATE + encode_parts("times")
_LAST_TABLE = STATE + encode_parts("times-last")
_LAST = _LAST_TABLE + b"row"


class Last(msgspec.Struct, frozen=True, array_like=True):
    """The time of the latest row, and the number of rows added so far."""

    ms: int
    count: int


_encode = msgspec.msgpack.Encoder().encode
_decode_last = msgspec.msgpack.Decoder(Last).decode


def _read_time(key: bytes, value: bytes) -> int:
    if (len(key), len(value)) != (8, 8):
        raise ValueError("an index and a time have 8 bytes")
    return decode_u64(key)


def _read_last(key: bytes, value: bytes) -> int:
    _decode_last(value)
    return 0


PLAIN_ROWS: Final = PlainRows({_TIMES: _read_time, _LAST_TABLE: _read_last})


@Listener
def after_command(tx: Transaction) -> None:
    """Record the time of the current command, unless one was recorded less than `GAP_MS` ago.

    The clocks of leaders differ, and a wrong clock may be set back. So only the distance between
    the times counts, not their order.
    """
    last: Last | None = tx.decoded.get(_LAST)
    if last is None:
        raw = tx.get(_LAST)
        last = tx.decoded[_LAST] = Last(0, 0) if raw is None else _decode_last(raw)
    # A time before 1970 cannot be stored, and an exception here would stop all servers.
    if tx.now_ms < 0 or abs(tx.now_ms - last.ms) < GAP_MS:
        return
    tx.put(_TIMES + encode_u64(tx.index), encode_u64(tx.now_ms))
    last = tx.decoded[_LAST] = Last(tx.now_ms, last.count + 1)
    tx.put(_LAST, _encode(last))
    if last.count % THINNED_EVERY == 0:
        _thin(tx)


def _rows(reader: Reader) -> list[tuple[int, int]]:
    return [(decode_u64(index), decode_u64(ms)) for index, ms in rows_under(reader, _TIMES)]


def _thin(tx: Transaction) -> None:
    (_, before), *rows = _rows(tx)
    for (index, ms), (_, after) in pairwise(rows):
        if abs(after - before) < (tx.now_ms - ms) / _PRECISION:
            tx.delete(_TIMES + encode_u64(index))
        else:
            before = ms


class ChangeTimes(Query[list[tuple[int, int]]], tag="change-times", frozen=True, kw_only=True):
    """Returns the recorded `(index, Unix time in ms)` pairs, sorted by index.

    A change was made at the time of the last row whose index is not higher. The time of changes
    before the first row is unknown.
    """

    authorize = any_token
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, list[tuple[int, int]]]:
        rows = _rows(reader)
        return rows[-1][0] if rows else 0, rows
