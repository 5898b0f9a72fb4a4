"""`AgentFacade`: what the front ends (HTTP, DNS, web UI), watches and plugins can use of an agent.

It hides whether this agent is a server or a client. Reads and writes are typed values, which are
executed here or forwarded to a server.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

from registry.acl.permissions import ALL_PERMISSIONS, NO_PERMISSIONS, Permissions
from registry.agent.acl.tokens import AgentTokens
from registry.agent.acl.used_permissions import UsedPermissions
from registry.agent.gossip.events import Events, EventsElsewhere, LocalEvents
from registry.agent.local.state import LocalState
from registry.agent.process.logs import LogTap
from registry.agent.protocols import Backend, Datacenters, Membership, PermissionsSource
from registry.agent.refusals import Refusals
from registry.agent.result_cache import ResultCache
from registry.agent.telemetry.metrics import Metrics
from registry.agent.views.view import Views
from registry.config.flags import AgentFlags
from registry.config.reload_plan import ReloadReport
from registry.config.values import AgentConfig
from registry.plugins import Plugins
from registry.raft.shell.reports import LogStatus
from registry.runtime.shares import CallBudget
from registry.server.reading.cache_validator import CacheValidator
from registry.state.base import ReadQuery, WriteCommand
from registry.values.sizes.bounded_dict import BoundedDict

T = TypeVar("T")

#: `acting_as` caches a facade for each token. The number and length of these tokens are limited,
#: because a client can send any text as a token.
_BOUND_MAX, _TOKEN_LENGTH_MAX = 4096, 256


@dataclass(slots=True)
class AgentFacade:
    """The interface of an agent for its front ends, watches and plugins."""

    config: AgentConfig
    node_name: str
    node_id: str
    datacenter: str
    backend: Backend
    #: Query results of this datacenter that the agent keeps current.
    views: Views
    local: LocalState
    #: Writes the changes of `local` to the catalog now, if possible: `AntiEntropy.flush`.
    sync_local: Callable[..., Awaitable[None]]
    membership: Membership
    datacenters: Datacenters
    plugins: Plugins
    #: For PUT /v1/agent/reload, SIGHUP and changed files. Returns a report or raises `ConfigError`.
    reload: Callable[[], Awaitable[ReloadReport]]
    #: Leaves the cluster and ends the process. The argument is `?restart` of PUT /v1/agent/leave.
    leave: Callable[[bool], Awaitable[None]]
    #: Lets this server take over its log in the storage engine (PUT /v1/agent/take-over). The
    #: argument is `?force`. Raises `Rejected`, `EngineUnavailable`.
    take_over_log: Callable[[bool], Awaitable[None]]
    #: Returns the status of the Raft log as this server sees it, or None on a client agent.
    own_log_status: Callable[[], LogStatus | None] = lambda: None
    has_failed_reload: bool = False
    #: Checks the configuration files without applying them. It blocks.
    validate_files: Callable[[], None] = lambda: None
    #: The command line, which names the configuration files.
    flags: AgentFlags = field(default_factory=lambda: AgentFlags(values={}), repr=False)
    #: The same, unparsed (`AgentStartup.arguments`).
    arguments: Sequence[str] | None = field(default=None, repr=False)
    #: Announces a restart and ends the process without leaving the gossip pool, so that another
    #: program can continue as this node.
    stop_for_successor: Callable[[], None] = lambda: None
    metrics: Metrics = field(default_factory=Metrics)
    #: Caches the results of the queries that `views` cannot keep current.
    results: ResultCache = field(default_factory=ResultCache)
    events: Events = field(default_factory=LocalEvents)
    #: Live view of the agent's log, for `/v1/agent/monitor`.
    log_tap: LogTap = field(default_factory=LogTap)
    #: The changed settings that take effect only after a restart. A plugin is `plugin NAME`.
    pending_restart: tuple[str, ...] = ()
    tokens: AgentTokens = field(default_factory=AgentTokens)
    #: Finds the permissions of tokens. None while access control is off.
    resolver: PermissionsSource | None = None
    #: Collects the permissions that tokens use. None unless recording is configured.
    used_permissions: UsedPermissions | None = None
    #: Tells whether a cached response is still valid. None on a client agent, which has no state.
    cache_validator: CacheValidator | None = None
    #: The token of this server for its plugins; "" on a client agent, and without access control.
    server_token: str = field(default="", repr=False)
    #: Bounds the calls that plugins make through `registry.plugin_api`.
    plugin_budget: CallBudget = field(default_factory=CallBudget)
    #: Whether the last sync with the catalog has found no leader.
    is_in_outage: Callable[[], bool] = lambda: False
    refusals: Refusals = field(default_factory=Refusals)
    #: Returns the names of this agent's background tasks that are failing.
    failing_tasks: Callable[[], list[str]] = list
    #: The objects that `part` has created. All copies of the facade share them.
    parts: dict[type, Any] = field(default_factory=dict, repr=False)
    #: The token with which this facade acts; "" is anonymous.
    token: str = ""
    #: Whether `permissions` may use the state of a server that has no leader.
    accepts_stale: bool = False
    #: Whether `permissions` only guards a cached read, and so need not wait in an outage.
    accepts_cached: bool = False
    _stale: AgentFacade | None = field(init=False, default=None, repr=False)
    _bound: BoundedDict[str, AgentFacade] = field(
        init=False, default_factory=lambda: BoundedDict(_BOUND_MAX), repr=False
    )
    #: The methods of the backend that nearly every request uses.
    read: ReadQuery = field(init=False)
    write: WriteCommand = field(init=False)

    def __post_init__(self) -> None:
        self.read = partial(self.views.own_changes.read, self.backend)
        self.write = self.backend.write

    @property
    def is_home(self) -> bool:
        """Whether requests go to the agent's own datacenter."""
        return self.datacenter == self.config.datacenter

    async def permissions(self) -> Permissions:
        """Return the permissions of this facade's token in the agent's own datacenter.

        Raises `TokenNotFound`.
        """
        if self.resolver is None:
            return NO_PERMISSIONS if self.config.acl.enabled else ALL_PERMISSIONS
        resolver = self.resolver
        resolve = resolver.stale_permissions if self.accepts_stale else resolver.permissions
        return await resolve(self.token, for_cache_hit=self.accepts_cached)

    def part(self, kind: type[T]) -> T:
        """Return this agent's single instance of `kind`, which is created at the first call.

        A feature uses this to share an object between its routes and tasks.
        """
        if kind not in self.parts:
            self.parts[kind] = kind()
        found: T = self.parts[kind]
        return found

    def for_cached_read(self) -> AgentFacade:
        """Return a copy with `accepts_cached`. Call this on the result of `acting_as`."""
        return self if self.resolver is None else replace(self, accepts_cached=True)

    def for_stale_read(self) -> AgentFacade:
        """Return a copy with `accepts_stale`. Call this on the result of `acting_as`."""
        if self._stale is None:
            self._stale = replace(self, accepts_stale=True)
        return self._stale

    def acting_as(self, token: str) -> AgentFacade:
        """Return a facade whose requests carry this token, or `self` if access control is off.

        The result is a copy that does not follow reloads, so call this for each request.
        """
        if (bound := self._bound.get(token)) is not None:
            return bound
        if not self.config.acl.enabled:
            return self
        text = token.encode("utf-8", "replace").decode()  # a header may have any bytes
        bound = replace(self, token=text, backend=self.backend.acting_as(text))
        if isinstance(self.events, EventsElsewhere):
            bound = bound.through(self.datacenter, bound.backend)
        if len(token) <= _TOKEN_LENGTH_MAX:
            self._bound[token] = bound
        return bound

    def fields_changed(self) -> None:
        """Drop the copies that `acting_as` keeps. Call this after assigning to a field."""
        self.__post_init__()
        self._bound.clear()

    def elsewhere(self, name: str) -> AgentFacade | None:
        """Return a facade for requests to another datacenter, or None if that is unknown."""
        backend = self.datacenters.path(name)
        return None if backend is None else self.through(name, backend.acting_as(self.token))

    def through(self, name: str, backend: Backend) -> AgentFacade:
        """Return a facade for requests to the datacenter that has this backend."""
        events = EventsElsewhere(self.events, backend)
        views = self.views if name == self.datacenter else Views(backend, self.views.calls)
        return replace(self, datacenter=name, backend=backend, views=views, events=events)
