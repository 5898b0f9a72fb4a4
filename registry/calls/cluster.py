"""Calls about the servers of a cluster: their membership, health and leadership."""

from typing import Annotated, Any, Self, override

import msgspec

from registry.acl.permissions import Permissions
from registry.api_objects.diagnostics import AbsentNode
from registry.calls.base import Call, LeaderCall, decode, encode
from registry.raft.messages import EngineCondition, LogPosition, Peer
from registry.raft.shell.reports import LogStatus
from registry.state.acl.declarations import any_token, needs
from registry.state.operator import AutopilotSettings
from registry.values.fields.levels import Advisory, Since


class ServerHealth(msgspec.Struct, frozen=True, kw_only=True):
    """The health of one server. `stable_since_ms` is in milliseconds since 1970."""

    id: str
    name: str
    address: str
    serf_status: str
    version: str
    leader: bool
    last_contact_ms: int  # -1: no contact yet
    last_term: int
    last_index: int
    healthy: bool
    voter: bool
    stable_since_ms: int
    condition: EngineCondition = EngineCondition()
    #: Whether the server is unhealthy only because of a delay that has just begun.
    is_briefly_late: Annotated[bool, Since(3)] = False


class Readiness(msgspec.Struct, frozen=True):
    """A server's own report for `ok-to-stop` (`registry.server.cluster.readiness`)."""

    error: str = ""  # why the server is not ready, shown after its name; "" if it is ready
    #: The ids of the voters that the server cannot reach.
    unreached: tuple[str, ...] = ()


class AutopilotReport(msgspec.Struct, frozen=True):
    """The health of all servers, in the order of the Raft configuration (R-64)."""

    healthy: bool
    failure_tolerance: int
    servers: tuple[ServerHealth, ...]
    #: The leader's term, commit index and log status.
    term: int = 0
    commit_index: int = 0
    log: LogStatus = LogStatus()
    #: Each voter's readiness by id. Empty unless the caller set `with_readiness`.
    readiness: dict[str, Readiness] = {}


