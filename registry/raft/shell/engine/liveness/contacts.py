"""Decides whether a server is connected well enough to lead, and to declare others failed.

Under Raft a leader has a majority, or it steps down. The lease of an engine proves no such thing,
so the servers probe each other. Time is counted in rounds of probes: a pause of this process is
one round, and so it is not mistaken for a silence of the others.
"""

import enum
from collections.abc import Collection, Iterable

from registry.raft.quorum import majority
from registry.raft.shell.engine.liveness.presence import Presence

ROUNDS_PER_LEASE = 4

#: A peer counts as lost after this many silent rounds (2 s). That is less than gossip needs to
#: declare an agent failed.
_LOST_ROUNDS = ROUNDS_PER_LEASE

#: We yield the lease only after another server has been better connected for this many rounds,
#: because a single report may be stale.
_OUTRANKED_ROUNDS = 3

#: After a partition, agents and sessions get this long (10 s) before they can be declared failed.
_RECOVERY_ROUNDS = 5 * ROUNDS_PER_LEASE


class Standing(enum.Enum):
    """How well a server is connected to the voters that are alive."""

    CONNECTED = "connected"
    UNKNOWN = "unknown"  # the silent voters may be dead or alive
    CUT_OFF = "cut off"
    OUTRANKED = "outranked"  # cut off, and a better connected voter can lead


def reaches_majority(own: Presence, voters: Collection[str]) -> bool:
    return len({own.id, *own.reaches}.intersection(voters)) >= majority(len(voters))


def standing(
    own: Presence, voters: Collection[str], alive: Iterable[Presence], *, is_complete: bool
) -> Standing:
    """Rate how well this server (`own`) is connected to the voters.

    `alive` lists the servers that still write to the engine, and `is_complete` says that all other
    servers are known to be dead.
    """
    if reaches_majority(own, voters):
        return Standing.CONNECTED

    def rank(server: Presence) -> tuple[int, bool]:
        return len(set(server.reaches).intersection(voters)), server.has_gossip

    others = {each.id: each for each in alive if each.id in voters and each.id != own.id}
    unreached = [each for each in others.values() if each.id not in own.reaches]
    # If agents answer our gossip probes but none answers the servers that we cannot reach, then
    # those servers are cut off, not we.
    is_only_side = own.has_gossip and not any(each.has_gossip for each in unreached)
    if 1 + rank(own)[0] > len(unreached) or is_only_side:
        return Standing.CONNECTED if is_complete else Standing.UNKNOWN
    if any(rank(each) > rank(own) and not each.problem for each in others.values()):
        return Standing.OUTRANKED
    return Standing.CUT_OFF


class Contacts:
    """Tracks which peers answer this server's probes, and for how long it has been cut off."""

    def __init__(self) -> None:
        self.standing = Standing.UNKNOWN
        self._round = 0
        self._heard: dict[str, tuple[int, bool]] = {}  # peer -> (round of its last probe, hears_us)
        self._outranked_rounds = 0
        self._recovery_rounds = 0

    def hears(self, peer: str) -> bool:
        return peer in self._heard

    @property
    def reaches(self) -> tuple[str, ...]:
        """The peers with which messages pass in both directions."""
        return tuple(sorted(peer for peer, (_, hears_us) in self._heard.items() if hears_us))

    @property
    def can_detect_failures(self) -> bool:
        """Whether we are connected well enough to treat a silent agent or session as failed."""
        return self.standing is Standing.CONNECTED and not self._recovery_rounds

    @property
    def must_yield(self) -> bool:
        """Whether this server must leave the lease to a better connected one."""
        return self._outranked_rounds >= _OUTRANKED_ROUNDS

    def probed(self, peer: str, *, hears_us: bool) -> bool:
        """Record a probe from `peer`. Returns whether to probe back at once, because contact in
        both directions is not established yet."""
        is_new = not (hears_us and self.hears(peer))
        self._heard[peer] = self._round, hears_us
        return is_new

    def next_round(self) -> None:
        """Start the next probe round: forget silent peers, and update the counters."""
        self._round += 1
        oldest = self._round - _LOST_ROUNDS
        self._heard = {peer: heard for peer, heard in self._heard.items() if heard[0] >= oldest}
        is_outranked = self.standing is Standing.OUTRANKED
        self._outranked_rounds = self._outranked_rounds + 1 if is_outranked else 0
        if self.standing is Standing.CONNECTED:
            self._recovery_rounds = max(0, self._recovery_rounds - 1)
        elif self.standing is not Standing.UNKNOWN:
            self._recovery_rounds = _RECOVERY_ROUNDS
