"""Assembles a server: the only module that knows all parts, and how they are connected.

Each step uses only the parts of earlier steps:

    core        network, consensus, members, proposals, forwarding
    access      how writes, reads and calls are checked, with or without access control
    cluster     joining, leaving, autopilot and the reconciliation of members
    features    what the built-in features add
    requests    the steps of a write, the table of calls, the routers, and the RPC endpoint
    leader      the list of tasks that run while this server leads
"""

import random
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from registry.calls.base import CallHandlers
from registry.calls.cluster import AbsentNodesCall, LeavingCall, PeersCall, PingAgentsCall
from registry.calls.credentials import ServerTokenCall
from registry.calls.log_engines import MigrateCall, MovedCall, SealCall
from registry.calls.syncs import (
    AgentTokensCall,
    BlockedRecordsCall,
    CheckLossCall,
    OwnRecordsCall,
    StartObstaclesCall,
    SyncReportCall,
)
from registry.membership.addresses import format_address
from registry.raft.ready import RaftRole, RoleChange
from registry.raft.shell.driver import RaftDriver
from registry.raft.shell.parts import LocalNode
from registry.rpc.other_protocols import ForeignProtocol
from registry.runtime.supervisor import supervise
from registry.server.acl.authorizer import Authorizer, GrantSource
from registry.server.acl.calls import CheckedCalls
from registry.server.acl.disabled import UncheckedCalls
from registry.server.acl.mixed_cluster import AclModeCheck
from registry.server.acl.secondary import SecondaryAcl
from registry.server.acl.server_tokens import ServerTokens
from registry.server.acl.settings import AclSettings
from registry.server.acl.stored_grants import StoredGrants
from registry.server.catalog_completeness import CatalogCompleteness
from registry.server.change_feed import ChangeFeed
from registry.server.clocks import LeaderClock
from registry.server.cluster.agent_pings import AgentPings
from registry.server.cluster.agent_syncs import AgentSyncs
from registry.server.cluster.autopilot import Autopilot
from registry.server.cluster.bootstrap import Bootstrap
from registry.server.cluster.departure import Departure
from registry.server.cluster.first_engine import find_first_engine
from registry.server.cluster.left_out import LeftOutCheck
from registry.server.cluster.liveness import Liveness
from registry.server.cluster.peer_verifier import PeerVerifier
from registry.server.cluster.readiness import ReadinessProbe
from registry.server.cluster.reconcile import Reconciler
from registry.server.cluster.rejoin import Rejoin
from registry.server.cluster.resync import await_resync
from registry.server.cluster.split_brain import SplitBrainGuard
from registry.server.cluster.split_brain_sides import is_of_other_side
from registry.server.datacenters import DatacenterClients
from registry.server.digests.comparer import Comparer
from registry.server.digests.local import LocalDigests
from registry.server.endpoint import ServerCalls
from registry.server.expiry import SessionExpiry
from registry.server.extensions import Extender, ServerParts
from registry.server.host import CallTable, Host, ReplicatedState, ServerPlugins
from registry.server.leader import Housekeeping, LeaderTasks, PluginLeaderTasks, Task
from registry.server.lock_delays import LockDelays
from registry.server.migration import Migrations
from registry.server.peers.forwarder import Forwarder
from registry.server.peers.members import Members
from registry.server.peers.network import ServerNetwork
from registry.server.peers.peers import Peers
from registry.server.reads.cache_validator import CacheValidator
from registry.server.reads.read_runner import Reads
from registry.server.reads.secondary import SecondaryReads
from registry.server.restore_space import RestoreSpace
from registry.server.restores import drop_abandoned
from registry.server.routing import (
    CallRouter,
    LocalCalls,
    LocalReads,
    ReadRouter,
    WriteRouter,
)
from registry.server.rpc_handlers import (
    DISABLED,
    ClusterHandlers,
    DatacenterHandlers,
)
from registry.server.secrets.census import StateCensus
from registry.server.secrets.decryption_checks import DecryptionChecks
from registry.server.secrets.keeper import SecretKeeper
from registry.server.server import Server
from registry.server.settings import ServerSettings
from registry.server.views.subscriptions import Subscriptions
from registry.server.writes.authorization import Authorization, pass_without_token
from registry.server.writes.levels import FeatureLevels
from registry.server.writes.pipeline import WritePipeline, write_steps
from registry.server.writes.proposals import Proposer
from registry.server.writes.steps import WriteStep
from registry.state.base import Command
from registry.state.catalog.records import get_node_by_id
from registry.state.cluster import cluster_identity
from registry.state.freeze import FREEZE_TOPIC
from registry.state.machine import StateMachine
from registry.state.operator import AutopilotSettings, GetAutopilot, effective_settings
from registry.state.recent_changes import LEADERSHIP
from registry.state.topics import ALL
from registry.storage.store import Store


