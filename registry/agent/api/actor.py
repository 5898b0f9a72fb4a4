"""`Actor`: runs the calls of a plugin on the agent's event loop, with the right token."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Literal, cast

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import (
    ALL_PERMISSIONS,
    NO_PERMISSIONS,
    CommonPermissions,
    Permission,
    Permissions,
)
from registry.agent import reads
from registry.agent.api.arguments import name_bytes
from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.enums import Access, Resource
from registry.errors import (
    CommandRefused,
    Corrupt,
    Decision,
    NoPath,
    PermissionDenied,
    Rejected,
    TokenNotFound,
    Unavailable,
)
from registry.plugin_api import Read, Result
from registry.runtime.fairness.call_budget import CallBudget
from registry.runtime.fairness.flow_keys import FlowKey, current_caller
from registry.runtime.fairness.priority import Priority
from registry.runtime.write_outcome import has_written
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused, WriteOrigin
from registry.state.machine import decode_command, decode_query, encode_command, encode_query
from registry.values.acl import HIDDEN
from registry.values.text.durations import SECOND

#: The kind of data that a call accesses: a key, a key prefix, a service, a node, or an API path.
Subject = Literal["key", "prefix", "service", "node", "path"]

#: A callback that tells the plugin's caller that an API call has made a write. The context variable
#: `has_written` cannot do that, because it is set in another task.
note_write: ContextVar[Callable[[], None]] = ContextVar("note_write", default=lambda: None)


class Actor(msgspec.Struct, frozen=True, kw_only=True):
    """The caller of the plugin API: a plugin, or an HTTP client of a plugin's route.

    The methods may be called on any event loop.
    """

    agent: AgentFacade
    loop: asyncio.AbstractEventLoop
    #: Limits concurrent API calls. None for an HTTP client, whose requests are limited already.
    budget: CallBudget | None
    caller: FlowKey
    #: The token to act with, or None if the plugin acts on its own behalf.
    token: str | None
    #: Returns the permissions that the plugin declares now; all permissions for a client.
    declared: Callable[[], Permissions]
    #: Called with each key, service or other subject of a call. It may raise to refuse the call.
    reaches: Callable[[Subject, str], None]
    origin: WriteOrigin | None
    options: ReadOptions
    #: Whether `read` answers from the agent's cache instead of asking a server.
    is_cached: bool = False
    #: See `Caller.accepts_stale`.
    accepts_stale: bool = False
    #: Whether a read returns the cached object itself instead of a copy.
    is_shared: bool = False
    #: Called with the age of each cached result, in milliseconds.
    note_age: Callable[[int], None] | None = None

    # Permissions

    @property
    def is_server(self) -> bool:
        """Whether calls use this server's own token, which is valid only in its datacenter."""
        is_home = self.options.datacenter == self.agent.config.datacenter
        return self.token is None and is_home and bool(self.agent.acl.server_token)

    def current_token(self) -> str:
        if self.token is not None:
            return self.token
        return self.agent.acl.server_token if self.is_server else self.agent.acl.tokens.plugins

    async def token_permissions(self) -> Permissions:
        """Return the permissions of the token. Call it on the agent's event loop."""
        if self.is_server:
            return ALL_PERMISSIONS
        permissions = await replace(self._at_home(), accepts_cached=self.is_cached).permissions()
        if (
            permissions is NO_PERMISSIONS and self.token is None
        ):  # the down policy denied everything, so ask the plugin to retry
            raise Unavailable("no server can resolve the token for plugins")
        return permissions

    async def permissions(self) -> Permissions:
        of_token = await self.run(self.token_permissions)
        declared = self.declared()
        if ALL_PERMISSIONS in (of_token, declared):
            return declared if of_token is ALL_PERMISSIONS else of_token
        return CommonPermissions(declared, of_token)

    def require(self, resource: Resource, name: str, access: Access) -> None:
        """Raise `PermissionDenied` unless the plugin has declared this right."""
        if not self.declared().allows(resource, name_bytes(name), access):
            raise self._undeclared(Permission(resource, name, access))

    def require_some(self, resource: Resource, prefix: str = "") -> None:
        """Raise `PermissionDenied` if the plugin has declared no read access under `prefix`."""
        if self.declared().hides_all(resource, name_bytes(prefix)):
            raise self._undeclared(Permission(resource, prefix, "read"))

    def _undeclared(self, need: Permission) -> PermissionDenied:
        right = f"{need.resource}:{need.access} on {need.name!r}"
        text = f"Permission denied: the plugin does not declare {right} in registry_permissions"
        return PermissionDenied(text, self.declared().explain(need))

    @contextmanager
    def explaining_denials(self) -> Iterator[None]:
        """Make a `PermissionDenied` say whether the declaration or the token lacks the right."""
        try:
            yield
        except PermissionDenied as error:
            if (decision := error.decision) is None:
                raise
            if decision.permission.name == HIDDEN and decision.accessor:
                # The error hides the resource's name, so we cannot look that name up in the
                # plugin's declared permissions.
                raise
            if not self.declared().allows(*decision.permission):
                raise self._undeclared(decision.permission) from error
            if self.token is None:
                raise plugin_token_denial(decision) from error
            raise

    # Calls

    async def run[T](self, work: Callable[[], Awaitable[T]], *, blocks: bool = False) -> T:
        """Await `work` on the agent's event loop, once the caller's `budget` admits it."""
        admitted = self._admitted(work, blocks)
        if asyncio.get_running_loop() is self.loop:
            return await admitted
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(admitted, self.loop))

    async def _admitted[T](self, work: Callable[[], Awaitable[T]], blocks: bool) -> T:
        priority = Priority.BLOCKING if blocks else Priority.NORMAL
        before = current_caller.set(self.caller)
        try:
            with self.explaining_denials():
                return await (self.budget.run(0, work, priority) if self.budget else work())
        except TokenNotFound as error:
            if self.is_server:
                raise Unavailable("this server is not in the Raft configuration") from error
            raise
        finally:
            current_caller.reset(before)
            if has_written.get():
                note_write.get()()

    def target(self) -> Caller:
        """Return the caller for the token and the datacenter. Call it on the agent's event loop."""
        there = self._at_home().in_datacenter(self.options.datacenter)
        if not there.has_path:
            raise NoPath
        return there

    def _at_home(self) -> Caller:
        return Caller.of(self.agent, self.current_token(), accepts_stale=self.accepts_stale)

    def prepared[C: Command](self, command: C) -> C:
        """Return a validated copy with this actor as its origin. Raises `Rejected`."""
        return _validated(replace(command, origin=self.origin), encode_command, decode_command)

    async def write[T](self, command: Command[T]) -> T:
        """Execute a command and return its result. A `Refused` result raises `CommandRefused`."""
        valid = self.prepared(command)
        return _accepted(await self.run(lambda: self.target().write(valid)))

    def options_for(self, index: int, wait_s: float) -> ReadOptions:
        wait_s = min(wait_s, self.agent.config.max_query_time_ns / SECOND) if index else 0
        return replace(self.options, min_index=index, wait_ms=math.ceil(wait_s * 1000))

    async def fetch[T](
        self,
        query: Query[T | Refused],
        index: int = 0,
        wait_s: float = 0,
        *,
        is_cached: bool = False,
    ) -> Result[T]:
        """Return the result of a query, which blocks if `index` is set."""
        valid = _validated(query, encode_query, decode_query)
        options = self.options_for(index, wait_s)

        async def read() -> ReadResult[T | Refused]:
            caller = self.target()
            if not self.is_shared:
                return await reads.read(caller, valid, options, is_cached=is_cached)
            return (await reads.read_shared(caller, valid, options, is_cached=is_cached)).result

        found = await self.run(read, blocks=bool(index))
        if is_cached and self.note_age is not None:
            self.note_age(found.last_contact_ms)
        value = _accepted(found.value)
        index = found.index or 1
        return Result(value, index, found.known_leader, found.last_contact_ms, found.filtered)

    def read[V, T](
        self, query: Query[V | Refused], validate: Callable[[], None], convert: Callable[[V], T]
    ) -> Read[T]:
        """Return a read of `query`. Each run calls `validate`, and passes the part of the result
        that the caller may see to `convert`.
        """

        async def run(index: int, wait_s: float) -> Result[T]:
            validate()
            result = await self.fetch(query, index, wait_s, is_cached=self.is_cached)
            validate()  # a reload may have changed the plugin's declared permissions meanwhile
            value = result.value
            declared = self.declared()
            if value is not None and declared is not ALL_PERMISSIONS:
                value = query.visible(declared, value)
            return with_value(result, convert(value))

        return Read(run)


def with_value[T](result: Result[Any], value: T) -> Result[T]:
    """Return a copy of `result` with another value, which may have another type."""
    return replace(result, value=value)


def plugin_token_denial(decision: Decision) -> PermissionDenied:
    """Return the error for a permission that the agent's token for plugins lacks."""
    resource, name, access = decision.permission
    token = "the agent's token for plugins (acl.tokens.plugins)"
    text = f"Permission denied: {token} lacks {resource}:{access} on {name!r}"
    return PermissionDenied(text, decision)


def _validated[T](message: T, encode: Callable[[T], bytes], decode: Callable[[bytes], object]) -> T:
    """Return a copy with validated types, which shares no list or dictionary with the plugin."""
    try:
        return cast("T", decode(encode(message)))
    except (Corrupt, TypeError, ValueError, OverflowError) as error:
        raise Rejected(f"invalid argument: {error.__cause__ or error}") from error


def _accepted[T](result: T | Refused) -> T:
    if isinstance(result, Refused):
        raise CommandRefused(result.reason, result.kind)
    return result
