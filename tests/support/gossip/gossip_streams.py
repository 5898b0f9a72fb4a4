"""Passes the messages of streams to a gossip core at once, where the shell takes several steps."""

from collections.abc import Generator

from registry.membership.pool_core import PoolCore
from registry.membership.swim.core import SwimCore


def receive_stream_request(core: SwimCore | PoolCore, data: bytes, now_ms: float) -> bytes | None:
    """Handle a request; returns the response or None."""
    swim = _swim_at(core, now_ms)
    answer = result_of(swim.handle_request(swim.read_stream(data)))
    return answer.encode() if answer is not None else None


def result_of[T](steps: Generator[None, None, T]) -> T:
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


def stream_reply(core: SwimCore | PoolCore, token: int, data: bytes | None, now_ms: float) -> None:
    """Handle a reply, which is b"" if no message came and None if the stream failed."""
    swim = _swim_at(core, now_ms)
    list(swim.handle_reply(token, swim.read_stream(data)))


def _swim_at(core: SwimCore | PoolCore, now_ms: float) -> SwimCore:
    core.at(now_ms)
    return core.swim if isinstance(core, PoolCore) else core
