"""The priority of a request, which selects its queue."""

import enum
from typing import Final

#: The largest request that can be `Priority.HIGH`. It has room for the output of a check.
HIGH_PRIORITY_BYTES_MAX: Final = 8 << 10

#: The longest wait of an `Priority.HIGH` request when even its own queue is overloaded.
HIGH_PRIORITY_WAIT_S_MAX: Final = 2.0


class Priority(enum.IntEnum):
    """The class of a request. Each class has its own queue, so no class waits behind another."""

    #: Cheap requests that keep something alive: renewals, TTL check updates, status requests.
    HIGH = enum.auto()
    NORMAL = enum.auto()
    #: Blocking reads. Their clients expect to wait, so they are never refused for queueing long.
    BLOCKING = enum.auto()
