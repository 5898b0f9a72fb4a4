"""The call with which an agent asks the leader whether the servers may have lost leases."""

import msgspec

from registry.calls.base import LeaderCall
from registry.state.acl.declarations import any_token


class History(msgspec.Struct, frozen=True):
    """Lets an agent tell whether a missing lease was lost, or deregistered via another agent."""

    #: Identifies the servers' data. It changes with a restore, and when servers start without data.
    data_id: str
    #: `led_s` is how long this server has been the leader. `first_index` is the index of the last
    #: change to any lease before its election.
    led_s: float
    first_index: int
    #: Maps the current and each former `data_id` to the index of the last change to any lease.
    last_changes: dict[str, int]


class HistoryCall(LeaderCall[History], frozen=True, array_like=True):
    method = "lease-history"
    authorize = any_token
    ignores_token = True
