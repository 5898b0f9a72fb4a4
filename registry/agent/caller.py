"""`Caller`: who asks an agent, and in which datacenter.

All reads and writes of the front ends go through a caller, so that they carry its token:

    caller = Caller.of(agent, token).in_datacenter("dc2")
    result = await caller.read(KvGet(key=b"a"), ReadOptions())
"""

from collections.abc import Awaitable, Coroutine
from typing import Any, NoReturn, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, NO_PERMISSIONS, Permissions
from registry.agent.facade import AgentFacade
from registry.agent.protocols import Backend, PermissionsSource
from registry.agent.views.view import Views
from registry.calls.base import Call
from registry.errors import NoPath
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused


class Caller(msgspec.Struct, frozen=True, eq=False):
    """A token and a datacenter at one agent. Create it with `of`.

    `Backend` describes the results and errors of `read`, `write` and `ask`. These methods return
    the backend's coroutine, because a second coroutine would slow down each request.
    """

    agent: AgentFacade
    #: "" is anonymous. It is always "" while access control is off.
    token: str
    datacenter: str
    #: The servers of that datacenter, and the results that the agent keeps of them.
    backend: Backend
    views: Views
    #: Whether `permissions` may use the state of a server that has no leader.
    accepts_stale: bool = False
    #: Whether `permissions` only guards a cached read, and so need not wait in an outage.
    accepts_cached: bool = False

    @classmethod
    def of(cls, agent: AgentFacade, token: str, *, accepts_stale: bool = False) -> Caller:
        """Return the caller with this token in the agent's own datacenter."""
        config = agent.config
        servers = agent.servers
        # A header may have any bytes, but RPC carries only valid text.
        token = token.encode("utf-8", "replace").decode() if config.acl.enabled else ""
        return cls(agent, token, config.datacenter, servers.backend, servers.views, accepts_stale)

    @override
    def __repr__(self) -> str:
        return f"Caller(datacenter={self.datacenter!r})"  # the token is a secret

    def in_datacenter(self, name: str) -> Caller:
        """Return this caller in a datacenter. If that is unknown, its requests raise `NoPath`."""
        if name == self.datacenter:
            return self
        servers = self.agent.servers
        if name == self.agent.config.datacenter:
            return replace(self, datacenter=name, backend=servers.backend, views=servers.views)
        backend = servers.datacenters.path(name) or _NO_PATH
        views = Views(backend, servers.views.calls)
        return replace(self, datacenter=name, backend=backend, views=views)

    @property
    def is_home(self) -> bool:
        """Whether requests go to the agent's own datacenter."""
        return self.datacenter == self.agent.config.datacenter

    @property
    def has_path(self) -> bool:
        """False if the datacenter is unknown. A client agent learns that only from a request."""
        return self.backend is not _NO_PATH

    @property
    def resolver(self) -> PermissionsSource | None:
        """The source of `permissions`. None while access control is off."""
        return self.agent.acl.resolver

    def read[T](self, query: Query[T], options: ReadOptions) -> Awaitable[ReadResult[T]]:
        """Ask a server for a query's result. `registry.agent.reads` can also use the views."""
        return self.views.own_changes.read(self.backend, query, options, self.token)

    def write[T](self, command: Command[T]) -> Coroutine[Any, Any, T | Refused]:
        """Return a command's result after it is committed and applied."""
        return self.backend.write(command, self.token)

    def ask[T](self, call: Call[T]) -> Coroutine[Any, Any, T]:
        """Return a server's answer to a call."""
        return self.backend.ask(call, self.token)

    async def permissions(self) -> Permissions:
        """Return the token's permissions in the agent's own datacenter. Raises `TokenNotFound`."""
        if (resolver := self.resolver) is None:
            return NO_PERMISSIONS if self.agent.config.acl.enabled else ALL_PERMISSIONS
        resolve = resolver.stale_permissions if self.accepts_stale else resolver.permissions
        return await resolve(self.token, for_cache_hit=self.accepts_cached)


class _NoPath:
    """The backend of an unknown datacenter: every request fails."""

    async def _fail(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NoPath

    read = write = ask = _fail

    def statistics(self) -> dict[str, dict[str, str]]:
        return {}


_NO_PATH: Backend = _NoPath()
