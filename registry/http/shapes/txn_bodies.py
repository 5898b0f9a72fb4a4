"""Decodes the usual body of a transaction in one step: operations on keys, in the API's spelling.

The lenient readers (`body_readers`) need ten times as long. They still define what a body means:
they read each body that is not accepted here, and make all error texts.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from registry.state.txn import OPERATIONS_MAX, KvOperation
from registry.values.api_names import spelled

_Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]  # msgspec has no higher bounds


class _Kv(msgspec.Struct, gc=False, rename=spelled, forbid_unknown_fields=True):
    verb: str
    key: str
    value: bytes | None = None
    flags: _Number = 0
    index: _Number = 0
    session: str = ""


class _Item(msgspec.Struct, gc=False, rename=spelled, forbid_unknown_fields=True):
    """Go clients send null for the other kinds of operation."""

    kv: _Kv
    node: None = None
    service: None = None
    check: None = None


_decoder = msgspec.json.Decoder(list[_Item])


def plain_kv_operations(body: bytes, value_bytes_max: int) -> tuple[KvOperation, ...] | None:
    """Return the operations, or None if the lenient readers must read this body."""
    try:
        items = _decoder.decode(body)
    except ValueError:
        return None
    if len(items) > OPERATIONS_MAX:
        return None
    operations = []
    for item in items:
        kv = item.kv
        value = kv.value or b""
        if len(value) > value_bytes_max or kv.verb == "get-or-empty":
            return None
        operations.append(
            KvOperation(
                verb=kv.verb,
                key=kv.key.encode(),
                value=value,
                flags=kv.flags,
                index=kv.index,
                session=kv.session,
            )
        )
    return tuple(operations)
