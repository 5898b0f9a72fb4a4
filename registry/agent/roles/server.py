"""The role of a server: its store, its consensus, and how it leaves."""

import asyncio
import logging
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import override

from msgspec.structs import replace

from registry.agent.acl.resolver import TokenResolver
from registry.agent.autopilot import configured_autopilot
from registry.agent.encryption.other_protocols import ForeignTls
from registry.agent.encryption.rules import security_rules
from registry.agent.extensions import agent_hook
from registry.agent.facade import AgentFacade
from registry.agent.gossip.join import JoinPlan, try_all_addresses
from registry.agent.gossip.pool_settings import lan_settings, wan_settings
from registry.agent.gossip.pools import Pools
from registry.agent.gossip.server_gossip import ServerGossip
from registry.agent.local.state import LocalState
from registry.agent.plugin_calls import plugin_call_table
from registry.agent.rate_limit import RequestLimits
from registry.agent.restart_note import RestartNote
from registry.agent.roles.base import AgentRole
from registry.agent.roles.limited_server import LimitedServer
from registry.agent.roles.settings import secret_settings, server_settings
from registry.agent.self_checks.scheduler import SelfChecks
from registry.agent.storage_engine import open_with_own_engine, validate_engine_sizes
from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.server_gauges import ServerGauges
from registry.agent.telemetry.slow_collector import SlowCollector
from registry.agent.upgrades import plan_finish
from registry.agent.views.local import LocalViews
from registry.agent.views.restart_age import RestartAge
from registry.calls.self_checks import (
    AllFindingsCall,
    OwnFindingsCall,
)
from registry.calls.upgrades import UpgradePlanCall
from registry.config.data_dir import BARRIER, awaits_consul, has_consul_log
from registry.config.values import AgentConfig
from registry.errors import ConfigError, RegistryError
from registry.hooks import ExternalLog
from registry.membership.agent_tags import RESTART_GRACE_S_MAX, restart_grace_s
from registry.membership.shell.pool import GossipPool
from registry.plugins import Plugins
from registry.plugins.log_engines import log_mismatch, log_opener
from registry.raft.membership import new_cluster_id
from registry.raft.messages import Configuration, LogGeneration
from registry.raft.messages import Peer as RaftServer
from registry.raft.shell.disk import ServerIdentity, bootstrap, holds_raft_state, stored_identity
from registry.raft.shell.reports import LogStatus
from registry.rpc.security import RpcSecurity
from registry.runtime.private_files import make_private_directory, remove_tree
from registry.server.acl.observer import PermissionsObserver
from registry.server.build import build_server
from registry.server.change_feed import RowView
from registry.server.cluster.former_servers import FormerServers, read_former_servers
from registry.server.cluster.left_out import validate_not_left_out
from registry.server.cluster.recovery import recover_from_file
from registry.server.consensus import log_status
from registry.server.corruption import closed_on_error, diagnose, store_error
from registry.server.extensions import server_hook
from registry.server.host import CallTable, Host, ServerPlugins
from registry.server.skipped_entries import log_failure, read_skipped
from registry.state import cluster
from registry.state.level import validate_state_level
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic
from registry.storage.store import CachingStore, Store
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: Time limit for transferring leadership before a leader leaves.
HAND_OVER_S = 5.0

#: The time limit of that transfer if the leader only stops. It is short because all servers may be
#: stopping at once, so that none can take over. A transfer needs only a few round trips.
STOP_HAND_OVER_S = 1.0


