"""What the roles of server and client have in common."""

import logging
from collections.abc import Callable

from registry.agent.acl.resolver import TokenResolver
from registry.agent.encryption.rules import security_rules
from registry.agent.facade import AgentFacade
from registry.agent.gossip.join import JoinPlan
from registry.agent.gossip.pools import Pools
from registry.agent.local.state import LocalState
from registry.agent.protocols import Backend, Datacenters
from registry.agent.views.view import Views
from registry.config.values import AgentConfig
from registry.errors import ConfigError, Rejected
from registry.plugins import Plugins
from registry.raft.shell.reports import LogStatus
from registry.rpc.security import RpcSecurity
from registry.server.reads.cache_validator import CacheValidator

logger = logging.getLogger("registry.agent")


class AgentRole:
    """The part of an agent that depends on whether it is a server or a client.

    Most methods do nothing by default. Each role overrides the steps that it needs.
    """

    backend: Backend
    #: The backend of the front ends, to which the rate limits apply.
    limited_backend: Backend
    views: Views
    datacenters: Datacenters
    security: RpcSecurity
    pools: Pools
    #: If the servers were replaced by empty servers: the highest index seen from the old servers.
    former_index = 0
    #: Only a server has these: the rules for its cached responses, and the token of its plugins.
    cache_validator: CacheValidator | None = None
    server_token = ""

    async def start_views(self, local: LocalState, resolver: TokenResolver | None) -> None:
        """Prepare the views, once the local services and checks are loaded."""
        raise NotImplementedError

    async def run(self) -> None:
        """Serve until cancelled. Raises errors after which the process must end."""
        raise NotImplementedError

    def diagnose(self, cause: Exception) -> Exception:
        """Return the error to report if `cause` stops the agent."""
        return cause

    async def store_error(self, cause: Exception) -> Exception | None:
        """Return the failure of the store, or the damage in it, that has led to `cause`, if any."""
        return None

    def pools_started(self) -> None:
        """Start using the members and the keys of the pools, which are running now."""
        self.security.keys_loaded.set()

    async def wait_until_admitted(self) -> None:
        """Return once this agent may gossip and serve. Call it after `pools_started`."""

    async def look_for_cluster(self, plan: JoinPlan) -> None:
        """Try the join addresses, if this server would otherwise start a cluster of its own."""

    def use_plugins(self, plugins: Plugins) -> None:
        """Start using the plugins' current hooks, after a reload has changed them."""

    def configure(self, config: AgentConfig) -> None:
        """Apply reloaded settings, and read the certificate files again."""
        try:
            self.security.rules = security_rules(config)
        except ConfigError as error:  # the files were valid when the reload began
            logger.error("could not renew the RPC certificate: error=%s", error)

    async def keep_certificate(self, agent: AgentFacade, on_renewed: Callable[[], None]) -> None:
        """Fetch and renew the certificate of `auto_encrypt.tls` until cancelled."""

    async def stop(self, *, leave: bool) -> None:
        """Transfer leadership to another server while the front ends still serve.

        With `leave`, the caller then leaves the pools and calls `finish_leave`. Without it, the
        other servers expect this agent to return.
        """

    async def remember_servers(self, grace_s: float) -> None:
        """Store the servers' addresses, so that a restart within `grace_s` needs no gossip."""

    async def take_over_log(self, force: bool) -> None:
        """See `RaftDriver.take_over`."""
        raise Rejected("a client agent has no log; send this request to the server itself")

    def own_log_status(self) -> LogStatus | None:
        """Return the status of this server's log, or None on a client agent."""
        return None

    async def finish_leave(self) -> None:
        """After leaving the gossip pools, keep serving until no other agent needs this one."""

    def close(self) -> None:
        """Release resources after `run` has ended."""
