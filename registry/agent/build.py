"""Assembles an agent: creates its parts and connects them. `registry.agent.node` runs them.

    role: a server (store, consensus) or a client           replicated state
    gossip pools                                            members of the cluster
    local services, checks ─ anti-entropy                   state of this node
    facade ─ HTTP server, features, watches                 front ends
    watching configuration files ─ reload                   changes without a restart

First come the `Resources`, then the role (`build_role`), then all other `AgentParts`. The code of a
role is imported only here, where it is chosen, because loading code is most of an agent's start.
"""

import asyncio
import uuid
from collections.abc import (
    Awaitable,
    Callable,
    Iterator,
)
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from registry.agent.acl.resolver import PrefetchTokens, TokenResolver
from registry.agent.acl.tokens import AgentTokens
from registry.agent.acl.used_permissions import UsedPermissions
from registry.agent.api.api import api_of_plugin, store_of_plugin
from registry.agent.clock import LoopClock
from registry.agent.consul_import import consul_import
from registry.agent.data_directory import prepare_data_directory
from registry.agent.encryption.expiry import ExpiryWarnings
from registry.agent.encryption.fingerprints import LoadedFiles
from registry.agent.extensions import agent_hook
from registry.agent.facade import (
    AccessControl,
    AgentFacade,
    CatalogSync,
    OwnServer,
    ProcessControl,
    Reloads,
    Servers,
)
from registry.agent.files.protections import store_protections
from registry.agent.gossip.coordinates import CoordinateSync
from registry.agent.gossip.events import PREFIX, GossipEvents, concerns
from registry.agent.identity import node_id, server_id
from registry.agent.local.anti_entropy import AntiEntropy
from registry.agent.local.service_sources import SourcedServices
from registry.agent.local.state import LocalState
from registry.agent.local.sync_reports import SyncReports
from registry.agent.plugin_calls import send_call
from registry.agent.plugin_facts import agent_facts
from registry.agent.process.logs import LogTap
from registry.agent.process.startup import AgentStartup
from registry.agent.process.systemd import Systemd
from registry.agent.refusals import Refusals
from registry.agent.reloader import Reloader
from registry.agent.roles.base import AgentRole
from registry.agent.telemetry.metric_tasks import report
from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.well_known import declare_well_known
from registry.agent.watches.manager import Render, Watches
from registry.agent.zeroed_files import discard_zeroed_files
from registry.calls.syncs import AgentProof, OwnRecordsCall
from registry.config.data_dir import awaits_consul
from registry.config.reload_plan import ReloadReport
from registry.config.values import AgentConfig
from registry.errors import RegistryError
from registry.hooks import FrontEndServer
from registry.membership.agent_tags import OUTDATED_TAG, SYNC_FAILS
from registry.membership.serf.values import QueryEvent, UserEvent
from registry.plugin_api import HttpRelay
from registry.plugins.lifecycle import Lifecycle
from registry.runtime.supervisor import Work, current_supervisor, supervise
from registry.server.acl.observer import PermissionsObserver
from registry.storage.store import Store
from registry.values.text.durations import SECOND

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.change_feed import RowView


class HttpFrontEnd(FrontEndServer, Protocol):
    def relay(self) -> HttpRelay:
        """Return the `context.http` of plugins. Call it on the agent's event loop."""
        ...


class FrontEnds(NamedTuple):
    """Parts of the HTTP layer. They are passed in, because the agent cannot import that layer."""

    create_http: Callable[[AgentFacade], HttpFrontEnd]
    #: These convert data to the form of the API, for watches and for the change feed.
    render_watch: Render
    show_record: RowView


class Resources:
    """The objects that the role and the other parts of an agent share. Needs no event loop."""

    def __init__(self, startup: AgentStartup) -> None:
        """Read or create the id of this node; a server opens its store for this.

        Raises `ConfigError` and `StorageError`.
        """
        self.startup = startup
        self.config = config = startup.loaded.config
        self.plugins = startup.plugins
        self.metrics = Metrics.from_config(config)
        declare_well_known(config, self.metrics)
        #: The directory of this agent's files; None if it stores nothing.
        self.data_dir: Path | None = None
        if config.data_dir and not config.dev_mode:
            configured = Path(config.data_dir)
            consul_import(self.plugins).take_back(configured)
            self.data_dir = prepare_data_directory(configured)
            if not config.server:
                discard_zeroed_files(self.data_dir, has_gossip_key=bool(config.encrypt))
            if self.data_dir != configured:
                consul_import(self.plugins).import_directory(
                    configured, self.data_dir, startup.loaded, self.plugins.check_types()
                )
        self.tokens = AgentTokens(config.acl, self.data_dir)
        #: Set once the catalog can be trusted about this node's checks. Right after a restart, it
        #: may still show checks as passing whose state the agent has lost.
        self.has_caught_up = asyncio.Event()
        #: Records which permissions tokens use. None unless `acl.is_recording`.
        self.observer: PermissionsObserver | None = None
        if config.acl.is_recording:
            self.observer = PermissionsObserver(
                observes=config.acl.observes, count=self.metrics.count
            )
        self.store: Store | None = None
        if config.server:
            from registry.agent.roles.server import open_store
            from registry.raft.shell.disk import stored_identity

            self.store = open_store(config, self.data_dir, self.plugins)
            try:
                identity = stored_identity(self.store)
                stored = "" if identity is None else identity.server_id
                self.node_id = server_id(stored, self.data_dir, config.node_id)
            except BaseException:
                self.store.close()
                raise
        else:
            self.node_id = node_id(self.data_dir, config.node_id)
        if self.data_dir:
            store_protections(self.data_dir, startup.loaded.protections)

    async def check_recovery(self) -> None:
        """On a server, call off a needless manual recovery. If it raises, the store is closed."""
        if self.store is None or self.data_dir is None:
            return
        from registry.agent.roles.before_recovery import check_recovery

        await check_recovery(self.config, self.node_id, self.store, self.data_dir)