class ServerRole(AgentRole):
    """A server agent: its store, its part in consensus, and its tasks as leader."""

    limited_backend: LimitedServer
    views: LocalViews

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
        agent: Callable[[], AgentFacade],
        has_own_checks: asyncio.Event,
        replication_token: Callable[[], str],
        observer: PermissionsObserver | None,
    ) -> None:
        """Take ownership of `store` and bind the RPC port. Raises `ConfigError`, `StorageError`.

        `agent` returns the facade, which exists before the server runs.
        `registry.server.host.Host` describes the other keyword arguments.
        """
        self._config = config
        self._store = store
        self._metrics = metrics
        self._log_engines = plugins.log_engines
        self._has_tried_joins = asyncio.Event()
        self._limits = RequestLimits(config.limits.request_limits, metrics, time.monotonic)
        with closed_on_error(store):
            engines = _LogEngines(plugins, config.first_engine)
            # Our cluster may already exist at a join address or in another log engine. If there is
            # such a place, `Bootstrap` looks there before it creates a cluster.
            can_look = config.start_join or config.retry_join or engines.others()
            founds_now = config.dev_mode or (config.bootstrap and not can_look)
            machine, is_recovered = _open_state(config, node_id, data_dir, store, founds_now)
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
            former = read_former_servers(data_dir / "raft") if data_dir else FormerServers()
            settings = replace(settings, is_recovered=is_recovered, former_servers=former)
            host = Host(
                gossip=ServerGossip(settings.facts.as_member(), self.pools),
                plugins=_server_plugins(config, plugins),
                recorder=metrics,
                limit=self._limits.apply_rate_limit,
                show_record=show_record,
                open_log=engines.open_log,
                other_engines=engines.others,
                on_configuration=engines.report_mismatch,
                on_failure=on_failure,
                has_own_checks=has_own_checks,
                has_tried_joins=self._has_tried_joins,
                replication_token=replication_token,
                observer=observer,
            )
            calls: CallTable = {
                **(self._issuer.calls() if self._issuer else {}),
                **{each.request: each.answer for each in plugins.call_handlers()},
                **plugin_call_table(plugins, lambda node: self._self_checks.dry_run(node)),
                AllFindingsCall: lambda _, call: self._self_checks.of_all(call),
                UpgradePlanCall: lambda *_: plan_finish(
                    self.server, config, self._self_checks.of_all
                ),
                OwnFindingsCall: lambda _, call: self._self_checks.own(call),
            }
            self.server = build_server(
                settings,
                store,
                machine,
                host,
                calls=calls,
                extend=lambda parts: plugins.from_features(server_hook, parts),
            )
        self.backend = self.server
        self.limited_backend = LimitedServer(self.server, config, self._limits, metrics)
        self.datacenters = self.server.datacenters
        self.cache_validator = self.server.cache_validator
        if self.server.authorizer is not None:
            self.server_token = self.server.authorizer.server_tokens.own
        self.views = views = LocalViews(
            self.limited_backend,
            self.server.cache_validator,
            config.performance.view_cache_mb << 20,
            metrics,
            RestartAge(machine, self.server.driver),
            implicit_tokens=lambda: agent().acl.tokens.implicit(),
        )
        metrics.collectors.append(views.set_gauges)
        self.pools.member_changes.subscribe(self.server.member_changed)
        self.pools.forced_leaves.subscribe(self.server.reconciler.liveness.end_grace)
        self._restart_note = RestartNote(data_dir, "restart-ends", float)
        if (ends := self._restart_note.read(deletes=True)) is not None:
            left_s = min(ends - time.time(), RESTART_GRACE_S_MAX)
            self.server.reconciler.liveness.returned_from_restart(left_s)
        extensions = plugins.from_features(agent_hook, config)
        gauges = [measure for each in extensions for measure in each.state_gauges]
        ServerGauges(self.server, metrics, gauges)
        self._self_checks: SelfChecks = SelfChecks(self.server, self.pools, agent)
        metrics.slow_collectors.append(SlowCollector(self._self_checks.set_gauges))
        self._plugins = plugins

    @override
    async def start_views(self, local: LocalState, resolver: TokenResolver | None) -> None:
        await self.views.start()

    @override
    async def run(self) -> None:
        await self.server.run()

    @override
    def diagnose(self, cause: Exception) -> Exception:
        return diagnose(cause, self._store)

    @override
    async def store_error(self, cause: Exception) -> Exception | None:
        return await store_error(cause, self.server.machine)

    @override
    def pools_started(self) -> None:
        super().pools_started()

        def enter_cluster(topics: frozenset[Topic]) -> None:
            if cluster.TOPIC in topics or ALL in topics:
                identity = cluster.cluster_identity(self.server.machine.reader)
                self.server.network.enter_cluster(identity.id)
                self.pools.enter_cluster(identity.id)

        enter_cluster(frozenset({ALL}))
        self.server.machine.topics.listen(enter_cluster)
        for member in self.pools.members():
            self.server.member_changed(member)

    @override
    async def wait_until_admitted(self) -> None:
        await self.server.left_out.may_run.wait()

    @override
    async def look_for_cluster(self, plan: JoinPlan) -> None:
        if self._config.bootstrap and self.server.driver.is_blank:
            await try_all_addresses(self.pools, plan, self.pools.lan.settings.bind[1])
            self._has_tried_joins.set()

    @override
    def use_plugins(self, plugins: Plugins) -> None:
        self.server.use_plugins(_server_plugins(self._config, plugins))

    @override
    def configure(self, config: AgentConfig) -> None:
        super().configure(config)
        self._limits.configure(config.limits.request_limits)
        self.limited_backend.limit.configure(config.limits.rpc_rate, config.limits.rpc_max_burst)
        self._foreign_tls.configure(config)
        if self._issuer is not None:
            self._issuer.configure(config)
        self.server.autopilot.configured = configured_autopilot(config)
        self.server.driver.reopen_log()
        if self.server.secrets:
            self.server.secrets.configure(secret_settings(config, self._plugins))

    @override
    async def stop(self, *, leave: bool) -> None:
        """Transfer leadership, then close client connections so that clients use other servers.

        This order is required: peers must be able to answer this server until there is a new
        leader. A server that leaves keeps voting until the new leader has removed it, which happens
        after gossip reports that it left. In a cluster of two, that removal needs both votes.
        """
        if grace_s := restart_grace_s(self.pools.local_member().tags):
            await self._restart_note.write(time.time() + grace_s)
        driver = self.server.driver
        if driver.is_leader and self.server.has_others:
            began = time.monotonic()
            try:
                async with asyncio.timeout(HAND_OVER_S if leave else STOP_HAND_OVER_S):
                    await driver.transfer()
                    leader = driver.name_of(await driver.wait_for_leader())
            except (RegistryError, TimeoutError) as error:
                why = str(error) or "no answer"
                logger.warning("leadership transfer failed: error=%s", why)
            else:
                took_ms = int((time.monotonic() - began) * 1000)
                logger.info("leadership transferred: leader=%s took_ms=%d", leader, took_ms)
        if not leave:
            await self._drain_clients("stopping")

    @override
    async def take_over_log(self, force: bool) -> None:
        await self.server.driver.take_over(force=force)

    @override
    def own_log_status(self) -> LogStatus:
        driver = self.server.driver
        if driver.is_blank:
            for engine in self._log_engines():
                if problem := driver.search_failures.get(engine.name):
                    return LogStatus(engine.name, available=False, problem=problem, waiting=True)
        return log_status(driver)

    @override
    async def finish_leave(self) -> None:
        await self.server.removed()
        await self._drain_clients("leaving")
        if self.server.has_others:
            await asyncio.sleep(self._config.performance.leave_drain_time_ns / SECOND)

    async def _drain_clients(self, reason: str) -> None:
        self.server.network.rpc.announce_end(reason)
        await self.server.network.rpc.drain()

    @override
    def close(self) -> None:
        self.server.network.rpc.close_port()
        self._store.close()


