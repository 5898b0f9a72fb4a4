"""A server as the backend of its own front ends, to which the rate limits apply."""

import time
from collections.abc import Coroutine
from typing import Any

from registry.agent.rate_limit import EXCEEDED, RateLimit, RequestLimits
from registry.agent.telemetry.metrics import Metrics
from registry.calls.base import Call
from registry.config.values import AgentConfig
from registry.errors import Overloaded
from registry.server.server import Server
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused


class LimitedServer:
    """Implements `registry.agent.protocols.Backend`. Requests may also raise `RateLimited`.

    The methods return the server's coroutine: a second coroutine would slow down each read.
    """

    def __init__(
        self, server: Server, config: AgentConfig, request_limits: RequestLimits, metrics: Metrics
    ) -> None:
        self.limit = RateLimit(config.limits.rpc_rate, config.limits.rpc_max_burst, time.monotonic)
        self._server = server
        self._request_limits = request_limits
        self._metrics = metrics
        self._count = metrics.counter("client.rpc").add

    def write[T](self, command: Command[T], token: str) -> Coroutine[Any, Any, T | Refused]:
        self._apply_rate_limit(command, "")
        return self._server.write(command, token)

    def read[T](
        self, query: Query[T], options: ReadOptions, token: str
    ) -> Coroutine[Any, Any, ReadResult[T]]:
        self._apply_rate_limit(query, options.mode)
        return self._server.read(query, options, token)

    def ask[T](self, call: Call[T], token: str) -> Coroutine[Any, Any, T]:
        self._apply_rate_limit(call, "")
        return self._server.ask(call, token)

    def statistics(self) -> dict[str, dict[str, str]]:
        return self._server.statistics()

    def _apply_rate_limit(self, request: object, consistency: str) -> None:
        self._count(1)
        if self.limit.is_on and not self.limit.allows():
            self._metrics.count("client.rpc.exceeded")
            raise Overloaded(EXCEEDED)
        if self._request_limits.is_on:
            self._server.apply_rate_limit(request, consistency)
