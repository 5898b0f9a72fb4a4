"""Finds the permissions of a token in this server's state, and checks queries and calls against
them.

Permissions are compiled once per token. After each change that can alter permissions, the next
request of a token reads its grant again, and compiles it only if it differs.
"""

import math
import time
import zlib
from dataclasses import dataclass
from itertools import islice
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, NO_PERMISSIONS, Permissions
from registry.enums import DefaultPolicy
from registry.errors import TokenNotFound
from registry.server.acl.observer import PermissionsObserver
from registry.server.acl.server_tokens import ServerTokens, is_server_token
from registry.state.acl.grants import PERMISSIONS_TOPIC, Grant, permissions_of
from registry.state.base import Query, WriteOrigin
from registry.state.key_listings import KvKeys, KvList
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic
from registry.values.sizes.bounded_dict import BoundedDict

#: Tokens whose permissions are cached; the oldest is dropped. Unknown tokens are never cached.
TOKENS_MAX: Final = 8192
#: For each token that enters the cache, this many cached tokens are checked for their deletion.
_SWEPT_PER_TOKEN: Final = 2


@dataclass(slots=True, weakref_slot=True)
class ResolvedToken:
    """The compiled permissions of one token, reused until the token's rules change."""

    permissions: Permissions
    grant: Grant | None = None
    ends_s: float = 0.0  # expiry in seconds since 1970; 0 = never
    origin: WriteOrigin | None = None  # the default author of this token's writes
    version: int = -1  # `Authorizer._version` when `grant` was last read

    def left_s(self) -> float:
        return self.ends_s - time.time() if self.ends_s else math.inf

    def fingerprint(self) -> str:
        """Return a short hash of the permissions, which is the same on all servers.

        It leaves out the accessor, because rebuilt servers give a configured token a new accessor.
        """
        grant = self.grant and msgspec.structs.replace(self.grant, accessor="")
        return f"{zlib.crc32(msgspec.msgpack.encode(grant)):08x}"


_UNKNOWN: Final = ResolvedToken(NO_PERMISSIONS)
_SERVER: Final = ResolvedToken(ALL_PERMISSIONS)


class GrantSource(Protocol):
    """Finds the rules of a token (its `Grant`): in the state, or in the primary datacenter."""

    #: Whether `find` may miss a valid token unless `prepare` is awaited first.
    needs_preparation: bool
    #: A waiting read checks its token again after this time.
    recheck_s: float

    def find(self, token: str) -> Grant | None: ...

    async def find_confirmed(self, token: str) -> Grant | None:
        """Like `find`, but without cached answers or the down policy. Needs no `prepare`."""

    async def prepare(self, token: str, is_open: bool) -> bool:
        """Fetch what `find` needs. Returns whether a cached grant must be read again.

        `is_open` means that the request needs no valid token.
        """


