"""Who gets a vote: the rules of sections 3.4, 3.6.1, 4.2.3 and 9.6 of the thesis as one table.

Two rules come before the usual ones (R-14):

* *A healthy leader is protected.* A server that heard from the leader within T rejects pre-votes
  and ignores vote requests, including their term (R-15, R-16). Otherwise a removed server, or one
  that only the leader cannot reach, could end every leadership with ever higher terms.
* *A restarted server waits.* It does not know when it last heard from a leader, so for T it behaves
  as if it had just heard one. Leases rely on that (R-37).

A request that is marked as a transfer overrides both: the leader itself asked for that campaign.
"""

import enum

import msgspec

from registry.raft.messages import VoteRequest


class VoteDecision(enum.Enum):
    GRANT = "grant"
    REFUSE = "refuse"
    IGNORE = "ignore"  # send no answer, and do not adopt the request's term


class Voter(msgspec.Struct, frozen=True):
    """The facts about a server that decide whether it grants a vote."""

    term: int
    voted_for: str
    has_newer_log: bool  # whether the voter's log is newer than the candidate's
    hears_leader: bool  # whether it leads, or has heard from a leader recently
    sticks_to_leader: bool  # whether hearing a leader makes it ignore vote requests


def decide(voter: Voter, request: VoteRequest) -> VoteDecision:
    if request.pre:
        return _decide_pre_vote(voter, request)
    if request.term < voter.term:
        return VoteDecision.REFUSE  # the refusal tells the candidate our newer term
    if voter.hears_leader and voter.sticks_to_leader and not request.transfer:
        return VoteDecision.IGNORE
    voted_for_another = request.term == voter.term and voter.voted_for not in ("", request.sender)
    if voter.has_newer_log or voted_for_another:
        return VoteDecision.REFUSE
    return VoteDecision.GRANT


def _decide_pre_vote(voter: Voter, request: VoteRequest) -> VoteDecision:
    if request.term <= voter.term or voter.hears_leader or voter.has_newer_log:
        return VoteDecision.REFUSE
    return VoteDecision.GRANT
