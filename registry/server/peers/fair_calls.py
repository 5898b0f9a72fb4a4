"""Gives each client of an agent a fair share of the calls that the agent sends to a server.

The server sees the whole agent as one caller. So the agent must stay within what the server allows
one caller: otherwise the server would refuse the calls of all its clients, and its own too.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from registry.calls.base import WITH_TOKEN, TokenEnvelope, decode
from registry.calls.datacenters import RelayCall
from registry.calls.state import NEXT, READ, WRITE, ReadCall, WriteCall
from registry.calls.syncs import SyncReportCall
from registry.errors import RemoteProtocolError
from registry.rpc.connection import Connection
from registry.runtime.fairness.call_budget import CallBudget
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.priority import HIGH_PRIORITY_BYTES_MAX, Priority
from registry.runtime.pacing.admission import running_lanes
from registry.state.base import Command, Query

#: The calls, commands and queries that get priority under load. Token lookups are among them,
#: because a session renewal may need a lookup.
HIGH_PRIORITY_CALLS: Final = frozenset(
    (
        "facts",
        "ready",
        "ping-agents",
        "leaving",
        "prober-heartbeat",
        "session-renew",
        "lease-renew",
        "acl-resolve",
    )
)


class _Tagged(msgspec.Struct, frozen=True):
    """Decodes only the type tag of a command or query."""

    type: str


@dataclass(slots=True)
class FairTarget:
    """A `CallTarget` whose calls are limited by a budget. Excess calls raise `Overloaded`."""

    connection: Connection
    budget: CallBudget

    async def call(self, method: str, body: bytes) -> bytes:
        priority, kind = classify(method, body)
        send = partial(
            self.connection.call, method, body, is_long_poll=priority is Priority.BLOCKING
        )
        return await self.budget.run(len(body), send, priority, kind)


async def continue_in_slice(request: Command | Query) -> None:
    """Queue a request again after it has waited for consensus, so that many such requests do not
    all resume at once. Raises `WaitedTooLong`."""
    if caller := current_caller.get():
        tag = request.__struct_config__.tag
        lane = running_lanes()[Priority.HIGH if tag in HIGH_PRIORITY_CALLS else Priority.NORMAL]
        await lane.wait_for_slice((caller, type(request)))


def classify(method: str, body: bytes) -> tuple[Priority, str]:
    """Return the urgency and kind of a message, unwrapping any token or relay envelope."""
    is_small = len(body) <= HIGH_PRIORITY_BYTES_MAX
    try:
        if method == RelayCall.method:
            relay = RelayCall.from_body(body)
            method = relay.relayed
            body = relay.content
        if method == WITH_TOKEN:
            envelope = decode(body, TokenEnvelope)
            method, body = envelope.method, envelope.body
        if method in (NEXT, SyncReportCall.method):
            return Priority.BLOCKING, method
        if method == READ:
            read = decode(body, ReadCall)
            if read.options.min_index:
                return Priority.BLOCKING, method
            if is_small:
                method = decode(read.query, _Tagged).type
        elif method == WRITE and is_small:
            method = decode(decode(body, WriteCall).command, _Tagged).type
    except RemoteProtocolError:
        return Priority.NORMAL, ""  # malformed: the handler will report it
    return Priority.HIGH if is_small and method in HIGH_PRIORITY_CALLS else Priority.NORMAL, method
