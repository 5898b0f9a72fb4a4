"""Decides whether an HTTP request starts now, starts later, or is refused.

A connection and the middleware see only its `Admission`. Behind that are three limits:

* An address may have only so many connections (`ConnectionLimit`).
* One iteration of the event loop parses only so many packets (`registry.runtime.pacing.bursts`).
* A request starts when its *lane*, the queue for its urgency, has room
  (`registry.runtime.pacing.admission`).
"""

import asyncio
import re
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from registry.runtime.fairness.fair_queue import Flow, Ticket
from registry.runtime.fairness.flow_keys import FlowKey
from registry.runtime.fairness.priority import HIGH_PRIORITY_BYTES_MAX, Priority
from registry.runtime.listener import Accepted
from registry.runtime.pacing.admission import Lane, Lanes
from registry.runtime.pacing.bursts import WAITING_MAX, BurstQueue

#: Path prefixes that get priority under load, because losing such a request would end a session, an
#: instance or the agent itself.
HIGH_PRIORITY_PATHS: Final = (
    "/v1/status/",
    "/v1/session/renew/",
    "/v1/lease/renew",
    *(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update")),
)

#: How many connections an address may have beyond its limit, if they have sent nothing yet or are
#: waiting for their 429 response. Above this number, the oldest of them is closed.
REFUSED_AT_ONCE_MAX: Final = 64

#: TCP cannot tell a half-close from a disconnect. If a client ends its input this soon after its
#: request, we assume that it still wants the response.
HALF_CLOSE_S: Final = 0.1

_HIGH_PRIORITY_REQUEST: Final = re.compile(
    rb"[A-Z]++ (?:%b)" % "|".join(HIGH_PRIORITY_PATHS).encode()
)
_BLOCKS: Final = re.compile(rb"(?:^|&)(?:index=[1-9]|hash=\w|wait=\d)")
_SETS_APART: Final = re.compile(rb"(?:^|&)((?:token|dc)=[^&]*|stale|cached)")

Step = Callable[[], object]


@dataclass(slots=True)
class ConnectionLimit:
    """Counts connections by client address, HTTP and HTTPS together. Unix sockets have no limit.

    A connection counts here from its first request, so silent ones do not lock their address out.
    """

    maximum: int  # 0 or less: no limit; may change at run time
    counts: Counter[str] = field(default_factory=Counter)

    def enter(self, address: str) -> int:
        """Count a connection. Return 0 if it is allowed, else how many the address now has."""
        self.counts[address] += 1
        count = self.counts[address]
        return count if address and 0 < self.maximum < count else 0

    def leave(self, address: str) -> None:
        self.counts[address] -= 1
        if not self.counts[address]:
            del self.counts[address]

    def refusal(self, count: int) -> str:
        return (
            f"Too many connections from this address: {count} are open, "
            f"the limit is {self.maximum} (limits.http_max_conns_per_client)"
        )

    def opening_max(self) -> int:
        """Return the limit per address for connections that have no accepted request yet.

        0 means no limit.
        """
        return self.maximum + REFUSED_AT_ONCE_MAX if self.maximum > 0 else 0


class Admission:
    """Applies the connection limit to one connection, and queues or refuses its requests."""

    def __init__(
        self, limit: ConnectionLimit, bursts: BurstQueue, lanes: Lanes, accepted: Accepted
    ) -> None:
        self._limit = limit
        self._bursts = bursts
        self._lanes = lanes
        self._accepted = accepted
        #: Whether the connection was accepted within the limit of its address, and may stay open.
        self.is_established = False
        self._has_spoken = self._is_counted = False
        self._over_limit = 0
        #: Whether the first request is `HIGH_PRIORITY_PATHS`, and so skips the connection limit and
        #: the pacing.
        self._is_probe = False
        self._entered: tuple[Lane, Flow] | None = None
        self._ticket: Ticket | None = None  # the request's place in a queue; kept until `leave`
        self._verdict: asyncio.Future[bool] | None = None  # whether the queued request may run
        self._half_closes_until_s = 0.0
        #: Whether the last request was a blocking read.
        self.is_blocking = False

    def pace(self, step: Step, packet: bytes = b"") -> None:
        """Call `step` now, or later if many connections are busy. `packet` is its input, if any."""
        if not self._is_counted:
            is_first = not self._has_spoken
            self._has_spoken = True
            if b"\r\n\r\n" in packet:
                self._count()  # the head is complete, so the connection must not look idle
                if is_first and _HIGH_PRIORITY_REQUEST.match(packet):
                    self._is_probe = True
                    step()
                    return
        if len(self._bursts.waiting) > WAITING_MAX:
            self._lanes[Priority.NORMAL].yield_to_input()
        self._bursts.run(step)

    def establish(self) -> str:
        """Apply the connection limit at the first request. Return the error text, or ""."""
        if not self._is_counted:
            self._count()
        is_refused = self._over_limit and not self._is_probe
        return self._limit.refusal(self._over_limit) if is_refused else ""

    def _count(self) -> None:
        self._is_counted = True
        self._over_limit = self._limit.enter(self._accepted.peer[0])
        if not self._over_limit:
            self.is_established = True
            self._accepted.establish()

    async def enter(
        self, method: str, pattern: str, query: bytes, headers: Mapping[str, str], body_bytes: float
    ) -> bool:
        """Wait until a request may run. Return False if it is refused.

        Call `leave` when the request ends. `pattern` is the path pattern of the endpoint, or "" for
        the route of a plugin.
        """
        priority = priority_of(method, pattern, query, body_bytes)
        lane = self._lanes[priority]
        flow = flow_of(self._accepted.caller, method, pattern, query, headers)
        # Refuse at once if this kind of request (the flow) is being shed. Plugin routes are exempt:
        # they all share one flow, so one busy route would shut out the others.
        if pattern and lane.refuses(flow):
            return False
        self._entered = lane, flow
        self._ticket = lane.enter(flow, self._decide, self._refuse)
        self.allow_half_close()
        self.is_blocking = priority is Priority.BLOCKING
        if self._bursts.has_ended:
            self.start_now()
        elif self._ticket is None:
            await asyncio.sleep(0)  # the lane measures what requests cost in the next iteration
        else:
            self._verdict = asyncio.Future()
            return await self._verdict
        return True

    def _decide(self, *, may_run: bool = True) -> None:
        """Wake the request if it waits in a queue, and has not been cancelled."""
        if self._verdict is not None and not self._verdict.done():
            self._verdict.set_result(may_run)

    def _refuse(self) -> None:
        self.leave(was_refused=True)
        self._decide(may_run=False)

    def allow_half_close(self) -> None:
        """Treat an end of input within `HALF_CLOSE_S` as a half-close."""
        self._half_closes_until_s = time.monotonic() + HALF_CLOSE_S

    def leave(self, *, was_refused: bool = False) -> None:
        """Remove the request from its queue or lane. Set `was_refused` if overload refused it."""
        if self._ticket is not None:
            self._ticket.withdraw()
            self._ticket = None
        if self._entered is not None:
            (lane, flow), self._entered = self._entered, None
            lane.leave(flow, was_refused=was_refused)

    def is_half_close(self) -> bool:
        """Whether a client that ends its input now still waits for the response."""
        # Under overload, the client may have given up before its connection was accepted.
        if (ticket := self._waiting()) and ticket.queue.is_overloaded:
            return False
        return time.monotonic() < self._half_closes_until_s

    def give_up(self) -> bool:
        """Refuse the request of a client that has left. Return False if none was waiting."""
        if ticket := self._waiting():
            self.leave(was_refused=ticket.queue.is_overloaded)
            ticket.refuse()
        return ticket is not None

    def start_now(self) -> None:
        """Start a queued request now, because a stopping server waits only for started requests."""
        if ticket := self._waiting():
            ticket.withdraw()
            ticket.start()

    def _waiting(self) -> Ticket | None:
        ticket = self._ticket
        return ticket if ticket is not None and ticket in ticket.queue.tickets else None

    def close(self) -> None:
        """Call this when the connection is lost."""
        self._accepted.release()
        if self._is_counted:
            self._limit.leave(self._accepted.peer[0])


def priority_of(method: str, pattern: str, query: bytes, body_bytes: float) -> Priority:
    if pattern.startswith(HIGH_PRIORITY_PATHS) and body_bytes <= HIGH_PRIORITY_BYTES_MAX:
        return Priority.HIGH
    if method == "GET" and (pattern == "/v1/stream" or (query and _BLOCKS.search(query))):
        return Priority.BLOCKING
    return Priority.NORMAL


def flow_of(
    caller: FlowKey, method: str, pattern: str, query: bytes, headers: Mapping[str, str]
) -> Flow:
    """Return the key that groups similar requests for fair queueing.

    It consists of the caller, the endpoint, the token, and `?dc`, `?stale` and `?cached`.
    """
    token = headers.get("x-consul-token") or headers.get("authorization")
    return caller, (method, pattern), (token, *_SETS_APART.findall(query)) if query else (token,)