def open_store(config: AgentConfig, data_dir: Path | None, plugins: Plugins) -> Store:
    """Open the store of a server. Raises `ConfigError`, `StorageError`."""
    if data_dir is not None:
        store = open_with_own_engine(config.storage_engine, data_dir / "store", plugins)
    elif (engine := plugins.storage_engine(config.engine_name)).durable:
        raise ConfigError(f"the storage engine {engine.name} needs a data_dir", field="data_dir")
    else:
        validate_engine_sizes(engine)
        store = engine.open(Path("store"))
    if isinstance(store, CachingStore):
        store.resize_caches(min(config.storage_cache_mb << 20, sys.maxsize))
    return store


def _open_state(
    config: AgentConfig, node_id: str, data_dir: Path | None, store: Store, founds_now: bool
) -> tuple[StateMachine, bool]:
    """Open the state machine, and return it and whether the cluster was recovered from a file.

    With `founds_now`, an empty store is first bootstrapped as a cluster of one server.
    """
    address = f"{config.advertise_addr}:{config.ports.server}"
    if data_dir is not None and stored_identity(store) is None:
        # The store is new, so delete leftover snapshots: they may belong to another cluster.
        remove_tree(data_dir / "raft" / "snapshots")
    if founds_now and not holds_raft_state(store):
        first = Configuration(
            (RaftServer(node_id, address),),
            log_generation=LogGeneration(engine=config.first_engine),
        )
        cluster_id = new_cluster_id(first.servers, config.first_engine)
        bootstrap(store, first, ServerIdentity(node_id, cluster_id))
    validate_state_level(store, f"data directory {data_dir}")
    skipped = read_skipped(data_dir / "raft") if data_dir else ()
    machine = StateMachine(store, skipped=skipped, report=log_failure)
    if data_dir is None:
        return machine, False
    is_recovered = recover_from_file(data_dir / "raft", store, machine, node_id)
    if identity := stored_identity(store):
        validate_not_left_out(data_dir / "raft", identity.cluster_id)
    _keep_consul_out(Path(config.data_dir))
    return machine, is_recovered


def _keep_consul_out(data_dir: Path) -> None:
    """Make Consul fail to start in this directory.

    Otherwise, after a rollback to Consul's image, it would start a cluster with an empty state.
    """
    if not (has_consul_log(data_dir) or awaits_consul(data_dir)):
        with suppress(OSError):  # we may have no write access outside our subdirectory
            for each in (data_dir / "raft", data_dir / BARRIER):
                make_private_directory(each)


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
        judges=plugins.rollout_judges(),
        protocols={each.first_byte: each.for_connection for each in plugins.server_protocols()},
    )


class _LogEngines:
    """Connects consensus with the log engines of the plugins."""

    def __init__(self, plugins: Plugins, configured: str) -> None:
        self._plugins = plugins
        self._configured = self._in_use = configured
        plugins.log_engines()  # call the plugins' hooks now, before the server runs

    def others(self) -> list[str]:
        return [each.name for each in self._plugins.log_engines() if each.name != self._configured]

    async def open_log(self, engine: str, name: str) -> ExternalLog:
        return await log_opener(self._plugins, engine)(name)

    def report_mismatch(self, configuration: Configuration) -> None:
        if configuration.servers and configuration.log_generation.engine != self._in_use:
            self._in_use = configuration.log_generation.engine
            log_mismatch(self._plugins, self._configured or "raft", self._in_use or "raft")