def build_server(
    settings: ServerSettings,
    store: Store,
    machine: StateMachine,
    host: Host,
    *,
    calls: CallTable | None = None,
    extend: Extender = lambda parts: (),
    rng: random.Random | None = None,
) -> Server:
    """Return a server that has bound its port and is ready for `run`.

    `machine` has the state in `store`. `calls` are added to the server's own.
    `extend` returns what the features add.

    Raises `ConfigError` if the port is in use, and `StorageError` if the store belongs to another
    server.
    """
    core = _Core(settings, store, machine, host, rng)
    access = _checked_access(core, settings.acl) if settings.acl else _unchecked_access(core)
    own_token = access.authorizer.server_tokens.own if access.authorizer else ""
    keys = DecryptionChecks(
        consensus=core.driver,
        state=access.state,
        peers=core.peers,
        token=own_token,
        census=StateCensus(machine),
        keeper=core.secrets,
    )
    cluster = _Cluster(core, access.state, own_token, keys)
    state = access.state
    reads = access.reads
    reads.failures.subscribe(host.on_failure)

    parts = _parts(core, access)
    extensions = extend(parts)
    comparer = Comparer(
        consensus=core.driver,
        peers=core.peers,
        store=store,
        local=LocalDigests(machine),
        token=own_token,
        on_failure=host.on_failure,
    )
    space = RestoreSpace(
        consensus=core.driver,
        peers=core.peers,
        token=own_token,
        store_directory=settings.store_directory,
    )

    handlers: CallHandlers = {
        **_own_handlers(core, access, cluster),
        **core.clock.handlers(),
        **keys.handlers(),
        **space.handlers(),
        **comparer.handlers(),
        **{kind: answer for each in extensions for kind, answer in each.calls.items()},
        **{kind: partial(answer, state) for kind, answer in (calls or {}).items()},
    }
    sessions = SessionExpiry(core.driver, machine, core.proposer, host.recorder)
    steps = write_steps(parts, extensions, core.proposer, sessions)
    write_router = WriteRouter(
        WritePipeline(core.driver, steps, core.proposer.finish),
        core.forwarding,
        machine,
    )
    read_router = ReadRouter(
        access.local_reads,
        core.forwarding,
        core.driver,
        core.count_query,
        core.completeness.before_forwarding,
    )
    call_router = CallRouter(access.local_calls(handlers, read_router), core.forwarding)
    rpc = core.network.rpc
    subscriptions = Subscriptions(
        machine, core.driver, reads, access.authorizer, core.apply_rate_limit, host.recorder
    )
    endpoint = ServerCalls(
        rpc, core.apply_rate_limit, write_router, read_router, call_router, handlers, subscriptions
    )
    rpc.serve(endpoint.handlers())

    housekeeping = Housekeeping(
        machine, state.propose, core.levels, core.proposer.reach_writing_level, core.clock
    )
    of_plugins = PluginLeaderTasks(state, host.plugins)
    leader = LeaderTasks(
        core.driver,
        machine,
        host.recorder,
        has_split_brain=lambda: bool(core.split_brain.conflict),
        on_start=cluster.autopilot.begin,
        first=housekeeping.begin,
        essential=(
            partial(sessions.run, cluster.reconciler.grace_s),
            housekeeping.release_locks,
            LockDelays(machine, state.propose).run,
            cluster.liveness.run,
            cluster.reconciler.run,
            *access.leader_tasks,
            *(task for each in extensions for task in each.essential_tasks),
        ),
        others=(
            housekeeping.purge,
            housekeeping.keep_level,
            cluster.reconciler.follow_restores,
            cluster.autopilot.run,
            core.feed.lead,
            partial(drop_abandoned, machine, state.propose),
            cluster.verifier.run,
            comparer.lead,
            *(task for each in extensions for task in each.leader_tasks),
            of_plugins.run,
        ),
        despite_split_brain=partial(await_resync, state, host.gossip, cluster.syncs),
    )
    # The order matters: the leader's tasks must end before other parts learn of a new role.
    core.driver.role_changes.subscribe(leader.role_changed)
    core.driver.role_changes.subscribe(of_plugins.role_changed)
    core.driver.role_changes.subscribe(core.role_changed)
    core.driver.role_changes.subscribe(core.clock.role_changed)
    core.driver.role_changes.subscribe(cluster.left_out.role_changed)
    core.driver.role_changes.subscribe(core.split_brain.role_changed)
    core.driver.engine_health.refusals.subscribe(core.refusal_changed)

    def use_plugins(plugins: ServerPlugins) -> None:
        core.use_plugins(plugins)
        of_plugins.use_plugins(plugins)

    background_tasks: Sequence[Task] = (
        leader.run,
        core.clock.run,
        core.split_brain.run,
        partial(core.completeness.run, own_token),
        core.feed.run,
        core.datacenters.run,
        comparer.local.run,
        keys.census.run,
        *access.tasks,
    )
    core.network.bind()
    return Server(
        settings=settings,
        machine=machine,
        driver=core.driver,
        network=core.network,
        peers=core.peers,
        members=core.members,
        datacenters=core.datacenters,
        authorizer=access.authorizer,
        secrets=core.secrets,
        self_checks=[check for extension in extensions for check in extension.self_checks],
        reads=reads,
        cache_validator=CacheValidator(machine, reads, access.authorizer, core.count_query),
        subscriptions=subscriptions,
        clock=core.clock,
        proposer=core.proposer,
        write_router=write_router,
        read_router=read_router,
        call_router=call_router,
        bootstrap=cluster.bootstrap,
        left_out=cluster.left_out,
        split_brain=core.split_brain,
        departure=core.departure,
        autopilot=cluster.autopilot,
        reconciler=cluster.reconciler,
        syncs=cluster.syncs,
        sessions=sessions,
        comparer=comparer,
        decryption_checks=keys,
        apply_rate_limit=core.apply_rate_limit,
        use_plugins=use_plugins,
        tasks=(
            core.driver.run,
            cluster.bootstrap.run,
            cluster.rejoin.run,
            partial(supervise, subscriptions.run, subscriptions.task_failed),
            *(partial(supervise, task) for task in background_tasks),
        ),
    )


