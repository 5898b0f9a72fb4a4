"""The calls that move the log to another engine, or back to Raft."""

from __future__ import annotations

import msgspec

from registry.calls.base import Call, LeaderCall
from registry.raft.membership import Seal
from registry.raft.messages import Segment
from registry.state.acl.declarations import any_token, needs


class MigrationReport(msgspec.Struct, frozen=True, array_like=True):
    former: Segment
    segment: Segment
    behind: list[str]  # names of the servers that have not confirmed their move


class MigrateCall(LeaderCall[MigrationReport], frozen=True, array_like=True):
    """Moves the log to an engine or to "raft", unless it is there. Raises `Rejected`."""

    method = "migrate"
    authorize = needs("operator", "write")
    takes_s = 60.0  # the time limits of its steps
    fields_min = 2

    to: str = ""


class SealCall(Call[None], frozen=True, array_like=True):
    """Makes a server read the log that its leader has prepared. Raises `EngineUnavailable`."""

    method = "raft.seal"
    authorize = any_token
    ignores_token = True

    seal: Seal
    only_confirm: bool = False  # the follower's question whether the seal is the leader's


class MovedCall(Call[None], frozen=True, array_like=True):
    """Returns once a server knows a leader in this segment of the log. Raises `TimedOut`."""

    method = "raft.moved"
    authorize = any_token
    ignores_token = True

    segment: Segment