def build_role(
    resources: Resources,
    show_record: RowView,
    on_failure: Callable[[Exception], None],
    agent: Callable[[], AgentFacade],
) -> AgentRole:
    """Return a client, or a server that owns the store. Raises `ConfigError`, `StorageError`."""
    if resources.store is None:
        from registry.agent.roles.client import ClientRole

        return ClientRole(
            resources.config, resources.node_id, resources.data_dir, resources.metrics
        )
    from registry.agent.roles.server import ServerRole

    return ServerRole(
        resources.config,
        resources.node_id,
        resources.store,
        resources.data_dir,
        resources.plugins,
        resources.metrics,
        show_record,
        on_failure=on_failure,
        agent=agent,
        has_own_checks=resources.has_caught_up,
        replication_token=lambda: resources.tokens.replication,
        observer=resources.observer,
    )


class AgentParts:
    """All parts of an agent except its server or client role: connected, but not started."""

    def __init__(
        self,
        resources: Resources,
        role: AgentRole,
        front_ends: FrontEnds,
        *,
        tap: LogTap,
        systemd: Systemd,
        leave: Callable[[bool], Awaitable[None]],
        stop_for_successor: Callable[[], None],
    ) -> None:
        config = resources.config
        tokens = resources.tokens
        metrics = resources.metrics
        node_id = resources.node_id
        data_dir = resources.data_dir
        pools = role.pools
        self._role = role
        self._plugins = resources.plugins
        self._extensions = self._plugins.from_features(agent_hook, config)
        metrics.describe(spec for each in self._extensions for spec in each.metrics)
        used_permissions = (
            UsedPermissions(resources.observer, role.backend) if resources.observer else None
        )
        resolver = None
        if config.acl.enabled:
            resolver = TokenResolver(
                config,
                tokens,
                role.backend,
                metrics,
                used_permissions=used_permissions,
                age_in_outage_s=role.views.age_in_outage_s,
                stored_grant=role.views.stored_grant,
            )
            role.views.token_changes.subscribe(resolver.forget)
        self._resolver = resolver
        self.local = LocalState(
            config,
            self._plugins.check_type,
            role.backend,
            data_dir,
            tokens=tokens,
            resolver=resolver,
            metrics=metrics,
        )
        if data_dir and awaits_consul(config.data_dir):
            self.local.is_held.set()
        creators = (create for each in self._extensions for create in each.sync_steps)
        steps = [create(lambda: self.facade) for create in creators]
        if resolver is not None and not config.server:
            steps.append(PrefetchTokens(resolver, self._heartbeat_tokens))
        self.proof = AgentProof(config.node_name, uuid.uuid4().hex)
        self.sync = AntiEntropy(
            self.local,
            role.backend,
            node_id,
            cluster_size=self._cluster_size,
            steps=steps,
            announce=pools.announce_outdated,
            has_caught_up=resources.has_caught_up,
            own_records=lambda: role.backend.ask(OwnRecordsCall(proof=self.proof), ""),
        )
        self.sync.flushed.subscribe(role.views.note_own_change)
        refusals = Refusals()
        refusals.changed.subscribe(lambda _: self.sync.blocked_changed.set())
        self.sync.keeps_failing.subscribe(lambda _: pools.announce(OUTDATED_TAG, SYNC_FAILS))
        self._reports = SyncReports(
            self.sync,
            role.backend,
            self.proof,
            self._cluster_size,
            self.local.rng,
            self.local,
            tokens.reported,
            lambda: role.former_index,
            refusals.text,
        )
        self._reports.is_unknown.subscribe(lambda _: pools.introduce())
        if config.acl.enabled:
            tokens.listeners += [self.sync.trigger_full, self.sync.blocked_changed.set]
        self._events = GossipEvents(
            pools.lan.user_event,
            lambda event: concerns(event, config.node_name, self.local.tags_by_service()),
        )
        pools.user_events.subscribe(self._user_event)
        self.facade = facade = AgentFacade(
            config=config,
            node_name=config.node_name,
            node_id=node_id,
            local=self.local,
            membership=pools,
            plugins=self._plugins,
            servers=Servers(role.limited_backend, role.datacenters, role.views),
            sync=CatalogSync(self.sync.flush, lambda: self.sync.is_outage, refusals),
            own_server=OwnServer(role.take_over_log, role.own_log_status, role.cache_validator),
            process=ProcessControl(
                leave=leave,
                stop_for_successor=stop_for_successor,
                flags=resources.startup.flags,
                arguments=resources.startup.arguments,
                log_tap=tap,
                failing_tasks=current_supervisor().failing,
            ),
            reloads=Reloads(self._reload, self._validate_files, self._rerun_transforms),
            acl=AccessControl(tokens, resolver, used_permissions, role.server_token),
            metrics=metrics,
            events=self._events,
        )
        self.watches = Watches(facade, front_ends.render_watch, data_dir)
        http = front_ends.create_http(facade)
        self.front_ends = [http, *(each.create(facade) for each in self._plugins.front_ends())]
        self.expiries = ExpiryWarnings(
            lambda: facade.config, pools.announce_expiries, metrics, LoopClock()
        )
        facts = agent_facts(
            config,
            node_id,
            data_dir,
            metrics,
            partial(api_of_plugin, facade),
            partial(store_of_plugin, facade),
            partial(send_call, facade),
            http.relay(),
        )
        self.lifecycle = Lifecycle(self._plugins, facts, SourcedServices(self.local))
        self.reloader = Reloader(
            resources.startup,
            facade,
            self.sync,
            self.watches,
            self.lifecycle,
            systemd,
            self._config_changed,
            self._plugins_changed,
            pools.lan.keys,
            data_dir,
        )
        self._files = LoadedFiles(config)
        pools.fingerprint_queries.subscribe(self._tell_fingerprints)

    async def start_views(self) -> None:
        await self._role.start_views(self.local, self._resolver)

    def core_tasks(self) -> Iterator[Work]:
        """Yield the work that must run before the front ends start. An error ends the agent."""
        yield self._role.pools.run
        yield partial(supervise, self._role.views.run)
        yield self.local.run  # it supervises its own tasks, and closes its files when it ends
        yield partial(supervise, self.sync.run, self.sync.task_failed)
        for part in (self.watches, self.facade.servers.results, self._reports, self._resolver):
            if part is not None:
                yield partial(supervise, part.run)

    def serving_tasks(self) -> Iterator[Work]:
        """Yield the work that begins after the front ends have started. An error ends the agent."""
        for front_end in self.front_ends:
            yield front_end.run
        for work in self._background_tasks():
            yield partial(supervise, work)

    def _background_tasks(self) -> Iterator[Work]:
        config = self.facade.config
        yield from (partial(task, self.facade) for each in self._extensions for task in each.tasks)
        yield partial(report, config, self.facade.metrics)
        if config.auto_encrypt.tls:
            yield partial(self._role.keep_certificate, self.facade, self._certificate_renewed)
        if not config.disable_coordinates:
            yield self._coordinates(config).run

    def _coordinates(self, config: AgentConfig) -> CoordinateSync:
        return CoordinateSync(
            self._role.backend,
            token=lambda: self.facade.acl.tokens.agent,
            node=config.node_name,
            datacenter=config.datacenter,
            own=self._role.pools.coordinate,
            interval_s=config.sync_coordinate_interval_min_ns / SECOND,
            rate=config.sync_coordinate_rate_target,
            cluster_size=self._cluster_size,
        )

    def _heartbeat_tokens(self) -> list[str]:
        checks = (each.definition for each in self.local.checks.values())
        return [each.token for each in checks if each.ttl_ns and each.token]

    def _cluster_size(self) -> int:
        return self._role.pools.lan.member_count

    # The reloader is created last, because it updates the other parts. Parts that need the reloader
    # reach it through these methods.

    async def _reload(self) -> ReloadReport:
        return await self.reloader.reload()

    async def _rerun_transforms(self, service_id: str) -> bool:
        return await self.reloader.rerun_transforms(service_id)

    def _validate_files(self) -> None:
        self.reloader.validate_files()

    # Events that concern several parts

    def _user_event(self, event: UserEvent) -> None:
        if event.name.startswith(PREFIX):
            self._events.receive_gossip(event.name, event.payload)

    def _tell_fingerprints(self, query: QueryEvent) -> None:
        encrypt = self.reloader.loaded.config.encrypt
        answer = self._files.answer(encrypt, was_federated=self._role.pools.was_federated)
        # Responding fails if it is too late or the answer is too long. The agent that asked then
        # reports this node's answer as missing.
        with suppress(RegistryError):
            self._role.pools.lan.respond(query, answer)

    def _config_changed(self) -> None:
        # Read the certificate files before TLS reloads them, so that we never report the
        # fingerprint of a newer certificate than TLS uses.
        files = LoadedFiles(self.facade.config)
        self._role.configure(self.facade.config)
        self._files = files
        self.expiries.reloaded()
        for front_end in self.front_ends:
            front_end.configure(self.facade)

    def _certificate_renewed(self) -> None:
        self.local.reconfigure(self.facade.config)
        self._config_changed()

    def _plugins_changed(self) -> None:
        self._role.use_plugins(self._plugins)
        self._config_changed()
