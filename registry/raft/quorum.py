"""Majority arithmetic: pure functions on small collections of voters."""

import enum
from collections.abc import Collection, Mapping, Sequence


class VoteResult(enum.Enum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(voters: int) -> int:
    """The size of a quorum among `voters` servers: any two quorums share a server."""
    return voters // 2 + 1


def reached_by_majority(values: Sequence[int]) -> int:
    """The greatest value that a majority of the voters has reached; `values` has one per voter.

    Returns 0 without voters. Used for the commit index (R-31, thesis 3.5) and for the confirmed
    round of reads (R-35).
    """
    if not values:
        return 0
    return sorted(values, reverse=True)[majority(len(values)) - 1]


def vote_result(votes: Mapping[str, bool], voters: Collection[str]) -> VoteResult:
    """The result of an election so far. Votes of servers outside `voters` do not count."""
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    needed = majority(len(voters))
    if granted >= needed:
        return VoteResult.WON
    if len(voters) - refused < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
