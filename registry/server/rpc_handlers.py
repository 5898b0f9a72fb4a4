"""Answers the calls of `registry.calls` on one server.

`registry.server.routing.CallRouter` chooses the server. A handler of a `LeaderCall` raises
`NotLeader` if this server does not lead.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final, NoReturn

import msgspec

from registry.calls.base import CallHandlers
from registry.calls.cluster import (
    AutopilotCall,
    AutopilotReport,
    ClusterHealth,
    FactsCall,
    HealthCall,
    PeersAnswer,
    PeersCall,
    ReadinessCall,
    ReadyCall,
    RemoveCall,
    ReplicationHistoryCall,
    ReplicationSample,
    ServerFacts,
    TransferCall,
)
from registry.calls.credentials import NO_ISSUER, AuthorityCall, CertificateCall, KeysCall
from registry.calls.datacenters import DatacentersCall, FireCall, RelayCall
from registry.calls.dumps import DumpCall, StaleDumpCall
from registry.calls.upgrades import ClusterLevelCall
from registry.errors import (
    ConnectionLost,
    NotLeader,
    PermissionDenied,
    Rejected,
    TimedOut,
    Unavailable,
    Unreachable,
)
from registry.raft.membership import ChangeRejected, Remove
from registry.raft.messages import VotingRole
from registry.runtime.single_flight import SingleFlight
from registry.server.cluster.autopilot import Autopilot, min_quorum
from registry.server.cluster.bootstrap import ANSWER_TIMEOUT_S, Bootstrap, peers_answer
from registry.server.cluster.left_out import LeftOutCheck
from registry.server.cluster.readiness import ReadinessProbe, public_problem
from registry.server.consensus import ClusterConsensus, log_status
from registry.server.datacenters import DatacenterClients
from registry.server.host import Gossip, ReplicatedState
from registry.server.peers.members import Members
from registry.server.peers.peers import Peers
from registry.server.stale_dumps import validate_own_state
from registry.state.backup.dump import StaleSource, StateDump
from registry.state.base import ReadOptions

#: How long a server has to answer a probe. The self-checks give it the same time.
PROBE_S: Final = 3.0


class ClusterHandlers(msgspec.Struct, frozen=True, kw_only=True):
    """The calls that show and change the servers of this datacenter."""

    consensus: ClusterConsensus
    state: ReplicatedState
    members: Members
    peers: Peers
    bootstrap: Bootstrap
    left_out: LeftOutCheck
    autopilot: Autopilot
    readiness: ReadinessProbe
    #: Makes the leader compare all members with the Raft configuration.
    request_pass: Callable[[], None]
    node_name: str
    #: Concurrent callers share one round of probes, because they need no token.
    _probes: SingleFlight = msgspec.field(default_factory=SingleFlight)

    def handlers(self) -> CallHandlers:
        return {
            FactsCall: self.facts,
            ClusterLevelCall: self.cluster_level,
            RemoveCall: self.remove_server,
            TransferCall: self.transfer_leader,
            AutopilotCall: self.autopilot_health,
            ReadyCall: self.why_not_ready,
            ReplicationHistoryCall: self.replication_history,
            HealthCall: self.cluster_health,
            ReadinessCall: self.readiness.own_readiness,
            DumpCall: self.open_dump,
            StaleDumpCall: self.open_stale_dump,
            PeersCall: self.peers_answer,
        }

    async def facts(self, call: FactsCall) -> ServerFacts:
        silent = await self._probes.join("all", self._silent_servers) if call.probes else ()
        driver = self.consensus
        names = self.members.server_names()
        configuration = driver.configuration
        return ServerFacts(
            leader_address=self.peers.address_of(driver.leader_id),
            peer_addresses=[self.peers.address_of(each.id) for each in configuration.servers],
            configuration_index=configuration.servers_index,
            configuration=[
                {
                    "ID": each.id,
                    "Node": names.get(each.id, "(unknown)"),
                    "Address": each.address,
                    "Leader": each.id == driver.leader_id,
                    "ProtocolVersion": "3",
                    "Voter": each.role is VotingRole.VOTER,
                }
                for each in configuration.servers
            ],
            log=log_status(self.consensus),
            autopilot=self.autopilot.configured,
            default_min_quorum=min_quorum(0, configuration, self.members.cached_servers()),
            silent=silent,
        )

    async def _silent_servers(self) -> tuple[str, ...]:
        """Return the addresses of the servers that do not answer. A refusal is an answer."""
        ids = [each.id for each in self.consensus.configuration.servers]
        answers = await self.peers.ask_each(
            ids, PeersCall(), limit_s=PROBE_S, here=self.peers_answer
        )
        return tuple(
            self.peers.address_of(server_id)
            for server_id, answer in answers.items()
            if isinstance(answer, Unreachable | ConnectionLost | TimedOut)
        )

    async def cluster_level(self, call: ClusterLevelCall) -> int:
        return self.state.machine.cluster_level

    async def remove_server(self, call: RemoveCall) -> None:
        driver = self.consensus
        while True:
            index = driver.configuration.index
            try:
                await driver.change_configuration(Remove(id=call.server_id, based_on=index))
            except ChangeRejected:
                if driver.configuration.index == index:
                    raise
                # Another change of the configuration came first, so try again.
            else:
                if call.comes_back:
                    self.request_pass()
                return

    async def transfer_leader(self, call: TransferCall) -> None:
        await self.consensus.transfer(call.server_id or None)

    async def autopilot_health(self, call: AutopilotCall) -> AutopilotReport:
        driver = self.consensus
        if not driver.is_leader:
            raise NotLeader(driver.leader_id)
        found = await self.readiness.ask_voters() if call.with_readiness else {}
        return msgspec.structs.replace(
            self.autopilot.report(),
            readiness=found,
            term=driver.term,
            commit_index=driver.commit_index,
            log=log_status(self.consensus),
        )

    async def why_not_ready(self, call: ReadyCall) -> str:
        if not self.consensus.is_leader:
            raise NotLeader(self.consensus.leader_id)
        found = await self.readiness.ask_voters(only=call.server_id)
        if not call.server_id:
            return ""
        report = msgspec.structs.replace(self.autopilot.report(), readiness=found)
        return public_problem(report, call.server_id)

    async def replication_history(self, call: ReplicationHistoryCall) -> list[ReplicationSample]:
        if not self.consensus.is_leader:
            raise NotLeader(self.consensus.leader_id)
        return self.autopilot.replication_history()

    async def cluster_health(self, call: HealthCall) -> ClusterHealth:
        if not self.consensus.is_leader:
            raise NotLeader(self.consensus.leader_id)
        report = self.autopilot.report()
        return ClusterHealth(report.healthy, report.failure_tolerance)

    async def open_dump(self, call: DumpCall) -> StateDump:
        await self.state.read_barrier(ReadOptions())
        return self._dump(None)

    async def open_stale_dump(self, call: StaleDumpCall) -> StateDump:
        validate_own_state(self.state.machine, self.consensus)
        return self._dump(StaleSource(self.node_name, self.consensus.last_contact_ms()))

    def _dump(self, stale: StaleSource | None) -> StateDump:
        machine = self.state.machine
        snapshot = machine.snapshot()
        chunks = machine.backup(snapshot)
        return StateDump(machine.index, self.consensus.term, chunks, snapshot.close, stale)

    async def peers_answer(self, call: PeersCall) -> PeersAnswer:
        driver = self.consensus
        leads = call.confirmed and await self._confirm_leadership()
        return peers_answer(
            driver,
            self.members.cached_servers(),
            node=self.node_name,
            run_id=self.bootstrap.run_id,
            founders=self.bootstrap.founders,
            term=driver.term,
            position=driver.commit_position if leads else driver.durable_position,
            leads=leads,
            engine=self.bootstrap.engine,
            is_starting=self.left_out.is_starting,
        )

    async def _confirm_leadership(self) -> bool:
        if not self.consensus.is_leader:
            return False
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S / 2):
                await self.consensus.read_barrier(consistent=True)
        except Unavailable, TimeoutError:
            return False
        return True


class DatacenterHandlers(msgspec.Struct, frozen=True):
    """The calls that go to other datacenters or to all agents."""

    datacenters: DatacenterClients
    gossip: Gossip

    def handlers(self) -> CallHandlers:
        return {
            RelayCall: self.relay,
            DatacentersCall: lambda call: self.datacenters.known(),
            FireCall: self.fire,
            KeysCall: self.gossip.change_keys,
        }

    async def relay(self, call: RelayCall) -> bytes:
        # Never relay Raft calls: the other side trusts them because of this server's certificate.
        if call.relayed.startswith("raft"):
            raise PermissionDenied
        return await self.datacenters.relay(call)

    async def fire(self, call: FireCall) -> None:
        self.gossip.fire(call.name, call.payload)


async def _reject(reason: str, call: object) -> NoReturn:
    raise Rejected(reason)


#: The handlers of a server without `auto_encrypt`, which issues no certificates.
DISABLED: Final[CallHandlers] = {
    CertificateCall: partial(_reject, NO_ISSUER),
    AuthorityCall: partial(_reject, NO_ISSUER),
}
