"""The calls that move the log to another engine, or back to Raft."""

import msgspec

from registry.calls.base import Call, LeaderCall
from registry.raft.membership import Seal
from registry.raft.messages import LogGeneration
from registry.state.acl.declarations import any_token, needs


class MigrationReport(msgspec.Struct, frozen=True, array_like=True):
    former: LogGeneration
    log_generation: LogGeneration = msgspec.field(name="segment")
    behind: list[str]  # names of the servers that have not confirmed their move


class MigrateCall(LeaderCall[MigrationReport], frozen=True, array_like=True):
    """Moves the log to the engine `to` or to "raft", if not already there. Raises `Rejected`."""

    method = "migrate"
    authorize = needs("operator", "write")
    takes_s = 60.0  # covers the time limits of all steps of a migration
    fields_min = 2

    to: str = ""


class SealCall(Call[None], frozen=True, array_like=True):
    """Asks a server to check, before a migration, that it can read the new log.

    Raises `EngineUnavailable` if it cannot.
    """

    method = "raft.seal"
    authorize = any_token
    ignores_token = True

    seal: Seal
    # Set when a follower asks the leader to confirm that it has really started this migration.
    only_confirm: bool = False


class MovedCall(Call[None], frozen=True, array_like=True):
    """Waits until a server is in `log_generation` and knows a leader. Raises `TimedOut`."""

    method = "raft.moved"
    authorize = any_token
    ignores_token = True

    log_generation: LogGeneration = msgspec.field(name="segment")