class ReplicationSample(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The log's progress `age_ms` ago. Unlike a timestamp, an age is immune to clock skew."""

    age_ms: int
    commit_index: int
    #: The number of committed entries that each follower lacks, by server id.
    lag_entries: dict[str, int]


class PeersAnswer(msgspec.Struct, frozen=True, array_like=True):
    """A server's answer to `PeersCall`: its cluster, or the servers it would form one with."""

    server_id: str
    cluster_id: str
    is_blank: bool  # has no log, no snapshot and no vote
    peers: tuple[Peer, ...]
    #: The servers that this server would create a cluster with.
    candidates: tuple[Peer, ...]
    node: str = ""
    #: Identifies this run of the process.
    run_id: str = ""
    #: The `run_id` of each server with which this server bootstrapped its cluster.
    founders: tuple[str, ...] = ()
    term: int = 0
    #: The server's last log position on disk, or its commit position if `leads` is set.
    position: LogPosition = LogPosition()
    #: Whether the server is the leader, as confirmed by a majority after this call arrived.
    leads: bool = False
    #: The log index of the configuration in `peers`, and whether it is known to be committed.
    peers_index: int = 0
    peers_settled: bool = False
    #: The log engine that this server would use for a new cluster. "" means Raft, None means not
    #: known yet.
    engine: str | None = ""
    #: Whether the server may still find that a recovery has left it out.
    is_starting: Annotated[bool, Since(6)] = False


class ServerFacts(msgspec.Struct, frozen=True, array_like=True):
    """What a server knows about its cluster.

    Addresses are `ip:port` of RPC listeners; `leader_address` is "" if no leader is known. The
    configuration has ID, Node, Address, Leader, ProtocolVersion and Voter of each server.
    """

    leader_address: str
    peer_addresses: list[str]
    configuration_index: int
    configuration: list[dict[str, Any]]
    log: LogStatus = LogStatus()
    #: The autopilot settings from the server's config files; None if the token may not see them.
    autopilot: AutopilotSettings | None = None
    default_min_quorum: int = 0
    #: Those of `peer_addresses` that have not answered a probe. Empty without `FactsCall.probes`.
    silent: Annotated[tuple[str, ...], Advisory] = ()


class FactsCall(Call[ServerFacts], frozen=True, array_like=True):
    """Asks any server about the cluster. With `probes`, it first tries to reach the others."""

    method = "facts"
    authorize = any_token
    ignores_token = True

    probes: Annotated[bool, Advisory] = False

    @override
    def visible(self, permissions: Permissions, value: ServerFacts) -> ServerFacts:
        """Hide the Raft configuration, unless the token has operator read or acl write."""
        # `would_allow` records no use of these permissions: most callers only want the addresses.
        is_operator = permissions.would_allow("operator", "", "read")
        if is_operator or permissions.would_allow("acl", "", "write"):
            return value
        return ServerFacts(
            value.leader_address,
            value.peer_addresses,
            value.configuration_index,
            configuration=[],
            log=value.log.public(),
            silent=value.silent,
        )


class RemoveCall(LeaderCall[None], frozen=True, array_like=True):
    """Removes a server from the Raft configuration.

    Raises `Rejected` for the last voter, and `ChangePending` if another change did not finish
    within the hold time. `comes_back`: a new server with the same id is waiting to join.
    """

    method = "remove-server"
    authorize = needs("operator", "write")
    repeatable = False
    fields_min = 2

    server_id: str = ""
    comes_back: bool = False


class LeavingCall(Call[bool], frozen=True, array_like=True):
    """Asks a server to confirm that it is `server_id` and wants to leave.

    A removal that the server itself confirms needs no token.
    """

    method = "leaving"
    authorize = any_token
    ignores_token = True

    server_id: str


class TransferCall(LeaderCall[None], frozen=True, array_like=True):
    """Makes the leader transfer leadership to `server_id`, or to the best candidate if empty.

    The answer comes after the old leader has stepped down. Raises `Rejected`, `TimedOut`.
    """

    method = "transfer-leader"
    authorize = needs("operator", "write")
    repeatable = False
    fields_min = 2

    server_id: str = ""


class AutopilotCall(LeaderCall[AutopilotReport], frozen=True, array_like=True):
    """Asks for the health of all servers as the leader sees it.

    With `with_readiness`, the leader first asks each voter, which may take some seconds.
    """

    method = "autopilot"
    authorize = needs("operator", "read")

    with_readiness: bool = False


class ReadyCall(LeaderCall[str], frozen=True, array_like=True):
    """Asks the leader why a server fails the checks of `ok-to-stop`. "" means that it passes.

    Without an id, the leader only confirms that it leads. Anyone may ask, so the answer names no
    host or user.
    """

    method = "ready"
    authorize = any_token
    ignores_token = True

    server_id: str = ""


class ReplicationHistoryCall(LeaderCall[list[ReplicationSample]], frozen=True, array_like=True):
    """Asks the leader for its samples of replication progress from the last half hour."""

    method = "replication-history"
    authorize = needs("operator", "read")


class ClusterHealth(msgspec.Struct, frozen=True, array_like=True):
    healthy: bool
    failure_tolerance: int


class HealthCall(Call[ClusterHealth], frozen=True, array_like=True):
    """A follower asks its leader for the metrics of autopilot. Raises `NotLeader`."""

    method = "raft.health"
    authorize = any_token
    ignores_token = True


class ReadinessCall(Call[Readiness], frozen=True, array_like=True):
    """Asks a server whether it has the entry at `index`, and which voters it can reach."""

    method = "raft.readiness"
    authorize = any_token
    ignores_token = True

    index: int


class RestoreSpaceCall(Call[list[str]], frozen=True, array_like=True):
    """Asks any server which servers lack the disk space to restore a dump, and how much."""

    method = "restore-space"
    level = 3
    authorize = needs("acl", "write")

    state_bytes: int


class OwnSpaceCall(Call[str], frozen=True, array_like=True):
    """Asks a server how much disk space it lacks to restore a dump. "" means that it has enough."""

    method = "raft.restore-space"
    level = 3
    authorize = needs("acl", "write")

    state_bytes: int


class ClockCall(Call[int], frozen=True, array_like=True):
    """Asks a server for its wall clock, in ms since 1970 (`registry.server.clocks`)."""

    method = "raft.clock"
    level = 4
    authorize = any_token
    ignores_token = True


class PingAgentsCall(Call[list[str]], frozen=True, array_like=True):
    """Makes a server ping agents, given by name and IP address. See `RpcServer.ping`."""

    method = "ping-agents"
    authorize = needs("operator", "write")

    agents: list[tuple[str, str]]


class AbsentNodesCall(LeaderCall[list[AbsentNode]], frozen=True, array_like=True):
    """Asks which nodes are still healthy in the catalog although they are gone from gossip."""

    method = "absent-nodes"
    authorize = any_token

    @override
    def visible(self, permissions: Permissions, value: list[AbsentNode]) -> list[AbsentNode]:
        return [each for each in value if permissions.allows("node", each.node, "read")]


class PeersCall(Call[PeersAnswer], frozen=True, array_like=True):
    """Asks a server whether it belongs to a cluster, and to which.

    With `confirmed`, a leader first confirms with a majority that it still leads.
    """

    method = "raft.peers"
    authorize = any_token
    ignores_token = True

    confirmed: bool = False

    @override
    def body(self) -> bytes:
        return encode(self.confirmed)

    @classmethod
    @override
    def from_body(cls, body: bytes) -> Self:
        return cls(decode(body, bool))
