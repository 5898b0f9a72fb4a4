"""Finds the permissions of a token for the agent's own decisions, and reports when they change.

A server looks each token up in its own copy of the state. A client agent asks a server, and keeps
the answer for the shortest of `token_ttl`, `policy_ttl` and `role_ttl` that applies. While no
server can answer, `down_policy` decides:

    deny            no permissions
    allow           what `default_policy = "allow"` gives without a token
    extend-cache    the last answer, however old; no permissions without one
    async-cache     the same, and an old answer is also used while it is being renewed

Health probes and TTL heartbeats cannot wait seconds for a server. So unless the policy is `deny`, a
request with a token that the agent already knows, also from its last run, waits only
`KNOWN_WAIT_S`, and the lookup continues in the background. A request with an unknown token waits
the full time, so that a short election does not bring the down policy into force.

A read with `?stale` does not wait for a leader: any server can look its token up. Every client can
send such a read during an election, so it never gets the extra rights of the down policy `allow`.

No policy extends a token beyond its expiration time. The `agent_recovery` token needs no server.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ACCESSES, NO_PERMISSIONS, CommonPermissions, Permissions
from registry.acl.rules import AclRule
from registry.agent.acl.tokens import AgentTokens
from registry.agent.acl.used_permissions import UsedPermissions
from registry.agent.clock import Clock, LoopClock, pause
from registry.agent.protocols import Backend
from registry.config.values import AgentConfig
from registry.enums import ReadMode
from registry.errors import (
    NoLeader,
    NotServing,
    Overloaded,
    RegistryError,
    TokenNotFound,
    Unavailable,
)
from registry.runtime.keyed_tasks import KeyedTasks
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import is_set_within
from registry.state.acl.grants import Grant, ResolveToken, permissions_of
from registry.state.base import ReadOptions
from registry.values.sizes.bounded_dict import BoundedDict
from registry.values.telemetry.publisher import Publisher
from registry.values.telemetry.recorder import NullRecorder, Recorder
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: Size limit of the token cache. Invalid tokens are not cached, so a client that guesses tokens
#: cannot evict valid ones.
CACHED_MAX: Final = 4096
#: Time limit of one blocking read that waits for a change of permissions.
WAIT_MS: Final = 60_000
#: Pause before a failed blocking read for permission changes is retried.
RETRY_S: Final = 1.0
#: How long a request for a cached result waits for a server to confirm its token.
CACHE_HIT_WAIT_S: Final = 0.5
#: How long other requests wait for a server to confirm a token that the agent already knows.
KNOWN_WAIT_S: Final = 1.0
#: After a token lookup got no answer, the agent assumes an outage for this long.
OUTAGE_S: Final = 10.0
#: How long a request waits for a token lookup in an outage. A working server answers in this time.
OUTAGE_WAIT_S: Final = 0.05
#: Interval at which the tokens of TTL checks are looked up in advance, so that heartbeats can be
#: authorized from the cache during an outage.
PREFETCH_INTERVAL_S: Final = 3600.0
#: Shortest time between two warnings about the down policy.
WARNING_INTERVAL_S: Final = 10.0

_STALE: Final = ReadOptions(mode="stale")
_DOWN_ALLOWED: Final = Permissions(default_policy="allow")
_ONLY_READS: Final = Permissions(
    (
        *(AclRule(each, "", True, "list" if each == "key" else "read") for each in ACCESSES),
        AclRule("secret", "", True, "read"),
    )
)


class _CacheEntry(msgspec.Struct, frozen=True):
    grant: Grant
    permissions: Permissions
    read_at: float  # on the monotonic clock
    fresh_until: float
    #: The agent assumes an outage until these times: `down_until` after a lookup has failed,
    #: `slow_until` after a request has stopped waiting for a lookup.
    down_until: float = -math.inf
    slow_until: float = -math.inf


class TokenResolver:
    """The permissions of tokens on one agent. Use: `await run()` in a task."""

    def __init__(
        self,
        config: AgentConfig,
        tokens: AgentTokens,
        backend: Backend,
        recorder: Recorder | None = None,
        clock: Clock | None = None,
        used_permissions: UsedPermissions | None = None,
        age_in_outage_s: Callable[[str], float | None] = lambda token: None,
        stored_grant: Callable[[str], tuple[Grant, float] | None] = lambda token: None,
    ) -> None:
        """`age_in_outage_s(token)` returns the age of the token's views during an outage, and
        `stored_grant(token)` its grant from the agent's last run. See `Views` for both.
        """
        self._age_in_outage_s = age_in_outage_s
        self._stored_grant = stored_grant
        #: Publishes a token when a server reports a grant that differs from the cached grant.
        self.grant_changes = Publisher[str]()
        #: Publishes a token when a server confirms its cached grant.
        self.confirmations = Publisher[str]()
        self._acl = config.acl
        self._is_server = config.server
        self._datacenter = config.datacenter
        recorder = recorder or NullRecorder()
        self._tokens = tokens
        self._backend = backend
        self._count = recorder.count
        self._time_resolving = recorder.timer("acl.ResolveToken").add
        self._clock = clock or LoopClock()
        self._used_permissions = used_permissions
        self._master_permissions = _master_permissions(config.node_name)
        self._cache = BoundedDict[str, _CacheEntry](CACHED_MAX)
        #: The Raft index of the latest ACL change that this agent has seen.
        self._acl_index = 0
        self._log_limiter = LogLimiter(period_s=WARNING_INTERVAL_S, clock=self._clock.monotonic)
        #: The callbacks registered with `following`: {token: {callback: expected permissions}}.
        self._listeners: dict[str, dict[Callable[[], None], Permissions]] = {}
        self._followers = KeyedTasks(self._follow, self._follow_failed)
        #: The tokens that are being looked up, each with an event that is set at the end.
        self._renewing: dict[str, asyncio.Event] = {}
        #: Tokens that changed during their lookup. The lookup's answer may be outdated.
        self._overtaken: set[str] = set()
        #: Tokens that are being looked up in advance, with no request waiting.
        self._prefetching: set[str] = set()
        #: Tokens to look up. Bounded, because each known token is queued at most once.
        self._renewals: asyncio.Queue[str] = asyncio.Queue()
        tokens.listeners.append(self._end_old_master)

    async def run(self) -> None:
        """Watch tokens for changes and renew their cached permissions, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._followers.run())
            group.create_task(supervise(self._renew_tokens, self._renewals_failed))

    async def _renew_tokens(self) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(self._renew(await self._renewals.get()))

    def _renewals_failed(self, error: Exception) -> None:
        """End all lookups as if no server had answered. The next request starts a new lookup."""
        for token, ended in self._renewing.items():
            if token in self._overtaken:
                self._cache.pop(token, None)
            elif cached := self._cache.get(token):
                self._cache[token] = replace(cached, down_until=self._clock.monotonic() + OUTAGE_S)
            ended.set()
        self._renewing.clear()
        self._overtaken.clear()
        self._prefetching.clear()
        self._renewals = asyncio.Queue()

    async def permissions(self, token: str, *, for_cache_hit: bool = False) -> Permissions:
        """Return the permissions of a token; "" is anonymous. Raises `TokenNotFound`, `Overloaded`.

        On a server that has stopped answering it raises `NotServing`.

        Set `for_cache_hit` if the permissions only guard a cached result that this token has
        already received. In an outage, such a call does not wait for a server as long as the
        token's views still answer.
        """
        began_s = time.perf_counter()
        try:
            return await self._resolve(token, for_cache_hit)
        finally:
            self._time_resolving((time.perf_counter() - began_s) * 1000)

    async def stale_permissions(self, token: str, *, for_cache_hit: bool = False) -> Permissions:
        """Like `permissions`, for a read that accepts stale data. Does not wait for a leader.

        A server without a leader may have missed that the token was revoked. So that server's
        answer is not cached, allows only reading, and is ignored if this agent has seen a later ACL
        change.
        """
        cached = self._cache.get(token)
        is_fresh = cached is not None and self._clock.monotonic() < cached.fresh_until
        policy = self._acl.down_policy
        extends = policy == "async-cache" or (for_cache_hit and policy == "extend-cache")
        is_cut_off = for_cache_hit and self._age_in_outage_s(token) is not None
        never_waits = is_cut_off or (cached is not None and extends)
        never_waits = never_waits or (policy != "deny" and self._is_unanswered(cached))
        if self._is_server or is_fresh or never_waits or self._tokens.is_recovery(token):
            return await self.permissions(token, for_cache_hit=for_cache_hit)
        try:
            async with asyncio.timeout(KNOWN_WAIT_S if self._may_extend(token) else None):
                found = await self._backend.read(ResolveToken(secret=token), _STALE, "")
        except TimeoutError:
            return await self.permissions(token)
        except Overloaded:
            raise
        except Unavailable as error:
            return self._while_down(token, error)
        if found.known_leader or found.index < self._acl_index:
            return await self.permissions(token)
        grant = found.value
        cached = self._cache.get(token)
        if (known := self._last_grant(token)) is not None and known[0] != grant:
            self.forget(token)
            self.grant_changes.publish(token)
        if grant is None or grant.is_expired(self._clock.wall() * 1000):
            raise TokenNotFound
        if policy == "deny":
            return self._while_down(token, NoLeader())
        if cached is not None and cached.grant == grant:
            return cached.permissions
        return CommonPermissions(self._compile(grant, token), _ONLY_READS)

    def prefetch(self, token: str, age_s_min: float = 0) -> None:
        """Look a token up in the background, so that it is known if an outage comes.

        The answer does not count as fresh: the token's next request still asks a server.
        """
        cached = self._cache.get(token)
        is_due = cached is None or self._clock.monotonic() >= cached.read_at + age_s_min
        if is_due and token not in self._renewing:
            self._prefetching.add(token)
            self._start_renewal(token)

    def last_permissions(self, token: str) -> Permissions:
        """Return the token's last known permissions, without asking a server."""
        if (found := self._last_grant(token)) is None:
            return NO_PERMISSIONS
        grant, at_s = found
        is_old = self._clock.monotonic() >= at_s + self._ttl_s(grant)
        is_denied = is_old and self._acl.down_policy == "deny"
        if is_denied or grant.is_expired(self._clock.wall() * 1000):
            return NO_PERMISSIONS
        if (cached := self._cache.get(token)) is not None:
            return cached.permissions
        return self._compile(grant, token)

    def grant_of(self, token: str) -> tuple[Grant, float] | None:
        """Return the token's cached grant and the monotonic time at which it was read, or None."""
        cached = self._cache.get(token)
        return None if cached is None else (cached.grant, cached.read_at)

    def _last_grant(self, token: str) -> tuple[Grant, float] | None:
        return self.grant_of(token) or self._stored_grant(token)

    def known_tokens(self) -> list[str]:
        """Return the tokens with a cached grant, the latest first."""
        return list(self._cache)[::-1]

    def implicit_tokens(self) -> list[str]:
        """Return the tokens used for DNS questions and for HTTP requests without a token."""
        return self._tokens.implicit()

    def forget(self, token: str) -> None:
        """Drop the cached permissions of a changed token, which invalidates its cached results.

        The new permissions are fetched at once, in case the servers are down at the next request.
        """
        was_cached = self._cache.pop(token, None) is not None
        if token in self._renewing:
            self._overtaken.add(token)
        elif was_cached:
            self._start_renewal(token)

    async def _resolve(self, token: str, for_cache_hit: bool) -> Permissions:
        if self._tokens.is_recovery(token):
            return self._master_permissions
        cached = self._cache.get(token)
        if cached is not None and not self._is_server:
            is_fresh = self._clock.monotonic() < cached.fresh_until
            if is_fresh or self._acl.down_policy == "async-cache":
                if not is_fresh:
                    self._start_renewal(token)
                self._count("acl.token.cache_hit")
                return self._unexpired(cached)
        if for_cache_hit and (known := await self._without_waiting(token, cached)) is not None:
            return known
        self._count("acl.token.cache_miss")
        try:
            if not self._may_extend(token):
                await self._look_up(token)
            elif not await self._is_renewed_soon(token):
                return self._while_slow(token)
        except Overloaded:
            # Clients can cause an overload on purpose, so it must not trigger the down policy.
            raise
        except Unavailable as error:
            return self._while_down(token, error)
        return self._unexpired(self._cache.get(token))

    def _may_extend(self, token: str) -> bool:
        """Whether the token's last known permissions may be used if a lookup is slow.

        On a server, this applies only after a restart, until it hears from a leader.
        """
        known = self._stored_grant(token) if self._is_server else self._last_grant(token)
        return known is not None and self._acl.down_policy != "deny"

    def _is_unanswered(self, cached: _CacheEntry | None) -> bool:
        return cached is not None and self._clock.monotonic() < max(
            cached.down_until, cached.slow_until
        )

    async def _is_renewed_soon(self, token: str) -> bool:
        """Look a known token up, and return whether a server answered quickly. If not, the lookup
        continues in the background.
        """
        is_unanswered = self._is_unanswered(self._cache.get(token))
        if is_unanswered and token in self._renewing:
            return False
        # Wait only briefly if the previous lookup got no answer, unless the down policy is `allow`,
        # where giving up early would grant extra rights.
        is_brief = is_unanswered and self._acl.down_policy != "allow"
        with suppress(TimeoutError):
            async with asyncio.timeout(OUTAGE_WAIT_S if is_brief else KNOWN_WAIT_S):
                await self._look_up(token)
                return True
        if (cached := self._cached_or_stored(token)) is None:  # the token was forgotten meanwhile
            await self._look_up(token)
            return True
        self._cache[token] = replace(cached, slow_until=self._clock.monotonic() + OUTAGE_S)
        self._start_renewal(token)
        return False

    def _while_slow(self, token: str) -> Permissions:
        """Return the permissions to use while a lookup is slow.

        A client can cause such a delay on purpose. So the down policy `allow` grants nothing extra
        until a lookup has really failed.
        """
        cached = self._cache[token]
        permissions = self._unexpired(cached)
        if self._clock.monotonic() < cached.down_until:
            return self._while_down(token, NoLeader())
        if self._acl.down_policy == "allow":
            permissions = CommonPermissions(permissions, _DOWN_ALLOWED)
            # With an accessor, `following` would report a change of permissions.
            permissions.accessor = ""
        return permissions

    def _cached_or_stored(self, token: str) -> _CacheEntry | None:
        """Return the cached grant, or else load the grant of the agent's last run into the cache.

        Call this only after no server has answered.
        """
        if token not in self._cache and (stored := self._stored_grant(token)):
            grant, at_s = stored
            self._cache[token] = _CacheEntry(grant, self._compile(grant, token), at_s, -math.inf)
        return self._cache.get(token)

    async def _without_waiting(self, token: str, cached: _CacheEntry | None) -> Permissions | None:
        """Return the token's permissions for a cached read, waiting at most briefly for a server.

        Returns None if the caller must do a normal lookup. The result never exceeds the token's
        last known permissions, even with the down policy "allow".
        """
        policy = self._acl.down_policy
        age_s = self._age_in_outage_s(token)
        if self._is_server or (age_s is None and (cached is None or policy != "extend-cache")):
            return None
        renewed = self._start_renewal(token)
        is_down = age_s or (cached is not None and self._clock.monotonic() < cached.down_until)
        has_ended = not is_down and await is_set_within(renewed, CACHE_HIT_WAIT_S)
        latest = self._cache.get(token)
        has_failed = latest is not None and self._clock.monotonic() < latest.down_until
        if has_ended and not has_failed:
            # If a server refused the lookup, the grant was not renewed, and no down policy applies.
            is_renewed = latest is not None and (cached is None or latest.read_at > cached.read_at)
            return self._unexpired(latest) if is_renewed else None
        if latest is None or policy == "deny":
            return None if age_s is None else self.last_permissions(token)
        return self._unexpired(latest)

    def _left_ms(self, cached: _CacheEntry | None) -> float:
        """Return the time until the token expires."""
        if cached is None or not cached.grant.expires_ms:
            return math.inf
        return cached.grant.expires_ms - self._clock.wall() * 1000

    def _unexpired(self, cached: _CacheEntry | None) -> Permissions:
        if cached is None or self._left_ms(cached) <= 0:
            raise TokenNotFound
        return cached.permissions

    def _while_down(self, token: str, error: Unavailable) -> Permissions:
        if self._is_server and isinstance(error, NotServing):
            raise error  # skip the down policy: the other servers may have deleted the token
        policy = self._acl.down_policy
        if self._log_limiter.allows():
            logger.warning("cannot resolve tokens: down_policy=%s error=%s", policy, error)
        if policy == "allow":
            return _DOWN_ALLOWED
        if policy == "deny" or (cached := self._cached_or_stored(token)) is None:
            return NO_PERMISSIONS
        return self._unexpired(cached)

    # Asking servers

    async def _look_up(self, token: str, index: int = 0) -> int:
        """Read the token's grant from a server, cache it, and return the index of the answer.

        If `index` is given, the read blocks until that index is passed. If the grant comes from a
        server without a leader, this also raises `NoLeader`, so that the down policy applies.
        """
        query = ResolveToken(secret=token)
        wait_ms = int(max(0, min(WAIT_MS, self._left_ms(self._cache.get(token))))) + 1
        mode: ReadMode = "stale" if self._is_server else "default"
        options = ReadOptions(mode=mode, min_index=index, wait_ms=wait_ms)
        found = await self._backend.read(query, options, "")
        grant = found.value
        self._acl_index = max(self._acl_index, found.index)
        try:
            if self._is_server and grant is None:  # this server may not have a new token yet
                grant = (await self._backend.read(query, ReadOptions(), "")).value
        finally:
            self._keep(token, grant)
        if found.value is not None and not found.known_leader:
            raise NoLeader
        return found.index or 1

    def _start_renewal(self, token: str) -> asyncio.Event:
        if token not in self._renewing:
            self._renewing[token] = asyncio.Event()
            self._renewals.put_nowait(token)
        return self._renewing[token]

    async def _renew(self, token: str) -> None:
        self._overtaken.discard(token)
        try:
            await self._look_up(token)
        except RegistryError as error:  # the next request tries again
            is_outage = isinstance(error, Unavailable) and not isinstance(error, Overloaded)
            if cached := self._cache.get(token):
                until_s = self._clock.monotonic() + OUTAGE_S if is_outage else -math.inf
                self._cache[token] = replace(cached, down_until=until_s, slow_until=-math.inf)
        if token in self._overtaken:  # the token changed during the lookup
            self._cache.pop(token, None)
            self._renewals.put_nowait(token)
        else:
            self._prefetching.discard(token)
            self._renewing.pop(token).set()

    def _keep(self, token: str, grant: Grant | None) -> None:
        before = self._cache.pop(token, None)
        if grant is not None:
            self._cache[token] = self._renewed(token, grant, before)
        if before and before.grant == grant:
            self.confirmations.publish(token)
        elif before or grant or self._stored_grant(token):
            self.grant_changes.publish(token)

    def _renewed(self, token: str, grant: Grant, before: _CacheEntry | None) -> _CacheEntry:
        permissions = (
            before.permissions if before and before.grant == grant else self._compile(grant, token)
        )
        now_s = self._clock.monotonic()
        fresh_until = now_s + self._ttl_s(grant)
        if token in self._prefetching:
            fresh_until = before.fresh_until if before else -math.inf
        return _CacheEntry(grant, permissions, now_s, fresh_until)

    def _ttl_s(self, grant: Grant) -> float:
        acl = self._acl
        role_ttl_ns = acl.role_ttl_ns if grant.has_roles else math.inf
        return min(acl.token_ttl_ns, acl.policy_ttl_ns, role_ttl_ns) / SECOND

    def _compile(self, grant: Grant, token: str) -> Permissions:
        default_policy = "deny" if grant.denies_by_default else self._acl.default_policy
        permissions = permissions_of(grant, default_policy, self._datacenter)
        return (
            permissions
            if self._used_permissions is None
            else self._used_permissions.watched(permissions, token)
        )

    # Watching tokens for changes

    @contextmanager
    def following(
        self, token: str, permissions: Permissions, changed: Callable[[], None]
    ) -> Iterator[None]:
        """Call `changed`, once or more, if the token no longer has `permissions` during the block.

        This does not wait for a TTL. All listeners of one token share one blocking read.
        """
        if token not in self._listeners:
            self._listeners[token] = {}
            self._update_followers()
        listeners = self._listeners[token]
        listeners[changed] = permissions
        if (
            (cached := self._cache.get(token))
            and permissions.accessor
            and cached.permissions is not permissions
        ):
            changed()
        try:
            yield
        finally:
            del listeners[changed]
            if not listeners:
                del self._listeners[token]
                self._update_followers()

    def _update_followers(self) -> None:
        self._followers.replace(
            {each: each for each in self._listeners if not self._tokens.is_recovery(each)}
        )

    def _end_old_master(self) -> None:
        self._update_followers()
        for token, listeners in self._listeners.items():
            if self._master_permissions in listeners.values() and not self._tokens.is_recovery(
                token
            ):
                self._announce(token, NO_PERMISSIONS)

    async def _follow(self, token: str) -> None:
        index = 0
        while True:
            permissions = NO_PERMISSIONS
            with suppress(RegistryError):
                try:
                    seen, index = index, 0
                    index = await self._look_up(token, seen)
                    permissions = self._unexpired(self._cache.get(token))
                except Unavailable as error:
                    permissions = self._while_down(token, error)
            self._announce(token, permissions)
            if not index or permissions is NO_PERMISSIONS:
                await pause(self._clock, RETRY_S)

    def _follow_failed(self, token: str, error: Exception) -> None:
        """Apply the down policy to the token's listeners, which would miss its revocation."""
        permissions = NO_PERMISSIONS
        with suppress(TokenNotFound):
            permissions = self._while_down(token, Unavailable("a background task has failed"))
        self._announce(token, permissions)

    def _announce(self, token: str, permissions: Permissions) -> None:
        for changed, relied_on in self._listeners.get(token, {}).items():
            if relied_on is not permissions:
                changed()


class PrefetchTokens(msgspec.Struct, frozen=True):
    """A `SyncStep` that looks tokens up in advance, in case their first use is in an outage."""

    resolver: TokenResolver
    of_heartbeats: Callable[[], Iterable[str]]

    async def before_sync(self) -> None:
        for token in self.resolver.implicit_tokens():
            self.resolver.prefetch(token)
        for token in self.of_heartbeats():
            self.resolver.prefetch(token, PREFETCH_INTERVAL_S)

    async def after_sync(self) -> None:
        pass


def _master_permissions(node: str) -> Permissions:
    return Permissions(
        (
            AclRule("agent", node, False, "write", "agent master token"),
            AclRule("node", "", True, "read", "agent master token"),
        )
    )
