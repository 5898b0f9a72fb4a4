"""Ends blocking requests and streamed responses when the permissions of their token change."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Protocol

from registry.acl.permissions import Permissions
from registry.agent.protocols import PermissionsSource


class PermissionsChanged(Exception):
    """Aborts a stream whose token has changed, so that the client sees that it is incomplete."""


class TokenHolder(Protocol):
    """An object that makes requests with a token. `resolver` is None without access control."""

    @property
    def token(self) -> str: ...
    @property
    def resolver(self) -> PermissionsSource | None: ...


class _Interrupter:
    """Cancels the block of `interruptible` once the permissions have changed."""

    def __init__(self) -> None:
        self.has_changed = False
        self._limit: asyncio.Timeout | None = None

    def __call__(self) -> None:
        self.has_changed = True
        if self._limit is not None and not self._limit.expired():
            self._limit.reschedule(0)

    @asynccontextmanager
    async def interruptible(self) -> AsyncIterator[None]:
        limit = asyncio.timeout(0 if self.has_changed else None)
        try:
            async with limit as self._limit:
                yield
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            self._limit = None


@contextmanager
def _following(holder: TokenHolder, permissions: Permissions) -> Iterator[_Interrupter]:
    interrupter = _Interrupter()
    if holder.resolver is None:
        yield interrupter
    else:
        with holder.resolver.following(holder.token, permissions, interrupter):
            yield interrupter


@asynccontextmanager
async def until_permissions_change(
    holder: TokenHolder, permissions: Permissions
) -> AsyncIterator[None]:
    """End the block, without an error, when the holder's token no longer has `permissions`."""
    with _following(holder, permissions) as interrupter:
        async with interrupter.interruptible():
            yield


async def while_permissions_last(
    holder: TokenHolder, permissions: Permissions, parts: AsyncIterator[bytes], *, is_feed: bool
) -> AsyncIterator[bytes]:
    """Yield the parts of a stream until the holder's token no longer has `permissions`.

    A feed, such as the live log, then ends normally. Any other stream would be incomplete, so it
    raises `PermissionsChanged`.
    """
    try:
        with _following(holder, permissions) as interrupter:
            while True:
                part = None
                async with interrupter.interruptible():
                    part = await anext(parts, None)
                if interrupter.has_changed and not is_feed:
                    raise PermissionsChanged
                if part is None or interrupter.has_changed:
                    return
                yield part
    finally:
        if isinstance(parts, AsyncGenerator):
            await parts.aclose()