class _Core:
    """The basic parts of a server, which all later build steps use."""

    def __init__(
        self,
        settings: ServerSettings,
        store: Store,
        machine: StateMachine,
        host: Host,
        rng: random.Random | None,
    ) -> None:
        self.settings = settings
        self.machine = machine
        self.host = host
        secrets = settings.acl.secrets if settings.acl else settings.open_secrets
        self.secrets = SecretKeeper(secrets) if secrets else None
        facts = settings.facts
        hold_s = settings.hold_timeout_s
        recorder = host.recorder
        self.network = network = ServerNetwork(
            settings.network, recorder, self._find_protocol, self._stored_name, self._is_foreign
        )
        self.driver = driver = _consensus(settings, store, machine, host, network, rng)
        network.enter_cluster(cluster_identity(machine.reader).id)
        self.peers = Peers(driver.server_id, network.addresses, network.pool)
        self.members = Members(host.gossip, facts.datacenter, facts.node_id, facts.node_name)
        self.members.changes.subscribe(network.member_changed)
        self.acl_mode_check = AclModeCheck(facts.node_name, machine.reader)
        self.levels = FeatureLevels(driver, machine, self.members, self.peers, facts)
        self.clock = LeaderClock(driver, self.peers)
        self.split_brain = SplitBrainGuard(
            consensus=driver,
            former=settings.former_servers,
            servers=self.members.cached_servers,
            authenticates=lambda: network.rpc.security.rules.authenticates_acceptors,
            ask=lambda address: self.peers.probe(address, PeersCall(confirmed=True)),
            on_change=partial(machine.topics.publish, frozenset({FREEZE_TOPIC})),
            silence_gossip=host.gossip.silence,
        )
        self.proposer = Proposer(
            driver, machine, self.levels, self.clock, recorder, self.split_brain
        )
        self.forwarding = Forwarder(driver, network.pool, self.peers.address_of, hold_s)
        self.departure = Departure(driver, self.peers, hold_s)
        self.datacenters = DatacenterClients(
            facts.datacenter,
            facts.node_name,
            hold_s,
            host.gossip.wan,
            recorder.count,
            settings.network.pool,
        )
        self.count_query = recorder.counter("rpc.query").add
        self.feed = ChangeFeed(machine, self.proposer.propose, host.plugins.sinks, host.show_record)
        self.plugins = host.plugins
        self.completeness = CatalogCompleteness(
            machine,
            driver,
            self.forwarding,
            self.proposer.propose,
            settings.is_recovered,
            is_dev=settings.is_dev,
        )
        network.hellos.subscribe(self.completeness.agent_called)

    def apply_rate_limit(self, request: object, consistency: str) -> None:
        self.host.limit(request, consistency, self.driver.is_leader)

    def role_changed(self, change: RoleChange) -> None:
        self.forwarding.leader_changed()
        self.machine.topics.publish(frozenset({LEADERSHIP}))
        if change.role is RaftRole.LEADER:
            self.host.gossip.announce_leader()

    def refusal_changed(self, refusal: str) -> None:
        """This server starts or stops refusing requests: wake waiting requests, and drop caches."""
        self.forwarding.leader_changed()
        self.machine.topics.publish(frozenset({ALL, LEADERSHIP}))

    async def _is_foreign(self, address: str) -> bool:
        answer = await self.peers.probe(address, PeersCall())
        return is_of_other_side(answer, self.driver.cluster_id)

    def _stored_name(self, server_id: str) -> str:
        """Return a server's node name from the catalog, or else its id."""
        if server_id == self.settings.facts.node_id:
            return self.settings.facts.node_name
        node = get_node_by_id(self.machine.reader, server_id)
        return server_id if node is None else node.node

    def _find_protocol(self, first_byte: int) -> ForeignProtocol | None:
        for_connection = self.plugins.protocols.get(first_byte)
        return for_connection() if for_connection else None

    def use_plugins(self, plugins: ServerPlugins) -> None:
        self.plugins = plugins
        self.feed.replace(plugins.sinks)


