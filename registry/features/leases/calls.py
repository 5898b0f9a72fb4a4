"""The calls for facts about leases that only the leader has, in its memory."""

from __future__ import annotations

import msgspec

from registry.calls.base import LeaderCall
from registry.state.acl.declarations import any_token


class History(msgspec.Struct, frozen=True):
    """Lets an agent tell whether a missing lease was lost, or deregistered via another agent."""

    #: Identifies the servers' data. It changes with a restore, and when servers start without data.
    data_id: str
    #: How long this server has been the leader, and the index of the last change of a lease before
    #: its election.
    led_s: float
    first_index: int
    #: The index of the last change of a lease under this and each former `data_id`.
    last_changes: dict[str, int]


class HistoryCall(LeaderCall[History], frozen=True, array_like=True):
    method = "lease-history"
    authorize = any_token
    ignores_token = True
