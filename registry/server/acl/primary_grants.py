"""Finds the grants of tokens on a server outside the primary datacenter.

The server's own state has local tokens, and with token replication also global ones. For each other
token the server asks the primary, and keeps the answer for a TTL. While the primary does not
answer, `down_policy` decides:

    deny            no permissions
    allow           what `default_policy = "allow"` gives without a token
    extend-cache    the last answer, however old; no permissions without one
    async-cache     the same, and an old answer is also used while it is being renewed

A server with replicated tokens needs no down policy: a token that it lacks is unknown.

The primary reports which cached answers are outdated (`revalidation`). The server asks about these
tokens again, and no down policy uses an outdated answer.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from registry.characters import is_printable
from registry.errors import Overloaded, PermissionDenied, RegistryError, Unavailable
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import shielded
from registry.server.acl.revalidation import Revalidation, TokenStore
from registry.server.acl.settings import AclSettings
from registry.state.acl.grants import (
    PERMISSIONS_TOPIC,
    PROOFS_MAX,
    Grant,
    ResolveToken,
    grant_of,
    token_digest,
)
from registry.state.acl.tables import token_with_secret
from registry.state.base import ReadOptions
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic
from registry.values.acl import ANONYMOUS_SECRET
from registry.values.sizes.bounded_dict import BoundedDict

logger = logging.getLogger("registry.server.acl")

#: Most answers of the primary that are cached. Unknown tokens are not cached, so that guessing
#: cannot push out valid ones.
CACHED_MAX: Final = PROOFS_MAX
#: Tokens that may wait for the primary at once. Requests with further tokens are refused.
ASKED_MAX: Final = 256
#: The primary counts as down if an answer takes longer than this. An election there usually ends
#: within this time.
TIMEOUT_S: Final = 5.0

#: The `fresh_until_s` of an answer that the primary has reported as outdated.
_OUTDATED: Final = -math.inf


class _Answer(NamedTuple):
    grant: Grant
    digest: bytes  # the `token_digest` of the secret
    fresh_until_s: float

    @property
    def is_outdated(self) -> bool:
        return self.fresh_until_s == _OUTDATED


class PrimaryGrants:
    """Finds the rules of tokens in a secondary datacenter, and caches the primary's answers.

    Await `refresh` before each `find`. `run` must be running: it makes the calls to the primary.
    """

    def __init__(
        self,
        settings: AclSettings,
        machine: StateMachine,
        primary: TokenStore,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._reader = machine.reader
        self._primary = primary
        self._now_s = now_s
        #: Secret -> the primary's answer.
        self._cache = BoundedDict[str, _Answer](CACHED_MAX)
        self._revalidation = Revalidation(primary, self._held_grants, self._mark_outdated)
        self._has_outdated = asyncio.Event()
        #: Token secrets known to be in the local state. This saves two reads in each request.
        self._stored: set[str] = set()
        self._asked: dict[str, asyncio.Future[RegistryError | None]] = {}
        self._to_ask: asyncio.Queue[str] = asyncio.Queue(ASKED_MAX)
        #: The failure of the last lookup, or None if the primary answered.
        self._failure: Exception | None = None
        #: The error that has ended the task of the lookups, until that task starts again.
        self._task_error: Exception | None = None
        machine.topics.listen(self._note_changes)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(supervise(self._look_up_tokens, self._lookups_failed))
            group.create_task(supervise(self._revalidation.run))
            group.create_task(supervise(self._renew_outdated))

    def _held_grants(self) -> dict[bytes, Grant]:
        return {each.digest: each.grant for each in self._cache.values() if not each.is_outdated}

    def _mark_outdated(self, digests: set[bytes]) -> None:
        # The answers stay until their lookup ends. Otherwise a running request would not find a
        # token whose policy has only changed.
        for secret, answer in list(self._cache.items()):
            if answer.digest in digests:
                self._cache[secret] = answer._replace(fresh_until_s=_OUTDATED)
        self._has_outdated.set()

    async def _renew_outdated(self) -> None:
        """Fetch the new rules now, in case the primary is down at the token's next request."""
        while True:
            await self._has_outdated.wait()
            self._has_outdated.clear()
            for secret in list(filter(self._is_outdated, self._cache)):
                with suppress(RegistryError):  # the token's next request asks again
                    await self.refresh(secret)

    def _is_outdated(self, secret: str) -> bool:
        return secret in self._cache and self._cache[secret].is_outdated

    def _lookups_failed(self, error: Exception) -> None:
        """Apply the down policy to all lookups until the task starts again."""
        self._task_error = error
        for secret, answered in self._asked.items():
            self._failed(secret, error)
            answered.set_result(None)
        self._asked.clear()
        self._to_ask = asyncio.Queue(ASKED_MAX)

    async def _look_up_tokens(self) -> None:
        self._task_error = None
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(self._look_up(await self._to_ask.get()))

    def is_stored(self, secret: str) -> bool:
        """Whether the token can be resolved from this server's state, without the primary."""
        if secret not in self._stored:
            token = token_with_secret(self._reader, secret or ANONYMOUS_SECRET)
            # With replication off, a stored global token is a leftover, and may have been revoked
            # since.
            if token is None or not (token.local or self._settings.replicates_tokens):
                return False
            if len(self._stored) < CACHED_MAX:
                self._stored.add(secret)
        return True

    def find(self, secret: str) -> Grant | None:
        if self.is_stored(secret):
            return grant_of(self._reader, secret)
        if secret in self._cache:
            return self._cache[secret].grant
        if self._failure is None or not is_printable(secret) or self.is_stored(ANONYMOUS_SECRET):
            return None
        return Grant("", down_policy="allow" if self._settings.down_policy == "allow" else "deny")

    async def find_confirmed(self, secret: str) -> Grant | None:
        """Return the rules of a token from this server's state, or else from the primary.

        Raises `PermissionDenied` if the primary does not answer, whatever the down policy is.
        """
        if self.is_stored(secret):
            return grant_of(self._reader, secret)
        if not is_printable(secret):
            return None
        try:
            async with asyncio.timeout(TIMEOUT_S):
                found = await self._primary.read(ResolveToken(secret=secret), ReadOptions(), "")
        except (Unavailable, TimeoutError) as error:
            raise PermissionDenied(
                "Permission denied: this server does not store the token, and the primary "
                "datacenter does not answer"
            ) from error
        return None if found.value is None or found.value.local else found.value

    async def refresh(self, secret: str, *, waits: bool = True) -> None:
        """Ask the primary about a token that is not stored, unless the last answer is fresh."""
        cached = None if self._is_outdated(secret) else self._cache.get(secret)
        if (cached is not None and self._now_s() < cached.fresh_until_s) or not is_printable(
            secret
        ):
            return
        if self._task_error is not None:
            self._failed(secret, self._task_error)
            return
        if secret not in self._asked:
            if len(self._asked) >= ASKED_MAX:
                if not waits:
                    return
                raise Overloaded(
                    "too many tokens are waiting for the primary datacenter; retry later"
                )
            self._asked[secret] = asyncio.get_running_loop().create_future()
            self._to_ask.put_nowait(secret)
        policy = self._settings.down_policy
        # If the primary does not answer, do not make every request wait for the timeout.
        is_silent = policy == "extend-cache" and isinstance(self._failure, TimeoutError)
        if cached is not None and (policy == "async-cache" or is_silent):
            return
        if waits and (error := await shielded(self._asked[secret])):
            raise error

    async def _look_up(self, secret: str) -> None:
        refusal = None
        try:
            async with asyncio.timeout(TIMEOUT_S):
                found = await self._primary.read(ResolveToken(secret=secret), ReadOptions(), "")
            self._keep(secret, found.value)
        except (RegistryError, TimeoutError) as error:
            # Clients can cause an overload on purpose, so an overload must not trigger the down
            # policy.
            if isinstance(error, Unavailable) and not isinstance(error, Overloaded):
                self._failed(secret, error)
            elif isinstance(error, RegistryError):
                refusal = error
            else:
                self._failed(secret, TimeoutError(f"no answer in {TIMEOUT_S:g} s"))
        self._asked.pop(secret).set_result(refusal)

    def _keep(self, secret: str, grant: Grant | None) -> None:
        self._failure = None
        before = self._cache.pop(secret, None)
        # A local token of the primary is not valid here.
        if grant is None or grant.local or self.is_stored(secret):
            return
        ttl_s = self._settings.ttl_with_roles_s if grant.has_roles else self._settings.ttl_s
        self._cache[secret] = _Answer(grant, token_digest(secret), self._now_s() + ttl_s)
        if before is None or before.is_outdated or before.grant != grant:
            self._revalidation.has_new_grants.set()

    def _failed(self, secret: str, error: Exception) -> None:
        policy = self._settings.down_policy
        if self._failure is None:
            logger.warning(
                "cannot resolve tokens in the primary datacenter: down_policy=%s error=%s",
                policy,
                error,
            )
        self._failure = error
        if policy in ("allow", "deny") or self._is_outdated(secret):
            self._cache.pop(secret, None)

    def _note_changes(self, topics: frozenset[Topic]) -> None:
        if PERMISSIONS_TOPIC in topics or ALL in topics:
            self._stored.clear()
            if self._settings.replicates_tokens:
                # Drop cached answers for tokens that are now replicated. They would outlive the
                # token's deletion.
                for secret in list(filter(self.is_stored, self._cache)):
                    del self._cache[secret]
