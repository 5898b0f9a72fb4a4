"""The calls by which agents and servers learn whether the catalog has what the agents know."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from registry.acl.permissions import Permissions
from registry.calls.base import LeaderCall
from registry.state.acl.declarations import any_token, needs
from registry.values.catalog import Adjustment

#: After a reboot, how long reads of health wait until the catalog has the agent's own checks.
OWN_CHECKS_WAIT_S = 2.0

#: How long the leader holds a report without news. It forgets one after twice that time.
REPORT_WAIT_S: Final = 60.0

#: The blocked records in one report, and the length of each of their texts.
BLOCKED_MAX, TEXT_MAX = 32, 256


#: The agents that sync per second when all have to. A smaller fleet syncs at once.
SYNCS_PER_S: Final = 200

TokenKind = Literal["agent", "default", "dns"]

Cause = Literal["unknown-token", "denied", "old-server", "rejected", "no-contact", "unchecked"]


def spread_s(nodes: int) -> float:
    """The time over which a fleet of this size spreads its syncs."""
    return nodes / SYNCS_PER_S if nodes > SYNCS_PER_S / 2 else 0.0


class Epoch(msgspec.Struct, frozen=True, array_like=True):
    """Changes whenever the catalog may have lost records of a node, or an adjustment changes."""

    #: New for each leadership, and after each loss of data.
    id: str = ""
    #: The `create_index` of the node; 0 if the catalog lacks it.
    node_index: int = 0
    #: Changes with `OwnRecords.adjustments`; 0 if the node has never had one.
    adjusted_index: int = 0
    #: The last change of access control, if the agent has reported an unknown token; else 0.
    acl_index: int = 0

    def needs_sync_after(self, synced: Epoch) -> bool:
        """A change of adjustments needs none."""
        may_have_token = self.acl_index not in (0, synced.acl_index)
        return may_have_token or (self.id, self.node_index) != (synced.id, synced.node_index)


class BlockedRecord(msgspec.Struct, frozen=True, rename="pascal"):
    """A "node", "service" or "check" that its agent cannot sync. `Service` is a name, or "".

    The kind "agent" stands for all records of an agent that does not report to the leader.
    """

    node: str
    kind: str
    id: str = msgspec.field(name="ID")
    service: str
    cause: Cause
    error: str


class AgentProof(msgspec.Struct, frozen=True, array_like=True):
    """Shows that the caller is the agent of a node: its gossip tag is the hash of the secret."""

    node: str = ""
    secret: str = ""


class SyncReportCall(LeaderCall[Epoch], frozen=True, array_like=True):
    """Reports in which epoch an agent has synced, and waits for another one."""

    method = "sync-report"
    takes_s = REPORT_WAIT_S
    authorize = any_token  # the handler checks the proof
    ignores_token = True

    proof: AgentProof = AgentProof()
    synced: Epoch = Epoch()
    blocked: tuple[BlockedRecord, ...] = ()
    #: Those that the agent has, for `registry.agent.self_checks.tokens`.
    tokens: dict[TokenKind, str] = msgspec.field(default_factory=dict)
    #: The highest index that the agent has seen in a former cluster, or 0.
    former_index: int = 0
    #: Why the agent refuses the requests of its programs, or "".
    refusal: str = ""


class OwnRecords(msgspec.Struct, frozen=True, array_like=True):
    """The ids that the catalog has for a node."""

    #: Only the checks that an agent has written, each with the id of its service.
    checks: dict[str, str] = msgspec.field(default_factory=dict)
    #: Of the services that are drained or have a set weight.
    adjustments: dict[str, Adjustment] = msgspec.field(default_factory=dict)


class OwnRecordsCall(LeaderCall[OwnRecords], frozen=True, array_like=True):
    """Asks for the ids on the caller's own node, which may be hidden from its agent token."""

    method = "own-records"
    authorize = any_token  # the handler checks the proof
    ignores_token = True

    proof: AgentProof = AgentProof()


class BlockedRecordsCall(LeaderCall[list[BlockedRecord]], frozen=True, array_like=True):
    """Asks what the agents cannot sync: of the service with this name, or of all.

    The first lists the silent agents of that service. The second leaves those to the self-checks,
    and ends with the client agents of which nothing is known.
    """

    method = "blocked-records"
    authorize = any_token

    service: str = ""

    def visible(self, permissions: Permissions, value: list[BlockedRecord]) -> list[BlockedRecord]:
        return [
            each
            for each in value
            if permissions.allows("node", each.node, "read")
            and (not each.service or permissions.allows("service", each.service, "read"))
        ]


class CheckLossCall(LeaderCall[int], frozen=True, array_like=True):
    """Makes the leader record a loss of data if there was one. Returns its applied log index."""

    method = "check-loss"
    authorize = needs("operator", "write")

    #: The cluster of an agent that has called the asking server, if that was not its own.
    former_cluster: str = ""
