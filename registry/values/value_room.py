"""The room that KV values need on their way. Each bound derives from the largest value.

`limits.kv_max_value_size` and `txn_max_req_len` choose the room of an agent. It only limits what
callers may send to this agent. From its leader, a server takes entries of the `LARGEST` room.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from registry.values.limits import CALL

#: How to get more room, for the end of an error.
HOW_TO_RAISE: Final = "larger KV values need a higher limits.kv_max_value_size on every server"


class ValueRoom(NamedTuple):
    """The bounds that let a value of `value_bytes` pass."""

    value_bytes: int

    @classmethod
    def of(cls, value_bytes: int, txn_bytes: int) -> ValueRoom:
        """Return the room for such values and requests of transactions, the usual one at least."""
        return cls(max(USUAL.value_bytes, value_bytes, txn_bytes * 8 // 11))

    @property
    def txn_bytes(self) -> int:
        """The request of a transaction, which has the value in base64."""
        return self.value_bytes * 11 // 8

    @property
    def entry_bytes(self) -> int:
        """An entry of the log, which also has keys and the origin."""
        return self.value_bytes * 17 // 16

    @property
    def call_bytes(self) -> int:
        """A call to a server, or a message of Raft."""
        return CALL.maximum + self.entry_bytes - USUAL.entry_bytes

    @property
    def raft_multiplier_min(self) -> int:
        """Heartbeats wait while a value is sent and stored. The largest needs the default, 5."""
        return math.ceil(5 * self.value_bytes / LARGEST.value_bytes)


#: What each version and each log engine carries, and the bound of all commands without KV values.
USUAL: Final = ValueRoom(1 << 20)

#: What Raft carries. Raising it needs a new feature level.
LARGEST: Final = ValueRoom(16 << 20)
