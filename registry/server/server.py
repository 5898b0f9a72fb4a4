"""A server: the replicated state machine behind Raft, as the backend of the agent facade.

A write takes these steps: `routing` brings it to the leader, `writes` checks, stamps and encodes
it, and consensus syncs, commits and applies it. `reads.read_runner` describes reads.
"""

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from registry.hooks import SelfCheck
from registry.runtime.tasks import task_group
from registry.server.acl.authorizer import Authorizer
from registry.server.clocks import LeaderClock
from registry.server.cluster.agent_syncs import AgentSyncs
from registry.server.cluster.autopilot import Autopilot
from registry.server.cluster.bootstrap import Bootstrap
from registry.server.cluster.departure import Departure
from registry.server.cluster.left_out import LeftOutCheck
from registry.server.cluster.reconcile import Reconciler
from registry.server.cluster.split_brain import SplitBrainGuard
from registry.server.consensus import ClusterConsensus, log_status
from registry.server.datacenters import DatacenterClients
from registry.server.digests.comparer import Comparer
from registry.server.expiry import SessionExpiry
from registry.server.host import ServerPlugins
from registry.server.peers.members import (
    Members,
)
from registry.server.peers.network import ServerNetwork
from registry.server.peers.peers import Peers
from registry.server.reads.cache_validator import CacheValidator
from registry.server.reads.read_runner import Reads
from registry.server.routing import CallRouter, ReadRouter, WriteRouter
from registry.server.secrets.decryption_checks import DecryptionChecks
from registry.server.secrets.keeper import SecretKeeper
from registry.server.settings import ServerSettings
from registry.server.views.subscriptions import Subscriptions
from registry.server.writes.proposals import Proposer
from registry.state.machine import StateMachine
from registry.values.members import Member


@dataclass(eq=False, kw_only=True)
class Server:
    """One server, as the `registry.agent.protocols.Backend` of its agent.

    `registry.server.build` makes and connects the parts. None of them knows this class.
    """

    settings: ServerSettings
    machine: StateMachine
    driver: ClusterConsensus
    network: ServerNetwork
    peers: Peers
    members: Members
    datacenters: DatacenterClients
    #: Checks tokens. None while access control is off.
    authorizer: Authorizer | None
    secrets: SecretKeeper | None
    #: Those of `ServerExtension`.
    self_checks: Sequence[SelfCheck]
    reads: Reads
    cache_validator: CacheValidator
    subscriptions: Subscriptions
    clock: LeaderClock
    proposer: Proposer
    write_router: WriteRouter
    read_router: ReadRouter
    call_router: CallRouter
    bootstrap: Bootstrap
    left_out: LeftOutCheck
    split_brain: SplitBrainGuard
    departure: Departure
    autopilot: Autopilot
    reconciler: Reconciler
    syncs: AgentSyncs
    sessions: SessionExpiry
    comparer: Comparer
    decryption_checks: DecryptionChecks
    #: Applies the rate limits to a request with a consistency mode. Raises `RateLimited`.
    apply_rate_limit: Callable[[object, str], None]
    #: Replaces the plugins' contributions, after a reload.
    use_plugins: Callable[[ServerPlugins], None]
    #: The tasks that run as long as the server takes part in its cluster. An error ends the
    #: server, so all but consensus are supervised.
    tasks: Sequence[Callable[[], Coroutine[Any, Any, object]]]

    def __post_init__(self) -> None:
        # Bind the routers' methods directly, which saves a call in each request.
        self.write = self.write_router.write
        self.read = self.read_router.read
        self.ask = self.call_router.ask

    async def run(self) -> None:
        """Serve until cancelled. Raises `StorageError` if the store fails; the process must end."""
        async with task_group() as group:
            group.create_task(self.network.run())
            group.create_task(self.left_out.run())
            await self.left_out.may_run.wait()
            for task in self.tasks:
                group.create_task(task())

    def member_changed(self, member: Member) -> None:
        """A gossip member has changed. REAPED means that the pool has forgotten it. Never waits."""
        self.members.member_changed(member)

    @property
    def has_others(self) -> bool:
        """Return whether there are other servers in the Raft configuration."""
        servers = self.driver.configuration.servers
        return any(server.id != self.driver.server_id for server in servers)

    async def removed(self) -> None:
        """Have this server removed from the Raft configuration, unless it is the only server.

        Call it after leaving the gossip pool. It waits a limited time for the removal.
        """
        if self.has_others:
            await self.departure.leave(self.ask)

    def statistics(self) -> dict[str, dict[str, str]]:
        """The statistics for `/v1/agent/self` and `registry info`. All values are texts."""
        leader = self.driver.is_leader
        return {
            "consul": {
                "acl": "disabled" if self.authorizer is None else "enabled",
                "bootstrap": str(self.settings.bootstrap).lower(),
                "known_datacenters": str(self.datacenters.count),
                "leader": str(leader).lower(),
                "leader_addr": self.peers.address_of(self.driver.leader_id),
                "server": "true",
            },
            "raft": self.driver.statistics(),
            **log_status(self.driver).statistics(),
        }
