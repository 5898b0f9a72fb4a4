"""The role of a client agent: it has no store, and sends its requests to servers."""

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from textwrap import shorten
from typing import override

from msgspec.structs import replace

from registry.agent.acl.resolver import TokenResolver
from registry.agent.client_backend import ClientBackend
from registry.agent.encryption.rules import security_rules
from registry.agent.facade import AgentFacade
from registry.agent.gossip.cluster_file import ClusterFile
from registry.agent.gossip.pool_settings import lan_settings
from registry.agent.gossip.pools import Pools
from registry.agent.local.state import LocalState
from registry.agent.restart_note import RestartNote
from registry.agent.roles.base import AgentRole
from registry.agent.telemetry.metrics import Metrics
from registry.agent.views.outage import OutageViews
from registry.config.values import AgentConfig
from registry.errors import RegistryError
from registry.membership.agent_tags import FAILING_LENGTH_MAX, FAILING_TAG
from registry.membership.shell.pool import GossipPool
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import Hello
from registry.runtime.backoff import OUTAGE
from registry.runtime.supervisor import current_supervisor, supervise
from registry.runtime.tasks import task_group
from registry.server.peers.members import server_of, servers_of
from registry.values.members import Member, MemberStatus
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: For this long after its servers were replaced, an agent reports its former cluster to the new
#: servers.
MOVED_S = 60.0


class ClientRole(AgentRole):
    """A client agent: keeps views, and sends other requests to live servers of the LAN pool."""

    backend: ClientBackend
    views: OutageViews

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
        self.backend = self.limited_backend = self.datacenters = ClientBackend(
            self._connections,
            hold_timeout_s=config.performance.rpc_hold_timeout_ns / SECOND,
            rate=config.limits.rpc_rate,
            burst=config.limits.rpc_max_burst,
            count=metrics.count,
        )
        self.views = views = OutageViews(
            self.backend, config, metrics, data_dir, lambda: self._cluster.id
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
        self._last_servers = RestartNote(data_dir, "last-servers", tuple[float, list[str]])
        until, servers = self._last_servers.read(deletes=True) or (0.0, [])
        if self._cluster.id and time.time() <= until:
            self.backend.set_servers((), servers)

    @override
    async def start_views(self, local: LocalState, resolver: TokenResolver | None) -> None:
        await self.views.start(local, resolver)

    @override
    async def run(self) -> None:
        async with task_group() as group:
            group.create_task(supervise(self._cluster.run, self._cluster.task_failed))
            group.create_task(supervise(self.backend.stay_connected))
            await supervise(self.backend.run)

    @override
    def pools_started(self) -> None:
        super().pools_started()
        self.pools.enter_cluster(self._cluster.id)
        self._update()
        supervisor = current_supervisor()
        supervisor.changed.subscribe(lambda _: self._announce_failing(supervisor.failing()))
        self._announce_failing(supervisor.failing())

    def _announce_failing(self, tasks: list[str]) -> None:
        text = shorten(", ".join(tasks), FAILING_LENGTH_MAX, placeholder=" ...")
        with suppress(RegistryError):  # the tags are full; the log still names the tasks
            self.pools.announce(FAILING_TAG, text)

    @override
    async def remember_servers(self, grace_s: float) -> None:
        """Store the servers' addresses for a restart within `grace_s`.

        The addresses must expire. After a longer downtime, gossip may have forgotten this node. If
        the node then registered services, nothing would remove them when it dies.
        """
        if self.backend.is_connected():
            servers = list(self.backend.servers.servers)
            await self._last_servers.write((time.time() + grace_s, servers))

    def _check_server(self, address: str) -> None:
        """Contact a server in gossip now, because it has refused our RPC connection.

        Gossip alone may need minutes to notice that the server has changed.
        """
        for member in self.pools.members():
            if (server := server_of(member)) and server.rpc_address == address:
                self.pools.lan.reconnect(member)

    def _member_changed(self, member: Member) -> None:
        self._cluster.member_changed(member)
        if self._connections.cluster not in ("", self._cluster.id):
            of_views = (view.result.index for view in self.views.table)
            self.former_index = max([self.backend.highest_index, *of_views])
            self._connections.former_cluster = self._connections.cluster
            asyncio.get_running_loop().call_later(MOVED_S, self._forget_former_cluster)
        self._connections.cluster = self._cluster.id
        server = server_of(member)
        if server is None:
            return
        if not self._is_update_due:  # one update for all changes that arrive together
            self._is_update_due = True
            asyncio.get_running_loop().call_soon(self._update)
        if member.status is MemberStatus.ALIVE:
            self.backend.server_is_alive(server.rpc_address)

    def _forget_former_cluster(self) -> None:
        self._connections.former_cluster = ""

    def _update(self) -> None:
        self._is_update_due = False
        members = self.pools.members()
        servers = servers_of(members, self._datacenter)
        # Count a leaving server as alive, because it may still refute a forced leave.
        alive = [
            each for each in servers if each.status in (MemberStatus.ALIVE, MemberStatus.LEAVING)
        ]
        # Give the backend the failed servers too, as a last resort. After an outage, gossip needs
        # up to 30 s to notice that they are back.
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

    @override
    def configure(self, config: AgentConfig) -> None:
        super().configure(config)
        limits = config.limits
        self.backend.limit.configure(limits.rpc_rate, limits.rpc_max_burst)

    @override
    async def keep_certificate(self, agent: AgentFacade, on_renewed: Callable[[], None]) -> None:
        from registry.agent.encryption.auto_encrypt import AutoEncryptClient  # loads cryptography

        await AutoEncryptClient(agent, self.backend, self.security, on_renewed).run()
