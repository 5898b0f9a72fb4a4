"""`AgentFacade`: what the front ends (HTTP, DNS, web UI), watches and plugins can use of an agent.

It hides whether this agent is a server or a client. An agent has one facade, which is never
copied, so everything that holds it sees a reload. It has no token: to read or write the replicated
state, take a `registry.agent.caller.Caller`.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from registry.agent.acl.tokens import AgentTokens
from registry.agent.acl.used_permissions import UsedPermissions
from registry.agent.gossip.events import LocalEvents
from registry.agent.local.state import LocalState
from registry.agent.process.logs import LogTap
from registry.agent.protocols import Backend, Datacenters, Membership, PermissionsSource
from registry.agent.refusals import Refusals
from registry.agent.result_cache import ResultCache
from registry.agent.telemetry.metrics import Metrics
from registry.agent.views.view import Views
from registry.config.flags import AgentFlags
from registry.config.reload_plan import ReloadReport
from registry.config.validation_report import KeyReport, of_warning, warning_lines
from registry.config.values import AgentConfig
from registry.plugins import Plugins
from registry.raft.shell.reports import LogStatus
from registry.runtime.log_limiter import LogLimiter
from registry.server.reads.cache_validator import CacheValidator

logger = logging.getLogger("registry.agent")


#: Most warnings about registrations in a minute.
WARNINGS_MAX = 20


@dataclass(slots=True, frozen=True)
class Servers:
    """How an agent reaches the replicated state, and which results it keeps."""

    #: The servers of this datacenter, with the rate limits of clients.
    backend: Backend
    datacenters: Datacenters
    #: Query results of this datacenter that the agent keeps current.
    views: Views
    #: Caches the results of the queries that `views` cannot keep current.
    results: ResultCache = field(default_factory=ResultCache)


@dataclass(slots=True, frozen=True)
class AccessControl:
    """The agent's own tokens, and how it learns the permissions of any token."""

    tokens: AgentTokens = field(default_factory=AgentTokens)
    #: Finds the permissions of tokens. None while access control is off.
    resolver: PermissionsSource | None = None
    #: Collects the permissions that tokens use. None unless recording is configured.
    used_permissions: UsedPermissions | None = None
    #: The token of this server for its plugins; "" on a client agent, and without access control.
    server_token: str = field(default="", repr=False)


@dataclass(slots=True, frozen=True)
class CatalogSync:
    """How the agent's services and checks reach the catalog."""

    #: Writes their changes to the catalog now, if possible: `AntiEntropy.flush`.
    flush: Callable[..., Awaitable[None]]
    #: Whether the last sync has found no leader.
    is_in_outage: Callable[[], bool] = lambda: False
    refusals: Refusals = field(default_factory=Refusals)


@dataclass(slots=True, frozen=True)
class OwnServer:
    """A server's own copy of the log and the state."""

    #: Lets this server take over its log in the storage engine (PUT /v1/agent/take-over). The
    #: argument is `?force`. Raises `Rejected`, also on a client agent, and `EngineUnavailable`.
    take_over_log: Callable[[bool], Awaitable[None]]
    #: Returns the status of the Raft log as this server sees it, or None on a client agent.
    log_status: Callable[[], LogStatus | None] = lambda: None
    #: Tells whether a cached response is still valid. None on a client agent, which has no state.
    cache_validator: CacheValidator | None = None


@dataclass(slots=True, frozen=True)
class ProcessControl:
    """How the agent's process was started, how it fares, and how it ends."""

    #: Leaves the cluster and ends the process. The argument is `?restart` of PUT /v1/agent/leave.
    leave: Callable[[bool], Awaitable[None]]
    #: Announces a restart and ends the process without leaving the gossip pool, so that another
    #: program can continue as this node.
    stop_for_successor: Callable[[], None] = lambda: None
    #: The command line, which names the configuration files.
    flags: AgentFlags = field(default_factory=lambda: AgentFlags(values={}), repr=False)
    #: The same, unparsed (`AgentStartup.arguments`).
    arguments: Sequence[str] | None = field(default=None, repr=False)
    #: Live view of the agent's log, for `/v1/agent/monitor`.
    log_tap: LogTap = field(default_factory=LogTap)
    #: Returns the names of this agent's background tasks that are failing.
    failing_tasks: Callable[[], list[str]] = list


async def _no_service_from_file(service_id: str) -> bool:
    return False


@dataclass(slots=True)
class Reloads:
    """Reloads of the configuration. The `Reloader` records the outcome of each reload here."""

    #: For PUT /v1/agent/reload. Returns a report or raises `ConfigError`.
    reload: Callable[[], Awaitable[ReloadReport]]
    #: Checks the configuration files without applying them. It blocks.
    validate_files: Callable[[], None] = lambda: None
    #: See `registry.plugin_api.LocalServices.rerun_transforms`.
    rerun_transforms: Callable[[str], Awaitable[bool]] = _no_service_from_file
    has_failed: bool = False
    #: The changed settings that take effect only after a restart. A plugin is `plugin NAME`.
    pending_restart: tuple[str, ...] = ()


@dataclass(slots=True, eq=False)
class AgentFacade:
    """The interface of an agent for its front ends, watches and plugins."""

    #: A reload assigns the new settings here. No other field changes.
    config: AgentConfig
    node_name: str
    node_id: str
    local: LocalState
    membership: Membership
    plugins: Plugins
    servers: Servers
    sync: CatalogSync
    own_server: OwnServer
    process: ProcessControl
    reloads: Reloads
    acl: AccessControl = field(default_factory=AccessControl)
    metrics: Metrics = field(default_factory=Metrics)
    events: LocalEvents = field(default_factory=LocalEvents)
    _parts: dict[type, Any] = field(default_factory=dict, repr=False)
    _warnings: LogLimiter = field(default_factory=lambda: LogLimiter(WARNINGS_MAX), repr=False)

    def warn_of_registration(self, warnings: Iterable[str | KeyReport]) -> None:
        """Log each warning at most once a minute, because a client may register again and again."""
        for line in filter(self._warnings.allows, warning_lines(map(of_warning, warnings))):
            logger.warning("%s", line)

    def part[T](self, kind: type[T]) -> T:
        """Return this agent's single instance of `kind`, which is created at the first call.

        A feature uses this to share an object between its routes and tasks.
        """
        if kind not in self._parts:
            self._parts[kind] = kind()
        found: T = self._parts[kind]
        return found
