"""Checks each write of a schema, and of a value that has one, before the leader proposes it.

A conditional write is checked as if it succeeded: its condition may hold by the time it is applied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any
from weakref import WeakValueDictionary

from registry.errors import InvalidInput, NotLeader, OverLimit
from registry.features.kv.schemas.state import (
    GUARD,
    SCHEMAS,
    has_value,
    may_change_schema,
    prefixes_with_schema,
    schema_of,
    validate_writer,
)
from registry.features.kv.schemas.validation import validate_schema, validate_value
from registry.runtime.sandbox import in_sandbox
from registry.server.consensus import ClusterConsensus
from registry.server.host import ReplicatedState
from registry.server.writing.steps import Proceed, Write, WriteStep
from registry.state.base import Command, ReadOptions, Refused
from registry.state.kv import KeyCommand, KeyWrite, plain_value
from registry.state.sessions import find_session
from registry.state.topics import TopicIndex, kv_prefix_topic
from registry.values.quote import quote
from registry.values.session import DELETE, Session


class SchemaGuard:
    """A server has one. It holds no lock while the sandbox works."""

    def __init__(
        self,
        state: ReplicatedState,
        consensus: ClusterConsensus,
        secret_keys: Callable[[Command], Collection[bytes]],
        authorize: WriteStep,
    ) -> None:
        self._state, self._consensus, self._secret_keys = state, consensus, secret_keys
        self._reader, self._authorize = state.machine.reader, authorize
        #: Writes of keys without one of these prefixes need no read. None if it is outdated.
        self._prefixes: tuple[bytes, ...] | None = None
        changes = TopicIndex(SchemaGuard._forget_prefixes)
        changes.add(self, (kv_prefix_topic(SCHEMAS),))
        state.machine.topics.indexes.append(changes)
        #: The right to change a schema depends on the stored ones, so changes are committed one at
        #: a time. A team has at most one in the queue of `_turn`.
        self._turn = asyncio.Lock()
        self._team_turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        #: Whether a write that has ended its turn may still be applied, as after a cancellation.
        self._is_unsettled = False

    def step(self) -> WriteStep:
        return WriteStep(GUARD.name, GUARD.commands, self.run, self._denial)

    def _forget_prefixes(self) -> None:
        self._prefixes = None

    def run(self, write: Write, proceed: Proceed) -> Awaitable[Any]:
        if self._prefixes is None:
            self._prefixes = tuple(prefixes_with_schema(self._reader, [b""]))
        for each in _key_writes(write):
            if each.key.startswith(self._prefixes) or may_change_schema(each):
                return self._check(write, proceed)
        return proceed(write)

    async def _denial(self, write: Write) -> None:
        validate_writer(_key_writes(write), self._reader, write.permissions)

    async def _check(self, write: Write, proceed: Proceed) -> Any:
        term = self._consensus.term
        await self._state.admit(ReadOptions())  # a new leader first applies what others wrote
        if refused := self._change_refusal(write) or await self._value_refusal(write):
            return refused
        return await self._authorize.run(write, lambda again: self._commit(again, proceed, term))

    async def _commit(self, write: Write, proceed: Proceed, term: int) -> Any:
        if not any(map(may_change_schema, _key_writes(write))):
            self._validate_term(term)
            return await proceed(write)
        async with self._team_turns.setdefault(write.team, asyncio.Lock()), self._turn:
            if self._is_unsettled:
                await self._consensus.barrier()
            self._validate_term(term)
            if refused := self._change_refusal(write):
                return refused
            self._is_unsettled = True
            result = await proceed(write)
            self._is_unsettled = False
            return result

    def _validate_term(self, term: int) -> None:
        if self._consensus.term != term:
            raise NotLeader(self._consensus.leader_id)  # the router tries again

    def _change_refusal(self, write: Write) -> Refused | None:
        """Check the changes of schemas, but not their content. Raises `PermissionDenied`."""
        if not (changes := list(filter(may_change_schema, _key_writes(write)))):
            return None
        validate_writer(changes, self._reader, write.permissions)
        secret_keys = self._secret_keys(write.command)
        for each in changes:
            if each.key in secret_keys:
                return _refused(each.key, "is not a schema: it must not be a secret")
            session = find_session(self._reader, each.session) if each.verb == "lock" else None
            if isinstance(session, Session) and session.behavior == DELETE:  # its end is unchecked
                remedy = 'use a session with the behavior "release"'
                return _refused(each.key, f"is for a schema: {remedy}")
        return None

    async def _value_refusal(self, write: Write) -> Refused | None:
        last_writes = {each.key: each for each in _key_writes(write)}
        for each in filter(has_value, last_writes.values()):
            try:
                await self._validate(write.team, each.key, plain_value(each.value or b""))
            except OverLimit as error:
                return _refused(each.key, f"cannot be checked: {error}")
            except InvalidInput as error:
                if each.key.startswith(SCHEMAS):
                    return _refused(each.key, f"is not a schema: {error}")
                # An error can quote the names in a value.
                shown = "it is a secret" if each.key in self._secret_keys(write.command) else error
                return _refused(each.key, f"violates its schema below {SCHEMAS.decode()}: {shown}")
        return None

    async def _validate(self, team: str, key: bytes, value: bytes) -> None:
        if key.startswith(SCHEMAS):
            await in_sandbox(team, validate_schema, value)
        elif (schema := schema_of(self._reader, key)) is not None:
            await in_sandbox(team, validate_value, plain_value(schema), value)
        else:
            await asyncio.sleep(0)  # a command may have a thousand keys


def _key_writes(write: Write) -> Sequence[KeyWrite]:
    assert isinstance(write.command, KeyCommand)
    return write.command.key_writes()


def _refused(key: bytes, reason: str) -> Refused:
    return Refused(f"key {quote(key)} {reason}", "bad-request")
