"""Rate limits: `limits.rpc_rate` for what an agent sends, `request_limits` for what a server takes.

Neither limit applies to a server's own tasks, to consensus or to gossip.
"""

import logging
from collections.abc import Callable
from typing import NamedTuple

from registry.calls.base import Call
from registry.config.values import RequestLimitsConfig
from registry.errors import LeaderRateLimited, Overloaded, RateLimited
from registry.state.base import Command, Query
from registry.values.telemetry.recorder import Recorder

logger = logging.getLogger("registry.server")

#: As in Consul, the allowed burst is this many seconds' worth of requests.
BURST_S = 10

EXCEEDED = "rpc rate limit exceeded"


class RateLimit:
    """Token bucket: `rate` requests per second and `burst` at once; a negative rate means no
    limit."""

    def __init__(self, rate: float, burst: float, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.configure(rate, burst)

    def configure(self, rate: float, burst: float) -> None:
        self._rate, self._burst, self.is_on = rate, burst, rate >= 0
        self._tokens = float(burst)
        self._counted_at = self._clock()

    def allows(self) -> bool:
        """Return whether the limit allows one more request, and if so, count that request."""
        if not self.is_on:
            return True
        now = self._clock()
        self._tokens = min(self._burst, self._tokens + (now - self._counted_at) * self._rate)
        self._counted_at = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    def take(self) -> None:
        """Count one request. Raises `Overloaded` if the limit is exceeded."""
        if not self.allows():
            raise Overloaded(EXCEEDED)


class Operation(NamedTuple):
    name: str
    is_write: bool


def limited_operation(request: object) -> Operation | None:
    """Return the request's name and whether it is a write, or None if it is never rate limited."""
    if isinstance(request, Command | Query) and request.is_rate_limited:
        return Operation(request.rpc_name or type(request).__name__, isinstance(request, Command))
    if isinstance(request, Call) and request.rpc_name:
        return Operation(request.rpc_name, request.is_write)
    return None


class RequestLimits:
    """The limits of one server for reads and for writes."""

    def __init__(
        self, config: RequestLimitsConfig, recorder: Recorder, clock: Callable[[], float]
    ) -> None:
        self._recorder = recorder
        self._clock = clock
        self._use(config)

    def configure(self, config: RequestLimitsConfig) -> None:
        if config != self._config:
            self._use(config)

    def _use(self, config: RequestLimitsConfig) -> None:
        self._config, self.is_on = config, config.mode != "disabled"
        self._reads, self._writes = (
            RateLimit(rate, max(rate * BURST_S, 1) if rate > 0 else 0, self._clock)
            for rate in (config.read_rate, config.write_rate)
        )

    def apply_rate_limit(self, request: object, consistency: str, is_leader: bool) -> None:
        """Count a command, query or call. Raises `RateLimited` if the limit is enforced."""
        mode = self._config.mode
        if not self.is_on or (operation := limited_operation(request)) is None:
            return
        if (self._writes if operation.is_write else self._reads).allows():
            return
        name = operation.name
        limit_type = "global/write" if operation.is_write else "global/read"
        self._recorder.count("rpc.rate_limit.exceeded", limit_type=limit_type, op=name, mode=mode)
        text = "RPC exceeded allowed rate limit: rpc=%s limit_type=%s limit_enforced=%s"
        logger.debug(text, name, limit_type, str(mode == "enforcing").lower())
        if mode == "enforcing":
            needs_leader = operation.is_write or consistency == "consistent"
            raise LeaderRateLimited if is_leader and needs_leader else RateLimited
