"""Size limits for requests, RPC calls and log entries, derived from the largest KV value.

A large value must fit through every layer, so all these limits (the *room*) rise together with
`limits.kv_max_value_size` and `txn_max_req_len`. They limit only what callers may send to this
agent. From its leader, a server accepts entries up to `LARGEST`.
"""

import math
from typing import Final, NamedTuple

from registry.values.sizes.limits import CALL

#: Advice that is appended to the error for a value that is too large.
HOW_TO_RAISE: Final = "larger KV values need a higher limits.kv_max_value_size on every server"


class ValueRoom(NamedTuple):
    """The size limits that each layer needs to carry a KV value of `value_bytes`."""

    value_bytes: int

    @classmethod
    def of(cls, value_bytes: int, txn_bytes: int) -> ValueRoom:
        """Return the limits for these sizes of values and transactions, but at least `USUAL`."""
        return cls(max(USUAL.value_bytes, value_bytes, txn_bytes * 8 // 11))

    @property
    def txn_bytes(self) -> int:
        """The limit for the body of a transaction, which has the value in base64."""
        return self.value_bytes * 11 // 8

    @property
    def entry_bytes(self) -> int:
        """The limit for a log entry, which also has the keys and the author."""
        return self.value_bytes * 17 // 16

    @property
    def call_bytes(self) -> int:
        """The limit for a call to a server or a Raft message."""
        return CALL.maximum + self.entry_bytes - USUAL.entry_bytes

    @property
    def raft_multiplier_min(self) -> int:
        """The lowest safe `raft_multiplier`: a large value delays heartbeats while it is sent."""
        return math.ceil(5 * self.value_bytes / LARGEST.value_bytes)


#: The limits that every version and log engine supports. Commands without KV values always have
#: these limits.
USUAL: Final = ValueRoom(1 << 20)

#: The highest limits that Raft supports. Raising them needs a new feature level.
LARGEST: Final = ValueRoom(16 << 20)