def _consensus(
    settings: ServerSettings,
    store: Store,
    machine: StateMachine,
    host: Host,
    network: ServerNetwork,
    rng: random.Random | None,
) -> RaftDriver:
    driver = RaftDriver(
        server_id=settings.facts.node_id,
        store=store,
        machine=machine,
        transport=network.transport,
        settings=settings.raft,
        snapshot_directory=settings.snapshot_directory,
        rng=rng,
        reuses_id=settings.reuses_id,
        open_log=host.open_log,
        recorder=host.recorder,
        name_of=network.addresses.name_of,
        node=LocalNode(
            settings.facts.node_name,
            host.gossip.is_answered,
            network.hello.address,
            settings.born_at,
            settings.cluster_name or settings.facts.datacenter,
        ),
    )
    driver.configurations.subscribe(host.on_configuration)
    driver.failures.subscribe(host.on_failure)
    network.transport.received.subscribe(driver.receive)
    network.transport.unreachable.subscribe(driver.unreachable)
    network.transport.gone.subscribe(driver.gone)
    return driver


class _Access(msgspec.Struct, frozen=True, kw_only=True):
    """The parts that differ with and without access control."""

    authorizer: Authorizer | None
    reads: Reads
    state: ReplicatedState
    #: Decides whether the client may write.
    first_step: WriteStep
    local_reads: LocalReads
    #: Creates the object that authorizes and answers RPC calls. It is a factory because the call
    #: handlers are built later.
    local_calls: Callable[[CallHandlers, ReadRouter], LocalCalls]
    secondary: SecondaryAcl | None
    tasks: Sequence[Task]
    leader_tasks: Sequence[Task]


