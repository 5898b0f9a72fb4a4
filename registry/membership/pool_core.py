"""Combines the SWIM and Serf cores into one pool member, without sockets, clock or disk.

Each input first sets the time of both cores, and the outputs of both come in one list. `shell`
performs them on a real network, `tests/support` on a simulated one.
"""

from typing import TypeAlias

from registry.membership.addresses import Address
from registry.membership.interfaces import (
    JoinFinished,
    JoinUnconfirmed,
    LeaveSent,
    SwimOutput,
)
from registry.membership.serf.core import SerfCore
from registry.membership.serf.snapshot import SnapshotWrite
from registry.membership.serf.values import (
    SerfOutput,
)
from registry.membership.swim.core import SwimCore

PoolOutput: TypeAlias = SwimOutput | SerfOutput | SnapshotWrite


class PoolCore:
    """One pool member. Each input method takes the current time; `take_output` has the effects.

    Times may have a fraction, which only matters for measuring round trips.
    """

    def __init__(self, swim: SwimCore, serf: SerfCore, now_ms: float) -> None:
        self.swim = swim
        self.serf = serf
        self.serf.at(int(now_ms))
        self.swim.start(serf, now_ms)

    def at(self, now_ms: float) -> None:
        """Set the time for the next direct calls of `serf` or `swim`."""
        self.serf.at(int(now_ms))
        self.swim.at(now_ms)

    def advance(self, now_ms: float) -> None:
        self.serf.at(int(now_ms))
        self.swim.advance(now_ms)
        self.serf.advance()

    def next_deadline_ms(self) -> int:
        return min(self.swim.next_deadline_ms(), self.serf.next_deadline_ms())

    def receive_packet(self, data: bytes, source: Address, now_ms: float) -> None:
        self.serf.at(int(now_ms))
        self.swim.receive_packet(data, source, now_ms)

    def take_output(self) -> list[PoolOutput]:
        """Collect the pending effects of both cores, such as packets to send, in order."""
        outputs: list[PoolOutput] = []
        while batch := [*self.swim.take_output(), *self.serf.take_output()]:
            for output in batch:
                if isinstance(output, LeaveSent):
                    self.serf.leaving.swim_left()
                    continue
                if isinstance(output, JoinUnconfirmed):
                    self.serf.leaving.is_refused = True
                elif isinstance(output, JoinFinished) and output.error is None:
                    self.serf.leaving.is_refused = False
                outputs.append(output)
        if write := self.serf.take_snapshot_write():
            outputs.append(write)
        return outputs
