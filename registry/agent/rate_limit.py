"""`limits.rpc_rate`: limits the requests that an agent sends to the servers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from registry.agent.facade import Backend
from registry.errors import Overloaded
from registry.server.rpc.calls import Call
from registry.state.base import Command, Query, ReadOptions, ReadResult

T = TypeVar("T")


class RateLimit:
    """Token bucket: `rate` requests per second and `burst` at once; a negative rate means no
    limit."""

    def __init__(self, rate: float, burst: int, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.configure(rate, burst)

    def configure(self, rate: float, burst: int) -> None:
        self._rate, self._burst = rate, burst
        self._tokens = float(burst)
        self._counted_at = self._clock()

    def take(self) -> None:
        """Count one request. Raises `Overloaded` if the limit is exceeded."""
        if self._rate < 0:
            return
        now = self._clock()
        self._tokens = min(self._burst, self._tokens + (now - self._counted_at) * self._rate)
        self._counted_at = now
        if self._tokens < 1:
            raise Overloaded("rpc rate limit exceeded")
        self._tokens -= 1


@dataclass(frozen=True, slots=True)
class LimitedBackend:
    """Applies the limit to the HTTP and DNS requests of a server, which need no RPC."""

    backend: Backend
    limit: RateLimit

    def acting_as(self, token: str) -> Backend:
        return LimitedBackend(self.backend.acting_as(token), self.limit)

    async def write(self, command: Command) -> Any:
        self.limit.take()
        return await self.backend.write(command)

    async def read(self, query: Query, options: ReadOptions) -> ReadResult:
        self.limit.take()
        return await self.backend.read(query, options)

    async def ask(self, call: Call[T]) -> T:
        self.limit.take()
        return await self.backend.ask(call)

    def statistics(self) -> dict[str, dict[str, str]]:
        return self.backend.statistics()
