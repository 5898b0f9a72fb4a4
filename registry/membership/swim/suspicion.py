"""How long a suspect may refute: long if one node accuses it, short if several do.

    max     ─┐
             └──┐            each new accuser moves the deadline forward, steeply at
                └────┐       first, until k further accusers bring it to min,
    min              └─┐
    certain            └──   and in a large pool a few more bring it to certain

A single accuser may have lost its own network; k independent accusers have not. News takes longer
in a larger pool, so min and max grow with the logarithm of the number of nodes.

Certain is our addition. min must be long enough for an accusation to reach the suspect and for the
refutation to return. But min grows in probe intervals, and news spreads in much shorter gossip
intervals: with 200 nodes it arrives within a second, and min is 9.2 s. More accusers than k rule
out a bad path or a bad observer. Each of them has also sent the accusation to the suspect in its
own probe (`Prober.challenge`), so a suspect that can still answer has received it half a dozen
times. The only reason left to wait is a process that is paused for a moment, and such a pause does
not depend on the size of the pool. So certain is 1.75 times the min of a pool of up to ten nodes,
which equals the min of a pool of 56 (7 s, LAN), and at least four times the time that news needs to
reach all nodes. It cannot be longer: a node that is paused for 9 s looks the same as a failed one,
and 200 nodes must learn of a failure within 10 s.

Source: Lifeguard, section IV.B; gossip.md, section 5.3.
"""

import math
from dataclasses import dataclass, field

import msgspec

from registry.membership.swim.config import SwimConfig

#: This many accusers beyond `confirmations` shorten the timeout from `min_ms` to `certain_ms`.
_CERTAINTY = 3


def spread_ms(gossip_interval_ms: int, gossip_nodes: int, node_count: int) -> int:
    """Return the time in which gossip alone brings news to nearly all nodes."""
    rounds = math.ceil(math.log(max(2, node_count)) / math.log(gossip_nodes + 1))
    return rounds * gossip_interval_ms


class SuspicionLimits(msgspec.Struct, frozen=True):
    """The timeouts of a suspicion.

    It starts with `max_ms`, which drops to `min_ms` once `confirmations` more nodes accuse.
    """

    confirmations: int
    min_ms: int
    max_ms: int
    #: The timeout after `confirmations + _CERTAINTY` further accusers. In small pools: `min_ms`.
    certain_ms: int

    @classmethod
    def of(cls, config: SwimConfig, node_count: int) -> SuspicionLimits:
        mult = config.suspicion_mult
        # If there are too few other nodes to confirm a suspicion, do not wait for them.
        wanted = mult - 2
        confirmations = 0 if node_count - 2 < wanted else wanted
        scale = math.floor(1000 * max(1.0, math.log10(max(1, node_count))))
        min_ms = mult * scale * config.probe_interval_ms // 1000
        there_and_back_ms = 2 * spread_ms(
            config.gossip_interval_ms, config.gossip_nodes, node_count
        )
        certain_ms = max(7 * mult * config.probe_interval_ms // 4, 2 * there_and_back_ms)
        return cls(
            confirmations,
            min_ms,
            config.suspicion_max_timeout_mult * min_ms,
            min(min_ms, certain_ms),
        )

    @property
    def accusers_max(self) -> int:
        """How many accusers after the first can shorten the timeout. Any more are ignored."""
        is_shortened = self.confirmations > 0 and self.certain_ms < self.min_ms
        return self.confirmations + (_CERTAINTY if is_shortened else 0)

    def timeout_ms(self, confirmed: int) -> int:
        """Time from the first accusation to death, with `confirmed` further accusers."""
        if self.confirmations == 0:
            return self.min_ms
        if confirmed > self.confirmations:
            steps = min(confirmed - self.confirmations, _CERTAINTY)
            return self.min_ms - (self.min_ms - self.certain_ms) * steps // _CERTAINTY
        share = math.log(confirmed + 1) / math.log(self.confirmations + 1)
        return max(self.min_ms, math.floor(self.max_ms - (self.max_ms - self.min_ms) * share))


@dataclass(slots=True, eq=False)
class Suspicion:
    """One node under suspicion since `started_ms`."""

    first_accuser: str
    started_ms: float
    limits: SuspicionLimits
    _confirmed_by: set[str] = field(default_factory=set)

    def confirm(self, accuser: str) -> bool:
        """Add an accuser. Returns False if it is not new, or there are enough already."""
        is_full = len(self._confirmed_by) >= self.limits.accusers_max
        if is_full or accuser == self.first_accuser or accuser in self._confirmed_by:
            return False
        self._confirmed_by.add(accuser)
        return True

    def shorten(self) -> bool:
        """Lower the longest timeout to the minimum. Returns whether the deadline has changed."""
        before_ms = self.deadline_ms
        self.limits = msgspec.structs.replace(self.limits, max_ms=self.limits.min_ms)
        return self.deadline_ms != before_ms

    @property
    def deadline_ms(self) -> float:
        return self.started_ms + self.limits.timeout_ms(len(self._confirmed_by))