def _unchecked_access(core: _Core) -> _Access:
    others = core.acl_mode_check
    core.members.changes.subscribe(others.member_changed)
    reads, state = _reads(core, None)
    return _Access(
        authorizer=None,
        reads=reads,
        state=state,
        first_step=WriteStep("pass", (Command,), partial(pass_without_token, others)),
        local_reads=reads,
        local_calls=lambda handlers, _: UncheckedCalls(others, handlers),
        secondary=None,
        tasks=(),
        leader_tasks=(),
    )


def _checked_access(core: _Core, acl: AclSettings) -> _Access:
    machine = core.machine
    driver = core.driver
    host = core.host
    propose = core.proposer.propose
    datacenter = core.settings.facts.datacenter
    grants: GrantSource
    if acl.primary == datacenter:
        grants = stored = StoredGrants(machine, driver, propose, acl)
        secondary = None
        keep_current = stored.keep_set_up
    else:
        relay = core.datacenters.relay
        grants = secondary = SecondaryAcl(acl, machine, propose, relay, host.replication_token)
        keep_current = secondary.replication.run
    server_tokens = ServerTokens(core.settings.facts.node_id, driver, core.peers)
    authorizer = Authorizer(
        machine,
        grants,
        server_tokens,
        host.observer,
        datacenter=datacenter,
        default_policy=acl.default_policy,
        key_list_policy=acl.key_list_policy,
    )
    reads, state = _reads(core, authorizer)
    authorization = Authorization(driver, state, authorizer, secondary)
    return _Access(
        authorizer=authorizer,
        reads=reads,
        state=state,
        first_step=WriteStep("authorize", (Command,), authorization.run),
        local_reads=(
            SecondaryReads(reads, authorizer, secondary.grants, secondary.primary)
            if secondary
            else reads
        ),
        local_calls=lambda handlers, read_router: CheckedCalls(
            consensus=driver,
            state=state,
            authorizer=authorizer,
            handlers=handlers,
            read=read_router.read,
            is_leaving=core.departure.is_confirmed,
            is_secondary=secondary is not None,
        ),
        secondary=secondary,
        tasks=[secondary.grants.run] if secondary else [],
        leader_tasks=[keep_current],
    )


def _reads(core: _Core, authorizer: Authorizer | None) -> tuple[Reads, ReplicatedState]:
    reads = Reads(
        core.machine,
        core.driver,
        hold_timeout_s=core.settings.hold_timeout_s,
        access=authorizer,
        secrets=core.secrets,
        acl_mode_check=core.acl_mode_check,
        has_own_checks=core.host.has_own_checks,
        completeness=core.completeness,
    )
    return reads, ReplicatedState(
        core.machine, reads.read_barrier, core.proposer.propose, core.datacenters
    )


def _parts(core: _Core, access: _Access) -> ServerParts:
    return ServerParts(
        settings=core.settings,
        state=access.state,
        consensus=core.driver,
        members=core.members,
        peers=core.peers,
        recorder=core.host.recorder,
        other_leader=lambda: core.split_brain.conflict,
        plugins=lambda: core.plugins,
        authorize=access.first_step,
        observer=core.host.observer,
        secrets=core.secrets,
        secondary=access.secondary,
    )


