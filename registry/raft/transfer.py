"""The planned transfer of leadership to another server (thesis 3.10, R-47, R-48).

    begin ──> refuse proposals; replicate our last entry to the target ──> send timeout-now
          └── after T, or on a membership change: give up and stay leader

The target then campaigns. Its election is marked as a transfer, so the other servers vote although
they still hear from this leader. That is why the lease ends with the first timeout-now, for the
rest of the term: a delayed one may start an election long after the transfer was given up.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from registry.errors import Unavailable
from registry.raft.membership import ChangeRejected
from registry.raft.progress import Progress


class TransferInProgress(Unavailable):
    """The leader is transferring its leadership. Nothing was done, so it is safe to retry."""

    def __init__(self, target: str) -> None:
        self.target = target
        super().__init__(f"leadership is being transferred to {target or 'another server'}; retry")


@dataclass(slots=True)
class Transfer:
    """A transfer in progress."""

    target: str
    deadline: int  # tick at which the transfer is given up
    sent_at: int = -1  # tick of the last timeout-now; -1 = none sent yet

    @property
    def was_sent(self) -> bool:
        return self.sent_at >= 0


def best_target(voters: Mapping[str, Progress]) -> str | None:
    """The voter with the highest `match`, then the latest reply: it can lead soonest (R-47)."""
    best = max(voters.items(), key=lambda item: (item[1].match, item[1].heard_at), default=None)
    return best[0] if best else None


def choose_target(voters: Mapping[str, Progress], wanted: str | None) -> str:
    """The `wanted` voter, or the best one if None. Raises `ChangeRejected` if it cannot lead."""
    chosen = wanted if wanted is not None else best_target(voters)
    if chosen is None:
        raise ChangeRejected("cannot find peer: there is no other voter to hand leadership to")
    if chosen not in voters:
        raise ChangeRejected("cannot lead: it is not another voter of this cluster", server=chosen)
    return chosen
