"""Ends waits and endless answers when the rights of their token change."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING

from registry.acl.rights import Rights

if TYPE_CHECKING:
    from registry.agent.facade import AgentFacade


class _Interrupter:
    """Cancels the block of `interruptible` once the rights have changed."""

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
def _following(agent: AgentFacade, rights: Rights) -> Iterator[_Interrupter]:
    interrupter = _Interrupter()
    if agent.resolver is None:
        yield interrupter
    else:
        with agent.resolver.following(agent.token, rights, interrupter):
            yield interrupter


@asynccontextmanager
async def until_rights_change(agent: AgentFacade, rights: Rights) -> AsyncIterator[None]:
    """End the block, without an error, when the facade's token no longer has `rights`."""
    with _following(agent, rights) as interrupter:
        async with interrupter.interruptible():
            yield


async def while_rights_last(
    agent: AgentFacade, rights: Rights, parts: AsyncIterator[bytes]
) -> AsyncIterator[bytes]:
    """Yield the parts of a stream until the facade's token no longer has `rights`."""
    try:
        with _following(agent, rights) as interrupter:
            while True:
                part = None
                async with interrupter.interruptible():
                    part = await anext(parts, None)
                if part is None or interrupter.has_changed:
                    return
                yield part
    finally:
        if isinstance(parts, AsyncGenerator):
            await parts.aclose()
