"""Wraps a backend so that all its requests carry one token, and may be rate limited."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

from registry.calls.base import Call
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused

T = TypeVar("T")


class TokenBackend(Protocol):
    """A `registry.agent.protocols.Backend` whose methods accept a token; "" is anonymous."""

    async def write(self, command: Command[T], token: str = "") -> T | Refused: ...
    async def read(
        self, query: Query[T], options: ReadOptions, token: str = ""
    ) -> ReadResult[T]: ...
    async def ask(self, call: Call[T], token: str = "") -> T: ...
    def statistics(self) -> dict[str, dict[str, str]]: ...


class BoundBackend:
    """Implements `registry.agent.protocols.Backend` for one token.

    `admit` receives each request with its consistency mode, and may raise. The methods return the
    coroutine of the backend: a second coroutine would slow down each read.
    """

    __slots__ = ("_admit", "_backend", "_token")

    def __init__(
        self, backend: TokenBackend, token: str, admit: Callable[[object, str], None] | None = None
    ) -> None:
        self._backend = backend
        self._token = token
        self._admit = admit

    def acting_as(self, token: str) -> BoundBackend:
        return BoundBackend(self._backend, token, self._admit)

    def write(self, command: Command[T]) -> Coroutine[Any, Any, T | Refused]:
        if self._admit is not None:
            self._admit(command, "")
        return self._backend.write(command, self._token)

    def read(self, query: Query[T], options: ReadOptions) -> Coroutine[Any, Any, ReadResult[T]]:
        if self._admit is not None:
            self._admit(query, options.mode)
        return self._backend.read(query, options, self._token)

    def ask(self, call: Call[T]) -> Coroutine[Any, Any, T]:
        if self._admit is not None:
            self._admit(call, "")
        return self._backend.ask(call, self._token)

    def statistics(self) -> dict[str, dict[str, str]]:
        return self._backend.statistics()
