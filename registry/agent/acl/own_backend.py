"""The backend through which the agent syncs its services, checks and coordinate to the catalog."""

from __future__ import annotations

from typing import TypeVar

import msgspec

from registry.agent.acl.tokens import AgentTokens
from registry.agent.protocols import Backend
from registry.calls.base import Call
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused

T = TypeVar("T")


class OwnBackend(msgspec.Struct, frozen=True):
    """A `Backend` that sends the current agent token with each request."""

    backend: Backend
    tokens: AgentTokens

    def acting_as(self, token: str) -> Backend:
        """Return the backend that syncs a service or check with its own `token`.

        An empty token falls back to the default token, and then to the agent token.
        """
        return self.backend.acting_as(token or self.tokens.default or self.tokens.agent)

    async def write(self, command: Command[T]) -> T | Refused:
        return await self.acting_as(self.tokens.agent).write(command)

    async def read(self, query: Query[T], options: ReadOptions) -> ReadResult[T]:
        return await self.acting_as(self.tokens.agent).read(query, options)

    async def ask(self, call: Call[T]) -> T:
        return await self.acting_as(self.tokens.agent).ask(call)

    def statistics(self) -> dict[str, dict[str, str]]:
        return self.backend.statistics()