class _Cluster:
    """The parts that keep the Raft configuration and the catalog in step with the members."""

    def __init__(
        self, core: _Core, state: ReplicatedState, own_token: str, keys: DecryptionChecks
    ) -> None:
        settings = core.settings
        driver = core.driver
        network = core.network
        members = core.members
        facts = settings.facts

        def autopilot_settings() -> AutopilotSettings:
            _, record = GetAutopilot().run(core.machine.reader)
            return effective_settings(self.autopilot.configured, record)

        self.autopilot: Autopilot = Autopilot(
            facts.datacenter,
            driver,
            members.pool,
            autopilot_settings,
            keys.may_vote,
            configured=settings.autopilot,
        )
        self.verifier = PeerVerifier(
            network.hello,
            driver,
            network.addresses.connected_address,
            lambda address: core.peers.ask_at(address, PeersCall()),
            network.rpc.security,
        )
        self.pings = AgentPings(driver, core.peers, network.rpc, own_token)
        self.liveness = Liveness(driver, members.pool, self.pings.ping)
        self.reconciler = Reconciler(
            facts,
            core.machine,
            core.proposer.propose,
            driver,
            members.pool,
            on_server_added=self.autopilot.act_soon,
            change_error=self.verifier.change_error,
            foreign_servers=settings.foreign_servers,
            liveness=self.liveness,
            recorder=core.host.recorder,
        )
        self.rejoin = Rejoin(
            address=format_address((facts.address, facts.server_port)),
            consensus=driver,
            servers=members.servers,
            ask=lambda address: core.peers.ask_at(address, PeersCall(confirmed=True)),
            remove=core.departure.remove_former_entry,
        )
        self.left_out = LeftOutCheck(
            node_name=facts.node_name,
            address=network.hello.address,
            directory=settings.snapshot_directory and settings.snapshot_directory.parent,
            wait_for_keys=network.rpc.security.wait_for_keys,
            consensus=driver,
            servers=members.servers,
            ask=lambda address: core.peers.probe(address, PeersCall()),
        )
        self.bootstrap = Bootstrap(
            expect=1 if settings.bootstrap else settings.bootstrap_expect,
            has_tried_joins=core.host.has_tried_joins,
            find_engine=lambda: find_first_engine(
                settings.first_engine, core.host.other_engines, driver.has_cluster_in
            ),
            consensus=driver,
            servers=members.servers,
            ask=lambda address: core.peers.ask_at(address, PeersCall()),
            replace_former=self.rejoin.replace_former,
        )
        self.syncs = AgentSyncs(driver, state, self.reconciler.member_changed)
        members.changes.subscribe(self.syncs.member_changed)
        self.verifier.confirmed.subscribe(lambda _: self.reconciler.request_pass())
        self.liveness.verdicts.subscribe(self.reconciler.member_changed)
        network.rpc.connected.subscribe(self.liveness.agent_connected)
        self.syncs.reported.subscribe(self.liveness.agent_reported)
        members.changes.subscribe(self.liveness.member_changed)
        members.changes.subscribe(self.reconciler.member_changed)
        members.server_changes.subscribe(lambda _: self.bootstrap.members_changed())
        members.server_changes.subscribe(lambda _: self.rejoin.members_changed())
        members.server_changes.subscribe(lambda _: self.left_out.members_changed())


def _own_handlers(core: _Core, access: _Access, cluster: _Cluster) -> CallHandlers:
    driver = core.driver
    members = core.members
    peers = core.peers
    state = access.state
    of_cluster = ClusterHandlers(
        consensus=driver,
        state=state,
        members=members,
        peers=peers,
        bootstrap=cluster.bootstrap,
        left_out=cluster.left_out,
        autopilot=cluster.autopilot,
        readiness=ReadinessProbe(
            driver, peers, state.read_barrier, cluster.autopilot.has_just_returned
        ),
        request_pass=cluster.reconciler.request_pass,
        node_name=core.settings.facts.node_name,
    )
    migrations = Migrations(driver, members, peers, core.forwarding.wait_for_change)
    return {
        **DISABLED,
        **of_cluster.handlers(),
        **DatacenterHandlers(core.datacenters, core.host.gossip).handlers(),
        **dict.fromkeys((MigrateCall, SealCall, MovedCall), migrations.answer),
        PingAgentsCall: cluster.pings.answer,
        AbsentNodesCall: cluster.reconciler.absent_nodes,
        SyncReportCall: cluster.syncs.report,
        OwnRecordsCall: cluster.syncs.own_records,
        AgentTokensCall: cluster.syncs.agent_tokens,
        BlockedRecordsCall: cluster.syncs.blocked_records,
        StartObstaclesCall: cluster.syncs.start_obstacles,
        CheckLossCall: core.completeness.check_loss,
        LeavingCall: core.departure.answer,
        **({ServerTokenCall: access.authorizer.server_tokens.answer} if access.authorizer else {}),
    }
