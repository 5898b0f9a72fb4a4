"""`AgentNode`: creates the parts of one agent, connects them, and starts and stops them.

    role: a server (store, consensus) or a client           replicated state
    gossip pools                                            members of the cluster
    local services, checks ─ anti-entropy                   state of this node
    facade ─ HTTP and DNS servers, watches                  front ends
    watching configuration files ─ reload                   changes without a restart

`AgentNode.run` runs everything in one task group. A failure in it ends the process, because a
server that cannot write must stop (R-8).
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import NamedTuple, Protocol, TextIO

from registry.agent.access.own_backend import OwnBackend
from registry.agent.access.resolver import TokenResolver
from registry.agent.access.tokens import AgentTokens
from registry.agent.access.usage_reports import UsageReports
from registry.agent.clock import LoopClock
from registry.agent.encryption.expiry import ExpiryWarnings
from registry.agent.facade import AgentFacade
from registry.agent.gossip.coordinates import CoordinateSync
from registry.agent.gossip.events import NEW_LEADER, ORDER, PREFIX, GossipEvents, concerns
from registry.agent.gossip.joining import (
    JoinPlan,
    join_at_start,
    join_plans,
    keep_joining,
    stay_joined,
)
from registry.agent.gossip.pool_settings import lan_settings, wan_settings
from registry.agent.gossip.pools import Pools
from registry.agent.identity import node_id, server_id
from registry.agent.local.anti_entropy import AntiEntropy
from registry.agent.local.orders import Orders
from registry.agent.local.state import LocalState
from registry.agent.plugin_facts import agent_facts
from registry.agent.process.logs import LogTap, write_line
from registry.agent.process.startup import AgentStartup
from registry.agent.process.systemd import Systemd
from registry.agent.protocols import Backend, Membership
from registry.agent.reloading import Reloader
from registry.agent.remote_exec import RemoteExec
from registry.agent.server_or_client import AgentRole, ClientRole, ServerRole, open_store
from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.reporting import add_collectors, report
from registry.agent.telemetry.sinks import feed
from registry.agent.telemetry.well_known import declare_well_known
from registry.agent.watches.runner import Render, Watches
from registry.errors import RegistryError, StorageError
from registry.hooks import MetricsSink
from registry.plugins.lifecycle import Lifecycle
from registry.private_files import make_private_directory
from registry.raft.shell.disk import stored_identity
from registry.server.access.observer import RightsObserver
from registry.server.change_feed import RowView
from registry.server.reading.answer_source import AnswerSource
from registry.server.reading.reads import OWN_CHECKS_WAIT_S
from registry.server.standing_tasks import StandingTasks
from registry.storage.store import Store
from registry.tasks import is_set_within, task_group
from registry.values.durations import SECOND

logger = logging.getLogger("registry.agent")

#: Time limit for a graceful leave, in seconds.
LEAVE_S_MAX = 30.0


class FrontEnd(Protocol):
    """A front end: serves clients over HTTP or DNS. `start` may raise `ConfigError`."""

    async def start(self) -> None: ...
    async def run(self) -> None:
        """Do the work of the front end until cancelled."""
        ...

    async def drain(self) -> None:
        """Finish current requests while new clients are still served; must return soon."""
        ...

    async def stop(self) -> None: ...
    def configure(self, agent: AgentFacade) -> None: ...


class FrontEnds(NamedTuple):
    """What the agent needs of the layers above it, which it cannot import."""

    makers: Sequence[Callable[[AgentFacade], FrontEnd]]
    #: These convert data to the form of the API, for watches and for the change feed.
    render_watch: Render
    show_record: RowView


class AgentNode:
    """One agent, from its configuration to its end."""

    def __init__(
        self,
        startup: AgentStartup,
        front_ends: FrontEnds,
        tap: LogTap,
        systemd: Systemd | None = None,
    ) -> None:
        """Read or create the id of this node; a server opens its store for this.

        `run` closes the store. Raises `ConfigError` and `StorageError`.
        """
        self._startup = startup
        self.config = config = startup.loaded.config
        self.plugins = plugins = startup.plugins
        self._front_ends = front_ends
        self._tap = tap
        self._systemd = systemd or Systemd()
        self._metrics = Metrics.from_config(config)
        declare_well_known(config, self._metrics)
        plugins.count_in(self._metrics)
        self._stopping = asyncio.Event()
        self._leaving = False
        self._left = asyncio.Event()
        self.reload_wanted = asyncio.Event()
        self._failing = asyncio.Event()
        self._has_caught_up = asyncio.Event()
        #: The failure that stops the agent, if any.
        self.failure: Exception | None = None
        #: Called at once with the failure, before anything is closed.
        self.on_failure: Callable[[Exception], None] = lambda cause: None
        #: Called before closing, after leadership was transferred and the cluster was left.
        self.on_closing: Callable[[], None] = lambda: None
        #: Set once the agent serves requests.
        self.running = asyncio.Event()
        self.data_dir = None if config.dev_mode or not config.data_dir else Path(config.data_dir)
        if self.data_dir is not None:
            _make_directory(self.data_dir)
        self.tokens = AgentTokens(config.acl, self.data_dir)
        self._store: Store | None = None
        if config.server:
            self._store = open_store(config, self.data_dir, plugins)
            identity = stored_identity(self._store)
            stored = "" if identity is None else identity.server_id
            self.node_id = server_id(stored, self.data_dir, config.node_id)
        else:
            self.node_id = node_id(self.data_dir, config.node_id)

    def stop(self, reason: str, *, leave: bool = False) -> None:
        """Stop the agent; `run` returns after everything is closed. `leave` also leaves the
        cluster."""
        if not self._stopping.is_set():
            logger.info("Gracefully shutting down agent: reason=%s", reason)
            self._systemd.stopping()
            self._leaving = leave
            self._stopping.set()

    def dump_metrics(self, out: TextIO) -> None:
        """Write the metrics of the last interval as JSON (on SIGUSR1)."""
        write_line(out, json.dumps(self._metrics.summary(), indent=2))

    async def run(self) -> None:
        """Run until `stop`. Raises `ConfigError` or `StorageError` if the agent fails."""
        role = self._role()
        try:
            async with task_group() as group:
                tasks = [
                    group.create_task(self._systemd.run()),
                    group.create_task(self._run_role(role)),
                    group.create_task(self._end_on_failure()),
                ]
                async with self._agent(role) as reloader:
                    reloading = group.create_task(reloader.run(self.reload_wanted))
                    self.running.set()
                    self._systemd.ready()
                    await self._stopping.wait()
                    reloading.cancel()
                for task in tasks:
                    task.cancel()
        finally:
            role.close()

    async def _run_role(self, role: AgentRole) -> None:
        try:
            await role.run()
        except Exception as cause:
            self._fail(cause)
            raise

    def _fail(self, cause: Exception) -> None:
        """Record the failure and stop the agent, without waiting for the failed part to end."""
        if self.failure is None:
            self.failure = cause
            foreign = None if isinstance(cause, RegistryError) else cause
            logger.error("the agent cannot go on and ends: %s", cause, exc_info=foreign)
            self.on_failure(cause)
            self._failing.set()

    async def _end_on_failure(self) -> None:
        await self._failing.wait()
        assert self.failure is not None
        raise self.failure

    # Building

    def _role(self) -> AgentRole:
        if self._store is None:
            return ClientRole(self.config, self._metrics, self.data_dir)
        return ServerRole(
            self.config,
            self.node_id,
            self._store,
            self.data_dir,
            self.plugins,
            self._metrics,
            self._front_ends.show_record,
            on_failure=self._fail,
            has_own_checks=self._has_caught_up,
            replication_token=lambda: self.tokens.replication,
            observer=self._observer,
        )

    def _pools(self, role: AgentRole, on_event: Callable[[str, bytes], None]) -> Pools:
        config = self.config
        has_wan = config.server and config.ports.serf_wan > 0
        arguments = (config, self.node_id, self.data_dir, self._metrics)
        return Pools(
            replace(lan_settings(*arguments), known_servers=role.known_servers()),
            wan_settings(*arguments) if has_wan else None,
            datacenter=config.datacenter,
            on_member=role.member_changed,
            on_event=on_event,
        )

    @asynccontextmanager
    async def _agent(self, role: AgentRole) -> AsyncIterator[Reloader]:
        """Run all parts around the role. They stop when the context ends."""
        config, loaded, backend = self.config, self._startup.loaded, role.backend
        resolver = None
        if config.acl.enabled:
            resolver = TokenResolver(
                config, self.tokens, backend, self._metrics, reports=self._observe(role)
            )
        local = LocalState(
            config,
            self.plugins.check_type,
            backend,
            self.data_dir,
            tokens=self.tokens,
            resolver=resolver,
        )
        own = OwnBackend(backend, self.tokens) if config.acl.enabled else backend
        orders = Orders(local, own, files=lambda: reloader.loaded.service_files)
        sync = AntiEntropy(
            local,
            own,
            self.node_id,
            lambda: len(pools.members()),
            orders,
            lambda is_outdated: pools.announce_outdated(is_outdated),
            has_caught_up=self._has_caught_up,
        )

        def on_event(name: str, payload: bytes) -> None:
            if name == NEW_LEADER:
                sync.trigger_full()
            elif name == ORDER and payload.lower() == config.node_name.lower().encode():
                sync.trigger_full_soon()
            elif name.startswith(PREFIX):
                events.receive_gossip(name, payload)

        pools = self._pools(role, on_event)
        events = GossipEvents(
            pools.lan.user_event,
            lambda event: concerns(event, config.node_name, local.tags_by_service()),
        )
        facade = AgentFacade(
            config=config,
            node_name=config.node_name,
            node_id=self.node_id,
            datacenter=config.datacenter,
            backend=role.backend_of_requests(config),
            local=local,
            membership=pools,
            plugins=self.plugins,
            reload=lambda: reloader.reload(),
            leave=self._leave,
            metrics=self._metrics,
            wants_origin=self._wants_origin(),
            events=events,
            log_tap=self._tap,
            datacenters=role.datacenters,
            tokens=self.tokens,
            resolver=resolver,
            answer_source=AnswerSource(role.server) if isinstance(role, ServerRole) else None,
        )
        if config.acl.enabled:
            self.tokens.listeners.append(sync.trigger_full)
        watches = Watches(facade, self._front_ends.render_watch, self.data_dir)
        faces = [make(facade) for make in self._front_ends.makers]
        metrics_feed = StandingTasks(partial(feed, self._metrics))
        metrics_feed.replace(self._metrics_sinks())
        expiries = ExpiryWarnings(
            lambda: facade.config, pools.announce_expiries, self._metrics, LoopClock()
        )

        def on_config() -> None:
            role.configure(facade)
            expiries.reloaded()
            for face in faces:
                face.configure(facade)

        def on_certificate() -> None:
            local.reconfigure(facade.config)
            on_config()

        def on_plugins() -> None:
            role.use_plugins(self.plugins)
            metrics_feed.replace(self._metrics_sinks())
            facade.wants_origin = self._wants_origin()
            facade.fields_changed()
            on_config()

        facts = agent_facts(lambda: facade.config, self.node_id, self.data_dir, facade.resolver)
        lifecycle = Lifecycle(self.plugins, facts)
        reloader: Reloader = Reloader(
            self._startup, facade, sync, watches, lifecycle, self._systemd, on_config, on_plugins
        )
        await local.start(loaded.services, loaded.checks)
        await pools.start()
        add_collectors(config, pools, self._metrics)
        sync.begin()
        role.use_pools(pools)
        try:
            async with asyncio.TaskGroup() as group:
                # Start these before the front ends: a client may ask another agent to join this one
                # as soon as it gets an answer.
                tasks = [group.create_task(part.run()) for part in (pools, local, sync, watches)]
                if facade.resolver is not None:
                    tasks.append(group.create_task(facade.resolver.run()))
                warning = group.create_task(expiries.run())
                await is_set_within(sync.has_caught_up, OWN_CHECKS_WAIT_S)
                for face in faces:
                    await face.start()
                tasks += [group.create_task(face.run()) for face in faces]
                tasks.append(group.create_task(metrics_feed.run()))
                tasks.append(group.create_task(report(config, self._metrics)))
                if config.auto_encrypt.tls:
                    tasks.append(group.create_task(role.keep_certificate(facade, on_certificate)))
                if not config.disable_coordinates:
                    tasks.append(group.create_task(self._coordinates(own, pools).run()))
                if not config.disable_remote_exec:
                    tasks.append(group.create_task(RemoteExec(facade).run()))
                watches.replace(loaded.watches)
                lan, wan = await self._join_at_start(pools)
                joins = (
                    group.create_task(stay_joined(pools, lan, pools.missing_servers.noticed)),
                    group.create_task(keep_joining(pools, wan)),
                )
                # Plugins use the HTTP API, so they start after it and stop before it.
                await lifecycle.start()
                try:
                    yield reloader
                finally:
                    await lifecycle.stop()
                for task in (*joins, warning):
                    task.cancel()  # a join or new tags would revoke the leave
                await self._stop_gracefully(role, pools, sync)
                self._left.set()
                for face in faces:
                    await face.drain()
                self.on_closing()
                for task in tasks:
                    task.cancel()
        finally:
            for face in faces:
                await face.stop()
            pools.close()
            self.plugins.close()

    def _observe(self, role: AgentRole) -> UsageReports | None:
        return UsageReports(self._observer, role.backend) if self._observer else None

    @cached_property
    def _observer(self) -> RightsObserver | None:
        """Records the use of rights in both gates, if the configuration asks for that."""
        acl = self.config.acl
        if not (acl.enabled and (acl.observes or acl.record_usage)):
            return None
        return RightsObserver(observes=acl.observes, count=self._metrics.count)

    def _metrics_sinks(self) -> dict[str, MetricsSink]:
        return {sink.name: sink for sink in self.plugins.metrics_sinks()}

    def _wants_origin(self) -> bool:
        # Sinks may run on other agents. With access control they get the accessor in any case.
        sinks = self.plugins.change_sinks()
        return self.config.acl.enabled or any(sink.wants_origin for sink in sinks)

    async def _stop_gracefully(self, role: AgentRole, pools: Pools, sync: AntiEntropy) -> None:
        """Transfer leadership and, if requested, leave the cluster.

        If this times out, the other members detect the missing agent themselves.
        """
        try:
            async with asyncio.timeout(LEAVE_S_MAX):
                await role.stop(leave=self._leaving)
                if self._leaving:
                    await sync.stop()
                    await pools.leave()
            if self._leaving:
                await role.finish_leave()
        except (RegistryError, TimeoutError) as problem:
            why = str(problem) or "not done in time"
            logger.warning("could not leave gracefully: error=%s", why)

    async def _join_at_start(self, membership: Membership) -> Sequence[JoinPlan]:
        """Join the agents of `start_join`, and return the plans from now on.

        A stop signal ends the wait.
        """
        plans = join_plans(self.config, self.plugins.discovery_providers)
        async with asyncio.TaskGroup() as group:
            stopping = group.create_task(self._stopping.wait())
            joining = [group.create_task(join_at_start(membership, plan)) for plan in plans]
            joined = group.create_task(asyncio.wait(joining))
            await asyncio.wait((stopping, joined), return_when=asyncio.FIRST_COMPLETED)
            for task in (stopping, joined, *joining):
                task.cancel()
        return plans if self._stopping.is_set() else [task.result() for task in joining]

    def _coordinates(self, backend: Backend, pools: Pools) -> CoordinateSync:
        config = self.config
        return CoordinateSync(
            backend,
            node=config.node_name,
            datacenter=config.datacenter,
            own=pools.coordinate,
            interval_s=config.sync_coordinate_interval_min_ns / SECOND,
            rate=config.sync_coordinate_rate_target,
            cluster_size=lambda: len(pools.members()),
        )

    async def _leave(self) -> None:
        """Leave the cluster and return when the other members know. The process ends after that."""
        self.stop("leave", leave=True)
        await self._left.wait()


def _make_directory(data_dir: Path) -> None:
    try:
        make_private_directory(data_dir)
    except OSError as problem:
        raise StorageError(
            f"cannot make the data directory {data_dir}: {problem.strerror}; choose one that this "
            "user may write with -data-dir"
        ) from problem