class Authorizer:
    """Resolves tokens to permissions, with a cache, and checks queries against them."""

    def __init__(
        self,
        machine: StateMachine,
        grants: GrantSource,
        server_tokens: ServerTokens,
        observer: PermissionsObserver | None,
        *,
        datacenter: str,
        default_policy: DefaultPolicy,
        key_list_policy: bool,
    ) -> None:
        self._grants = grants
        self.server_tokens = server_tokens
        self._reader = machine.reader
        self._datacenter = datacenter
        self._default_policy = default_policy
        self.key_list_policy = key_list_policy
        self._known = BoundedDict[str, ResolvedToken](TOKENS_MAX)
        self._version = 0
        #: None unless this server records the use of permissions.
        self.observer = observer
        self.recheck_s = grants.recheck_s
        machine.topics.listen(self._note_changes)

    def _note_changes(self, topics: frozenset[Topic]) -> None:
        if PERMISSIONS_TOPIC in topics or ALL in topics:
            self._version += 1

    def resolved(self, token: str, ignores_token: bool = False) -> ResolvedToken:
        """Return the current permissions of a token. An unknown token raises `TokenNotFound`, or
        gets no permissions if `ignores_token` is set."""
        # Check for a server's token first. A secondary datacenter would treat it as unknown, and
        # apply the down policy.
        if is_server_token(token) and self.server_tokens.is_valid(token):
            return _SERVER
        known = self._known.get(token)
        if known is None or known.version != self._version:
            known = self._look_up(token)
        if known is not None and not (known.ends_s and known.ends_s <= time.time()):
            return known
        if ignores_token:
            return _UNKNOWN
        raise TokenNotFound

    async def confirmed_permissions(self, token: str) -> Permissions:
        """Return the permissions of a token, which never come from the down policy.

        Raises `PermissionDenied`, also for a server's token.
        """
        grant = None if is_server_token(token) else await self._grants.find_confirmed(token)
        if grant is None or (resolved := self.compile(grant)).left_s() <= 0:
            raise TokenNotFound
        return resolved.permissions

    def needs_preparation(self, token: str) -> bool:
        """Whether `prepare` has anything to do."""
        return self._grants.needs_preparation or is_server_token(token)

    async def prepare(self, token: str, ignores_token: bool) -> None:
        """Fetch what `resolved` needs for this token. Await it first, with the same arguments."""
        if is_server_token(token):
            await self.server_tokens.confirm(token)
            if self.server_tokens.is_valid(token):
                return  # a server's token must never be sent to the primary datacenter
        grants = self._grants
        may_differ = grants.needs_preparation and await grants.prepare(token, ignores_token)
        if may_differ and (known := self._known.get(token)):
            known.version = -1

    async def prepare_read(self, query: Query, token: str) -> None:
        """Call `prepare` for the token that the query will run with: a stored token, or `token`."""
        await self.prepare(query.captured_token(self._reader) or token, query.ignores_token)

    def _look_up(self, token: str) -> ResolvedToken | None:
        known = self._known.pop(token, None)
        grant = self._grants.find(token)
        if grant is None:
            return None
        if known is None:
            self._sweep()
        if known is None or known.grant != grant:
            known = self.compile(grant)
        known.version = self._version
        self._known[token] = known
        return known

    def _sweep(self) -> None:
        """Drop the oldest cached tokens if they were deleted, and move the others to the end.

        A deleted token is rarely sent again, so short-lived tokens would otherwise fill the cache.
        """
        for token in list(islice(self._known, _SWEPT_PER_TOKEN)):
            known = self._known.pop(token)
            if known.version == self._version or self._grants.find(token) is not None:
                self._known[token] = known

    def compile(self, grant: Grant) -> ResolvedToken:
        permissions = permissions_of(grant, self._default_policy, self._datacenter)
        if self.observer is not None:
            permissions = self.observer.watched(permissions)
        return ResolvedToken(
            permissions, grant, grant.expires_ms / 1000, WriteOrigin(accessor=grant.accessor)
        )

    def for_agent(self, grant: Grant | None) -> Grant | None:
        """Add this server's default policy to a token's rules before an agent receives them, so
        that the agent allows no more than the server."""
        return grant and replace(grant, denies_by_default=self._default_policy != "allow")

    def authorize_read(self, query: Query, token: str) -> ResolvedToken:
        """Return the permissions with which a query runs. Raises `PermissionDenied`."""
        token = query.captured_token(self._reader) or token
        resolved = self.resolved(token, query.ignores_token)
        query.authorize(resolved.permissions, self._reader)
        if self.key_list_policy:
            for prefix in query.listed_prefixes():
                resolved.permissions.validate("key", prefix, "list")
        return resolved

    def hides_all(self, query: Query, token: str) -> bool:
        """Whether the query lists a prefix under which the token cannot read any key."""
        if not isinstance(query, KvList | KvKeys):
            return False
        return self.resolved(token).permissions.hides_all("key", query.prefix)
