"""Gives each client of an agent a fair share of the calls that the agent sends to a server.

The server sees the whole agent as one caller. So the agent must stay within what the server allows
one caller: otherwise the server would refuse the calls of all its clients, and its own too.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from registry.calls.base import WITH_TOKEN, CallTarget, TokenEnvelope, decode
from registry.calls.datacenters import RelayCall
from registry.calls.state import NEXT, READ, ReadCall
from registry.calls.syncs import SyncReportCall
from registry.errors import RemoteProtocolError
from registry.rpc.connection import Connection
from registry.runtime.shares import CallBudget


@dataclass(slots=True)
class FairTarget:
    """A `CallTarget` whose calls count in a budget. They raise `Overloaded` beyond it."""

    target: CallTarget
    budget: CallBudget

    async def call(self, method: str, body: bytes) -> bytes:
        send = partial(self.target.call, method, body)
        if method == SyncReportCall.method and isinstance(self.target, Connection):
            send = partial(self.target.call, method, body, is_long_poll=True)
        return await self.budget.run(len(body), send, blocks=is_blocking(method, body))


def is_blocking(method: str, body: bytes) -> bool:
    """Return whether a message is a blocking read, perhaps with a token or for a relay."""
    try:
        if method == RelayCall.method:
            relay = RelayCall.from_body(body)
            method, body = relay.relayed, relay.content
        if method == WITH_TOKEN:
            envelope = decode(body, TokenEnvelope)
            method, body = envelope.method, envelope.body
        if method in (NEXT, SyncReportCall.method):
            return True
        return method == READ and decode(body, ReadCall).options.min_index != 0
    except RemoteProtocolError:
        return False  # its handler reports the error
