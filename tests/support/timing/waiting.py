"""Waits for conditions without an event. `registry.testing.process.wait_until` needs no loop."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable


async def until(condition: Callable[[], object], what: str = "", *, seconds: float = 30.0) -> None:
    """Poll a condition, which may be async. Raises AssertionError with `what` on timeout."""
    try:
        async with asyncio.timeout(seconds):
            while True:
                holds = condition()
                pause_s = 0.002
                if inspect.isawaitable(holds):
                    holds, pause_s = await holds, 0.02  # such a condition usually sends a request
                if holds:
                    return
                await asyncio.sleep(pause_s)
    except TimeoutError:
        raise AssertionError(f"not within {seconds:g} s: {what or condition}") from None
