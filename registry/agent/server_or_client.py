"""The role of an agent in its cluster: a server with store and consensus, or a client.

Each role provides a backend for the facade and the gossip pools, follows the members of the LAN
pool, and has its own steps before the agent leaves.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from registry.agent.autopilot import configured_autopilot
from registry.agent.client_backend import ClientBackend
from registry.agent.encryption.foreign import ForeignTls
from registry.agent.encryption.rules import security_rules
from registry.agent.extensions import agent_hook
from registry.agent.facade import AgentFacade
from registry.agent.gossip.cluster_file import ClusterFile
from registry.agent.gossip.consul_servers import CONSUL_SERVERS
from registry.agent.gossip.pool_settings import lan_settings, wan_settings
from registry.agent.gossip.pools import Pools
from registry.agent.gossip.server_gossip import ServerGossip
from registry.agent.local.anti_entropy import node_registration
from registry.agent.plugin_calls import plugin_call_table
from registry.agent.protocols import Backend, Datacenters
from registry.agent.rate_limit import RateLimit, RequestLimits
from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.server_gauges import ServerGauges
from registry.agent.views.local import LocalViews
from registry.agent.views.remote import RemoteViews
from registry.agent.views.view import Views
from registry.calls.base import WITH_TOKEN
from registry.calls.credentials import CertificateCall
from registry.config.values import AgentConfig
from registry.errors import ConfigError, Overloaded, RegistryError, Rejected
from registry.hooks import ExternalLog
from registry.membership.shell.pool import GossipPool
from registry.plugins import Plugins
from registry.plugins.log_engines import log_mismatch, log_opener
from registry.raft.membership import new_cluster_id
from registry.raft.messages import Configuration, Segment
from registry.raft.messages import Peer as RaftServer
from registry.raft.shell.disk import ServerIdentity, bootstrap, holds_raft_state, stored_identity
from registry.raft.shell.reports import LogStatus
from registry.raft.shell.settings import RaftSettings
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.security import RpcSecurity
from registry.rpc.server import RpcServerSettings
from registry.rpc.stream import ConnectionLimits, Hello
from registry.runtime.backoff import OUTAGE
from registry.runtime.private_files import remove_tree
from registry.runtime.tasks import task_group
from registry.server.acl.bound import BoundBackend
from registry.server.acl.observer import PermissionsObserver
from registry.server.acl.settings import AclSettings
from registry.server.build import build_server
from registry.server.change_feed import RowView
from registry.server.cluster.reconcile import LocalServerFacts
from registry.server.cluster.recovery import recover_from_file
from registry.server.consensus import log_status
from registry.server.extensions import server_hook
from registry.server.host import Host, ServerPlugins
from registry.server.peers.members import server_of, servers_of
from registry.server.peers.network import NetworkSettings
from registry.server.secrets.keeper import SecretSettings
from registry.server.settings import ServerSettings
from registry.server.skipping import log_failure, read_skipped
from registry.server.writing.missing_validators import VALIDATORS_TAG, validators_tag
from registry.state import cluster
from registry.state.level import announced_level, validate_state_level
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic
from registry.storage.birth import born_at
from registry.storage.store import CachingStore, Store
from registry.values.durations import MILLISECOND, SECOND
from registry.values.members import Member, MemberStatus

logger = logging.getLogger("registry.agent")

#: Election timeout of `-dev`; its only server does not wait for it. Consul's 52 ms would be too
#: short for the lease and the calls of a log engine, to which the agent can migrate at any time.
DEV_ELECTION_TIMEOUT_MS = 1000

#: Time limit for transferring leadership before a leader leaves.
HAND_OVER_S = 5.0

#: The same for a leader that only stops. A transfer takes a few round trips. If all servers stop at
#: once, none can take over, and this must not delay each of them.
STOP_HAND_OVER_S = 1.0


class AgentRole:
    """The part of an agent that depends on whether it is a server or a client.

    A role overrides the methods of the steps in which it has something to do.
    """

    backend: Backend
    views: Views
    datacenters: Datacenters
    security: RpcSecurity
    pools: Pools

    async def run(self) -> None:
        """Serve until cancelled. Raises errors after which the process must end."""
        raise NotImplementedError

    def backend_of_requests(self, config: AgentConfig) -> Backend:
        """Return the backend for the front ends, to which the rate limits apply."""
        return self.backend

    def pools_started(self) -> None:
        """Start using the members and the keys of the pools, which are running now."""
        self.security.keys_loaded.set()

    def use_plugins(self, plugins: Plugins) -> None:
        """Update after the contributions of plugins changed."""

    def configure(self, agent: AgentFacade) -> None:
        """Apply reloaded settings, and read the certificate files again."""
        try:
            self.security.rules = security_rules(agent.config)
        except ConfigError as error:  # the files were valid when the reload began
            logger.error("the certificate for RPC is not renewed: error=%s", error)

    async def keep_certificate(self, agent: AgentFacade, on_renewed: Callable[[], None]) -> None:
        """Fetch and renew the certificate of `auto_encrypt.tls` until cancelled."""

    async def stop(self, *, leave: bool) -> None:
        """Transfer leadership to another server while the front ends still serve.

        With `leave`, the caller then leaves the pools and calls `finish_leave`. Without it, the
        other servers expect this agent to return.
        """

    async def take_over_log(self, force: bool) -> None:
        """See `RaftDriver.take_over`."""
        raise Rejected("a client agent has no log; send this request to the server itself")

    def own_log_status(self) -> LogStatus | None:
        """None on a client agent."""
        return None

    async def finish_leave(self) -> None:
        """After leaving the pools, serve until no other agent depends on this one."""

    def close(self) -> None:
        """Release resources after `run` has ended."""


class ClientRole(AgentRole):
    """A client agent: keeps views, and sends other requests to live servers of the LAN pool."""

    backend: ClientBackend

    def __init__(
        self, config: AgentConfig, node_id: str, data_dir: Path | None, metrics: Metrics
    ) -> None:
        self._cluster = ClusterFile(config.node_name, data_dir)
        self._datacenter = config.datacenter
        self._is_update_due = False
        self._is_open_unreported = not config.acl.enabled
        settings = lan_settings(config, node_id, data_dir, metrics)
        lan = GossipPool(replace(settings, known_servers=self._cluster.servers))
        self.security = RpcSecurity(
            security_rules(config), lan_keys=lan.keys, wan_keys=tuple, keys_loaded=asyncio.Event()
        )
        self._connections = Pool(
            Hello(datacenter=config.datacenter, node=config.node_name),
            RpcPoolSettings(security=self.security, backoff_max_s=OUTAGE.max_s),
        )
        self._connections.cluster = self._cluster.id
        self._connections.foreign_servers.subscribe(self._check_server)
        self.backend = self.datacenters = ClientBackend(
            self._connections,
            hold_timeout_s=config.performance.rpc_hold_timeout_ns / SECOND,
            rate=config.limits.rpc_rate,
            burst=config.limits.rpc_max_burst,
            count=metrics.count,
        )
        self.views = views = RemoteViews(
            self.backend, config.performance.view_cache_mb << 20, metrics, config.acl
        )
        metrics.collectors.append(views.set_gauges)
        self.pools = Pools(
            lan,
            None,
            datacenter=config.datacenter,
            ask_server_for_keys=self.backend.ask,
            is_served=self.backend.is_connected,
        )
        self.pools.member_changes.subscribe(self._member_changed)

    async def run(self) -> None:
        async with task_group() as group:
            group.create_task(self._cluster.run())
            await self.backend.run()

    def pools_started(self) -> None:
        super().pools_started()
        self.pools.enter_cluster(self._cluster.id)
        self._update()

    def _check_server(self, address: str) -> None:
        """A server has refused this agent. Gossip alone may need minutes to notice the change."""
        for member in self.pools.members():
            if (server := server_of(member)) and server.rpc_address == address:
                self.pools.lan.reconnect(member)

    def _member_changed(self, member: Member) -> None:
        self._cluster.member_changed(member)
        self._connections.cluster = self._cluster.id
        server = server_of(member)
        if server is None:
            return
        if not self._is_update_due:  # one update for all changes that arrive together
            self._is_update_due = True
            asyncio.get_running_loop().call_soon(self._update)
        if member.status is MemberStatus.ALIVE:
            self.backend.server_is_alive(server.rpc_address)

    def _update(self) -> None:
        self._is_update_due = False
        members = self.pools.members()
        servers = servers_of(members, self._datacenter)
        # A server may refute a forced leave, and no event reports that it is alive again.
        alive = [
            each for each in servers if each.status in (MemberStatus.ALIVE, MemberStatus.LEAVING)
        ]
        # After a long outage, gossip needs up to half a minute to find the servers again.
        failed = [each for each in servers if each.status is MemberStatus.FAILED]
        self.backend.set_servers(
            [each.rpc_address for each in alive], [each.rpc_address for each in failed]
        )
        if self._is_open_unreported and any(
            member.tags.get("acls", "0") != "0" and server_of(member) for member in members
        ):
            self._is_open_unreported = False
            logger.error(
                "a server has access control on, but this agent has it off: it ignores tokens, and "
                "any client can change its services, fire events and stop it; set acl.enabled"
            )

    def configure(self, agent: AgentFacade) -> None:
        super().configure(agent)
        limits = agent.config.limits
        self.backend.limit.configure(limits.rpc_rate, limits.rpc_max_burst)

    async def keep_certificate(self, agent: AgentFacade, on_renewed: Callable[[], None]) -> None:
        from registry.agent.encryption.auto_encrypt import AutoEncryptClient  # loads cryptography

        await AutoEncryptClient(agent, self.backend, self.security, on_renewed).run()


class ServerRole(AgentRole):
    """A server agent: its store, its part in consensus, and its tasks as leader."""

    def __init__(
        self,
        config: AgentConfig,
        node_id: str,
        store: Store,
        data_dir: Path | None,
        plugins: Plugins,
        metrics: Metrics,
        show_record: RowView,
        *,
        on_failure: Callable[[Exception], None],
        has_own_checks: asyncio.Event,
        replication_token: Callable[[], str],
        observer: PermissionsObserver | None,
    ) -> None:
        """Take ownership of `store` and bind the RPC port. Raises `ConfigError`, `StorageError`.

        `registry.server.host.Host` describes the keyword arguments.
        """
        self._config = config
        self._store = store
        self._metrics = metrics
        self._limits = RequestLimits(config.limits.request_limits, metrics, time.monotonic)
        try:
            machine = _open_state(config, node_id, data_dir, store)
            self.pools = _server_pools(config, node_id, data_dir, metrics)
            self._issuer = None
            if config.auto_encrypt.allow_tls:
                from registry.agent.encryption.issuer import CertificateIssuer  # loads cryptography

                self._issuer = CertificateIssuer(machine.reader, config)
            self._foreign_tls = ForeignTls(machine.reader, config)
            self.security = RpcSecurity(
                security_rules(config),
                lan_keys=self.pools.lan.keys,
                wan_keys=self.pools.wan.keys if self.pools.wan else tuple,
                keys_loaded=asyncio.Event(),
                accepting_issued=self._issuer.context if self._issuer else None,
                accepting_foreign=self._foreign_tls.context,
            )
            settings = server_settings(config, node_id, data_dir, self.security, plugins)
            engines = _LogEngines(plugins, config.first_engine)
            host = Host(
                gossip=ServerGossip(settings.facts.as_member(), self.pools),
                plugins=_server_plugins(config, plugins),
                recorder=metrics,
                limit=self._limits.admit,
                show_record=show_record,
                open_log=engines.open_log,
                on_configuration=engines.report_mismatch,
                on_failure=on_failure,
                has_own_checks=has_own_checks,
                replication_token=replication_token,
                observer=observer,
            )
            calls = {
                **(self._issuer.calls() if self._issuer else {}),
                **{each.request: each.answer for each in plugins.call_handlers()},
                **plugin_call_table(plugins),
            }
            extensions = plugins.from_features(agent_hook, config)
            caches = [create(machine) for each in extensions for create in each.query_caches]
            self.server = build_server(
                settings,
                store,
                machine,
                host,
                calls=calls,
                extend=lambda parts: plugins.from_features(server_hook, parts),
                caches=caches,
            )
        except BaseException:
            self._store.close()
            raise
        self.backend, self.datacenters = self.server, self.server.datacenters
        self.views = views = LocalViews(
            self.backend_of_requests(config),
            self.server.cache_validator,
            config.performance.view_cache_mb << 20,
            metrics,
        )
        metrics.collectors.append(views.set_gauges)
        self.pools.member_changes.subscribe(self.server.member_changed)
        gauges = [measure for each in extensions for measure in each.state_gauges]
        ServerGauges(self.server, metrics, gauges)
        self._plugins = plugins

    async def run(self) -> None:
        await self.server.run()

    def pools_started(self) -> None:
        super().pools_started()

        def enter_cluster(topics: frozenset[Topic]) -> None:
            if cluster.TOPIC in topics or ALL in topics:
                identity = cluster.cluster_identity(self.server.machine.reader)
                self.server.network.enter_cluster(identity.id)
                self.pools.enter_cluster(identity.id, identity.restored_from)

        enter_cluster(frozenset({ALL}))
        self.server.machine.topics.listen(enter_cluster)
        for member in self.pools.members():
            self.server.member_changed(member)
        self._announce_validators(self._plugins)

    def use_plugins(self, plugins: Plugins) -> None:
        self.server.use_plugins(_server_plugins(self._config, plugins))
        if self.pools.has_started:
            self._announce_validators(plugins)

    def _announce_validators(self, plugins: Plugins) -> None:
        self.pools.announce(VALIDATORS_TAG, validators_tag(plugins.kv_validators()))

    def backend_of_requests(self, config: AgentConfig) -> Backend:
        limit = RateLimit(config.limits.rpc_rate, config.limits.rpc_max_burst, time.monotonic)
        count = self._metrics.counter("client.rpc").add

        def admit(request: object, consistency: str) -> None:
            count(1)
            try:
                limit.take()
            except Overloaded:
                self._metrics.count("client.rpc.exceeded")
                raise
            self.server.admit(request, consistency)

        return BoundBackend(self.server, "", admit)

    def configure(self, agent: AgentFacade) -> None:
        super().configure(agent)
        self._limits.configure(agent.config.limits.request_limits)
        agent.backend = self.views.backend = self.backend_of_requests(agent.config)
        agent.fields_changed()
        self._foreign_tls.configure(agent.config)
        if self._issuer is not None:
            self._issuer.configure(agent.config)
        self.server.driver.reopen_log()
        if (authorizer := self.server.authorizer) is not None:
            authorizer.secrets.configure(_secret_settings(agent.config, self._plugins))

    async def stop(self, *, leave: bool) -> None:
        """Transfer leadership, then close client connections so that clients use other servers.

        This order is required: peers must be able to answer this server until there is a new
        leader. A server that leaves keeps voting until the new leader has removed it, which happens
        after gossip reports that it left. In a cluster of two, that removal needs both votes.
        """
        driver = self.server.driver
        if driver.is_leader and self.server.has_others:
            began = time.monotonic()
            try:
                async with asyncio.timeout(HAND_OVER_S if leave else STOP_HAND_OVER_S):
                    await driver.transfer()
                    leader = driver.name_of(await driver.wait_for_leader())
            except (RegistryError, TimeoutError) as error:
                why = str(error) or "no answer"
                logger.warning("leadership was not taken over: error=%s", why)
            else:
                took_ms = int((time.monotonic() - began) * 1000)
                logger.info("leadership was taken over: leader=%s took_ms=%d", leader, took_ms)
        if not leave:
            await self._drain_clients("stopping")

    async def take_over_log(self, force: bool) -> None:
        await self.server.driver.take_over(force=force)

    def own_log_status(self) -> LogStatus:
        return log_status(self.server.driver)

    async def finish_leave(self) -> None:
        await self.server.removed()
        await self._drain_clients("leaving")
        if self.server.has_others:
            await asyncio.sleep(self._config.performance.leave_drain_time_ns / SECOND)

    async def _drain_clients(self, reason: str) -> None:
        self.server.network.rpc.announce_end(reason)
        await self.server.network.rpc.drain()

    def close(self) -> None:
        self._store.close()


def open_store(config: AgentConfig, data_dir: Path | None, plugins: Plugins) -> Store:
    """Open the store of a server. Raises `ConfigError`, `StorageError`."""
    name = config.engine_name
    engine = plugins.storage_engine(name)
    if data_dir is None and engine.durable:
        raise ConfigError(f"the storage engine {name} needs a data_dir", field="data_dir")
    store: Store = engine.open((data_dir or Path()) / "store")
    if isinstance(store, CachingStore):
        store.resize_caches(min(config.storage_cache_mb << 20, sys.maxsize))
    return store


def _open_state(
    config: AgentConfig, node_id: str, data_dir: Path | None, store: Store
) -> StateMachine:
    """Return the state in `store`, after a bootstrap or a recovery if one is due."""
    address = f"{config.advertise_addr}:{config.ports.server}"
    if data_dir is not None and stored_identity(store) is None:
        # If only the store was deleted, snapshots remain, perhaps from another cluster.
        remove_tree(data_dir / "raft" / "snapshots")
    if (config.bootstrap or config.dev_mode) and not holds_raft_state(store):
        first = Configuration(
            (RaftServer(node_id, address),), segment=Segment(engine=config.first_engine)
        )
        cluster_id = new_cluster_id(first.servers, config.first_engine)
        bootstrap(store, first, ServerIdentity(node_id, cluster_id))
    validate_state_level(store, f"data directory {data_dir}")
    skipped = read_skipped(data_dir / "raft") if data_dir else ()
    machine = StateMachine(store, skipped=skipped, report=log_failure)
    if data_dir is not None:
        recover_from_file(data_dir / "raft", store, machine, node_id)
    return machine


def server_settings(
    config: AgentConfig,
    node_id: str,
    data_dir: Path | None,
    security: RpcSecurity,
    plugins: Plugins,
) -> ServerSettings:
    node = node_registration(config, node_id)
    facts = LocalServerFacts(
        node_id=node_id,
        node_name=config.node_name,
        address=config.advertise_addr,
        datacenter=config.datacenter,
        server_port=config.ports.server,
        tagged_addresses=node.tagged_addresses or {},
        node_meta=node.node_meta or {},
        feature_level=announced_level(config.feature_level_max),
    )
    return ServerSettings(
        facts=facts,
        foreign_servers=CONSUL_SERVERS,
        network=network_settings(config, node_id, security),
        raft=raft_settings(config),
        acl=_acl_settings(config, data_dir, plugins) if config.acl.enabled else None,
        snapshot_directory=data_dir / "raft" / "snapshots" if data_dir else None,
        reuses_id=bool(config.node_id),
        born_at=born_at(data_dir / "store") if data_dir else 0,
        hold_timeout_s=config.performance.rpc_hold_timeout_ns / SECOND,
        autopilot=configured_autopilot(config),
        bootstrap_expect=0 if config.bootstrap else config.bootstrap_expect,
        bootstrap=config.bootstrap or config.dev_mode,
        first_engine=config.first_engine,
        cluster_name=config.log_engine_name,
    )


def _server_pools(
    config: AgentConfig, node_id: str, data_dir: Path | None, metrics: Metrics
) -> Pools:
    lan = GossipPool(lan_settings(config, node_id, data_dir, metrics))
    wan = None
    if config.ports.serf_wan > 0:
        wan = GossipPool(wan_settings(config, node_id, data_dir, metrics))
    return Pools(lan, wan, datacenter=config.datacenter, ask_server_for_keys=None)


def _server_plugins(config: AgentConfig, plugins: Plugins) -> ServerPlugins:
    return ServerPlugins(
        sinks=plugins.change_sinks(),
        validators=plugins.kv_validators(),
        login_types=plugins.login_types() if config.acl.enabled else (),
        leader_tasks=plugins.leader_tasks(),
        protocols={each.first_byte: each.for_connection for each in plugins.server_protocols()},
    )


class _LogEngines:
    """Connects consensus with the log engines of the plugins."""

    def __init__(self, plugins: Plugins, configured: str) -> None:
        self._plugins = plugins
        self._configured = self._in_use = configured
        plugins.log_engines()  # asks the plugins now, not while the server runs

    async def open_log(self, engine: str, name: str) -> ExternalLog:
        return await log_opener(self._plugins, engine)(name)

    def report_mismatch(self, configuration: Configuration) -> None:
        if configuration.servers and configuration.segment.engine != self._in_use:
            self._in_use = configuration.segment.engine
            log_mismatch(self._plugins, self._configured or "raft", self._in_use or "raft")


def _secret_settings(config: AgentConfig, plugins: Plugins) -> SecretSettings:
    given = config.secrets
    return SecretSettings(plugins.key_services(), given.key_service, given.key_file, given.prefixes)


def _acl_settings(config: AgentConfig, data_dir: Path | None, plugins: Plugins) -> AclSettings:
    acl = config.acl
    ttl_s = min(acl.token_ttl_ns, acl.policy_ttl_ns) / SECOND
    return AclSettings(
        primary=config.primary_datacenter,
        default_policy=acl.default_policy,
        key_list_policy=acl.enable_key_list_policy,
        secrets=_secret_settings(config, plugins),
        master_secret=acl.tokens.initial_management,
        data_dir=data_dir,
        replicates_tokens=acl.enable_token_replication,
        down_policy=acl.down_policy,
        ttl_s=ttl_s,
        ttl_with_roles_s=min(ttl_s, acl.role_ttl_ns / SECOND),
    )


def network_settings(
    config: AgentConfig, node_id: str, security: RpcSecurity | None = None
) -> NetworkSettings:
    """Return the addresses of a server's RPC listener, and its limits."""
    call_bytes = config.limits.value_room.call_bytes
    applicant_methods = (
        (CertificateCall.method, WITH_TOKEN) if config.auto_encrypt.allow_tls else ()
    )
    return NetworkSettings(
        datacenter=config.datacenter,
        node_name=config.node_name,
        server_id=node_id,
        bind_host=config.bind_addr,
        port=config.ports.server,
        advertise_host=config.advertise_addr,
        rpc=RpcServerSettings(
            handshake_timeout_s=config.limits.rpc_handshake_timeout_ns / SECOND,
            connections_per_address_max=config.limits.rpc_max_conns_per_client,
            limits=ConnectionLimits(request_bytes_max=call_bytes),
            unfinished_bytes_max=max(RpcServerSettings().unfinished_bytes_max, 8 * call_bytes),
            security=security,
            applicant_methods=applicant_methods,
        ),
        pool=RpcPoolSettings(security=security),
    )


def raft_settings(config: AgentConfig) -> RaftSettings:
    """Return the timing of consensus, and when its log is compacted."""
    settings = RaftSettings.scaled(config.performance.raft_multiplier)
    entry_bytes = config.limits.value_room.entry_bytes
    return RaftSettings(
        entry_bytes_max=entry_bytes,
        # `CallBudget` lets two of the largest commands work at once. Small ones must still fit.
        proposal_bytes_max=max(settings.proposal_bytes_max, 3 * entry_bytes),
        election_timeout_ms=(
            DEV_ELECTION_TIMEOUT_MS if config.dev_mode else settings.election_timeout_ms
        ),
        compaction_threshold_entries=config.raft_snapshot_threshold,
        compaction_interval_ms=config.raft_snapshot_interval_ns // MILLISECOND,
        trailing_entries=config.raft_trailing_logs,
    )
