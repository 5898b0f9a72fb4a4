"""A backend that sends one token with all of its requests."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, Protocol, TypeVar

from registry.server.peers.calls import Call
from registry.state.base import Command, Query, ReadOptions, ReadResult

T = TypeVar("T")


class TokenBackend(Protocol):
    """A `registry.agent.protocols.Backend` whose methods accept a token; "" is anonymous."""

    async def write(self, command: Command, token: str = "") -> Any: ...
    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult: ...
    async def ask(self, call: Call[T], token: str = "") -> T: ...
    def statistics(self) -> dict[str, dict[str, str]]: ...


class BoundBackend:
    """Implements `registry.agent.protocols.Backend` for one token.

    The methods return the coroutine of the backend: a second coroutine would slow down each read.
    """

    __slots__ = ("_backend", "_token")

    def __init__(self, backend: TokenBackend, token: str) -> None:
        self._backend, self._token = backend, token

    def acting_as(self, token: str) -> BoundBackend:
        return BoundBackend(self._backend, token)

    def write(self, command: Command) -> Coroutine[Any, Any, Any]:
        return self._backend.write(command, self._token)

    def read(self, query: Query, options: ReadOptions) -> Coroutine[Any, Any, ReadResult]:
        return self._backend.read(query, options, self._token)

    def ask(self, call: Call[T]) -> Coroutine[Any, Any, T]:
        return self._backend.ask(call, self._token)

    def statistics(self) -> dict[str, dict[str, str]]:
        return self._backend.statistics()
