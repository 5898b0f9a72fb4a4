"""Waits for conditions without an event. `registry.testing.process.wait_until` needs no loop."""

import asyncio
import inspect
from collections.abc import Callable
from contextlib import suppress

from registry.testing.last_seen import LastSeen

_LAST_TRY_S = 1.0


async def until(condition: Callable[[], object], what: str = "", *, seconds: float = 30.0) -> None:
    """Poll a condition, which may be async.

    On timeout, raises AssertionError with `what`, and with the values that the last try saw.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while not await _value_of(result := condition()):  # noqa: ASYNC110
                # An async condition usually sends a request.
                await asyncio.sleep(0.02 if inspect.isawaitable(result) else 0.002)
            return
    seen = LastSeen(condition)
    with suppress(TimeoutError), seen.tracing():
        async with asyncio.timeout(_LAST_TRY_S):
            if await _value_of(condition()):
                return
    raise AssertionError(f"not within {seconds:g} s: {what or condition}{seen}")


async def _value_of(result: object) -> object:
    return await result if inspect.isawaitable(result) else result
