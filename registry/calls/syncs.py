"""Calls that keep the catalog in sync with the services and checks that agents have."""

from typing import Annotated, Final, Literal, override

import msgspec

from registry.acl.permissions import Permissions
from registry.api_objects.diagnostics import BlockedRecord
from registry.api_objects.keys import TokensInUse
from registry.calls.base import LeaderCall
from registry.state.acl.declarations import any_token, needs
from registry.values.catalog import Adjustment
from registry.values.fields.levels import Advisory

#: After a reboot, how long reads of health wait until the catalog has the agent's own checks.
OWN_CHECKS_WAIT_S = 2.0

#: How long the leader holds a `SyncReportCall` open. It forgets a report after twice this time.
REPORT_WAIT_S: Final = 60.0

#: How long a `StartObstaclesCall` waits for an agent's first report to a new leader.
FIRST_REPORT_WAIT_S: Final = 3.0

#: The most `BlockedRecord`s in one report, and the longest text in each.
BLOCKED_MAX, TEXT_MAX = 32, 256

#: The `kind` of a `BlockedRecord` for a faulty configuration file. Its `id` is `FILE:LINE`.
FILE_KIND: Final = "file"
#: The `kind` for a plugin that cannot load. Its `id` is the plugin's name.
PLUGIN_KIND: Final = "plugin"
#: The `kind` for a watch that keeps failing. Its `id` is `FILE:LINE`.
WATCH_KIND: Final = "watch"

#: Ends the `error` of a file with which its agent cannot start. Other versions read and send it.
STOPS_START: Final = ", and it would stop the agent's next start"


#: How many agents sync per second when all of them must, as after an election.
SYNCS_PER_S: Final = 200

TokenKind = Literal["agent", "default", "dns"]


def spread_s(nodes: int) -> float:
    """The seconds over which this many agents spread their syncs, to avoid a burst."""
    return nodes / SYNCS_PER_S if nodes > SYNCS_PER_S / 2 else 0.0


class Epoch(msgspec.Struct, frozen=True, array_like=True):
    """A version of a node's catalog data, by which its agent notices that it must act.

    It changes if the catalog may have lost the node's records, or if an adjustment such as a drain
    changes.
    """

    #: New for each leadership, and after each loss of data.
    id: str = ""
    #: The `create_index` of the node; 0 if the catalog lacks it.
    node_index: int = 0
    #: The index of the last drain or weight override on the node, or of its end; 0 if none.
    adjusted_index: int = 0
    #: The index of the last ACL change, if the agent has reported an unknown token; otherwise 0.
    acl_index: int = 0

    def needs_sync_after(self, synced: Epoch) -> bool:
        """Whether an agent that synced in `synced` must sync again. A drain alone needs no sync."""
        may_have_token = self.acl_index not in (0, synced.acl_index)
        return may_have_token or (self.id, self.node_index) != (synced.id, synced.node_index)


class AgentProof(msgspec.Struct, frozen=True, array_like=True):
    """Proves that the caller is the agent of `node`, which gossips the hash of `secret`."""

    node: str = ""
    secret: str = ""


class SyncReportCall(LeaderCall[Epoch], frozen=True, array_like=True):
    """Tells the leader in which `Epoch` an agent has synced, and waits until the epoch changes."""

    method = "sync-report"
    takes_s = REPORT_WAIT_S
    authorize = any_token  # the handler checks the proof
    ignores_token = True

    proof: AgentProof = AgentProof()
    synced: Epoch = Epoch()
    blocked: tuple[BlockedRecord, ...] = ()
    #: The agent's configured tokens, for `registry.agent.self_checks.tokens`.
    tokens: dict[TokenKind, str] = msgspec.field(default_factory=dict)
    #: The highest index that the agent has seen in a former cluster, or 0.
    former_index: int = 0
    #: Why the agent refuses its clients' requests, or "".
    refusal: str = ""
    #: `FILE:LINE` of each watch whose last run has failed. They are not in `blocked`, because an
    #: older leader would report them as warnings.
    failed_watches: Annotated[tuple[str, ...], Advisory] = ()
    #: The changed settings and plugins that wait for a restart. Only names, never values.
    pending_restart: Annotated[tuple[str, ...], Advisory] = ()


class OwnRecords(msgspec.Struct, frozen=True, array_like=True):
    """What the catalog has for one node: the ids of its checks, and its services' overrides."""

    #: Check id -> service id, only for the checks that an agent has written.
    checks: dict[str, str] = msgspec.field(default_factory=dict)
    #: The adjustment of each service that is drained or has an overridden weight.
    adjustments: dict[str, Adjustment] = msgspec.field(default_factory=dict)


class OwnRecordsCall(LeaderCall[OwnRecords], frozen=True, array_like=True):
    """Asks for the `OwnRecords` of the caller's node, even if its token may not read them."""

    method = "own-records"
    authorize = any_token  # the handler checks the proof
    ignores_token = True

    proof: AgentProof = AgentProof()


class BlockedRecordsCall(LeaderCall[list[BlockedRecord]], frozen=True, array_like=True):
    """Asks which records the agents cannot sync, for one service or for all.

    If `service` is set, the answer also lists that service's agents that have stopped reporting.
    Otherwise it ends with the client agents about which the leader knows nothing.
    """

    method = "blocked-records"
    authorize = any_token

    service: str = ""

    @override
    def visible(self, permissions: Permissions, value: list[BlockedRecord]) -> list[BlockedRecord]:
        return [each for each in value if _may_read(permissions, each)]


class StartObstaclesCall(LeaderCall[list[BlockedRecord]], frozen=True, array_like=True):
    """Asks which files the agent of `node` has reported as obstacles to its next start.

    A record that the token may not read is blanked and not left out, because an empty answer would
    allow the stop.
    """

    method = "start-obstacles"
    level = 6
    takes_s = FIRST_REPORT_WAIT_S
    authorize = needs("operator", "read")

    node: str = ""

    @override
    def visible(self, permissions: Permissions, value: list[BlockedRecord]) -> list[BlockedRecord]:
        blank = BlockedRecord("", FILE_KIND, "", "", "rejected", "")
        return [each if _may_read(permissions, each) else blank for each in value]


def _may_read(permissions: Permissions, record: BlockedRecord) -> bool:
    return permissions.allows("node", record.node, "read") and (
        not record.service or permissions.allows("service", record.service, "read")
    )


class AgentTokensCall(LeaderCall[TokensInUse], frozen=True, array_like=True):
    """Asks which tokens the live agents have in their configuration."""

    method = "agent-tokens"
    level = 2
    authorize = needs("acl", "read")


class CheckLossCall(LeaderCall[int], frozen=True, array_like=True):
    """Makes the leader check for lost data, and record any loss. Returns the applied log index."""

    method = "check-loss"
    authorize = needs("operator", "write")

    #: The id of a former cluster that an agent has reported. It suggests that the servers were
    #: rebuilt without their data.
    former_cluster: str = ""
