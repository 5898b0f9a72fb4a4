"""Judges each write to a layer on the leader, before it is proposed.

Two writes can each be valid alone and break a configuration together. So they take turns: the next
one is judged after the former was applied. `apply` judges nothing, because its result must not
depend on the versions of parsers and validators.

A conditional write is judged as if it succeeded: its condition may hold by the time it is applied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.errors import NotLeader
from registry.features.appconfig.layers.judging import affects_layers, judge
from registry.features.appconfig.layers.keys import Changes, StateKeys, Stored
from registry.features.appconfig.layers.layout import (
    PREFIX_SCHEMAS,
    ROOT,
    SHARED,
    folder_of,
    ignore_key,
    layer_of,
    schema_key,
)
from registry.features.appconfig.layers.needs import GUARD
from registry.features.appconfig.layers.prefix_schemas import (
    PrefixSchemas,
    affects_schemas,
    schema_refusal,
)
from registry.features.appconfig.releases.storage import current_release
from registry.server.consensus import ClusterConsensus
from registry.server.host import ReplicatedState
from registry.server.long_reads import read_on_snapshot
from registry.server.writing.steps import Proceed, Write, WriteStep
from registry.state.acl.rechecked import OVERTAKEN
from registry.state.base import Command, ReadOptions, Refused
from registry.state.kv import (
    KeyCommand,
    KeyWrite,
    plain_value,
)
from registry.state.sessions import find_session
from registry.storage.store import Reader
from registry.storage.throttled import ThrottledReader
from registry.values.quote import quote
from registry.values.session import DELETE, Session


class LayerGuard:
    """A server has one."""

    def __init__(
        self,
        state: ReplicatedState,
        consensus: ClusterConsensus,
        secret_keys: Callable[[Command], Iterable[bytes]],
    ) -> None:
        self._state, self._consensus, self._secret_keys = state, consensus, secret_keys
        self._schemas = PrefixSchemas(state.machine)
        self._turn = asyncio.Lock()
        #: One `_denial` at a time: it may take seconds, in a thread that long reads need too.
        self._denial_turn = asyncio.Lock()
        #: Whether a write that has ended its turn may still be applied, as after a cancellation.
        self._is_unsettled = False

    def step(self) -> WriteStep:
        return WriteStep(GUARD.name, GUARD.commands, self.run, self._denial)

    async def _denial(self, write: Write) -> None:
        """Raise what `judge` would raise now. Other writes may follow, so `judge` checks again."""
        command = write.command
        assert isinstance(command, KeyCommand)
        if write.permissions is ALL_PERMISSIONS:
            return
        if not command.keys_depend_on_state:
            changes = _changes(command.key_writes(self._state.machine.reader))
            if not (affects_layers(changes) or affects_schemas(changes)):
                return
        async with self._denial_turn:
            await self._refusal(replace(write, validated=[]), None)

    def run(self, write: Write, proceed: Proceed) -> Awaitable[Any]:
        command = write.command
        assert isinstance(command, KeyCommand)
        if command.keys_depend_on_state:
            return self.judge(write, proceed)
        for each in command.key_writes(self._state.machine.reader):
            key = each.key
            if key.startswith(ROOT) or ROOT.startswith(key) or self._schemas.covers(key):
                return self.judge(write, proceed)
        return proceed(write)

    async def judge(self, write: Write, proceed: Proceed) -> Any:
        """Return a `Refused`, or the result of `proceed`."""
        command = write.command
        assert isinstance(command, KeyCommand)
        changes = None
        if not command.keys_depend_on_state:
            changes = _changes(command.key_writes(self._state.machine.reader))
            if not (affects_layers(changes) or affects_schemas(changes)):
                refused = self._schemas.concern(changes) and await self._refusal(write, changes)
                return refused or await proceed(write)
        async with self._turn:
            if self._is_unsettled:
                await self._consensus.barrier()
                self._is_unsettled = False
            if refused := await self._refusal(write, changes):
                return refused
            self._is_unsettled = True
            result = await proceed(write)
            self._is_unsettled = False
            return result

    async def _refusal(self, write: Write, known: Changes | None) -> Refused | None:
        """`known` is None if the changes depend on the state."""
        command, writer = write.command, write.permissions
        assert isinstance(command, KeyCommand)

        def read(reader: ThrottledReader) -> Refused | None:
            writes = command.key_writes(reader)
            # Validators run before the turn. Another write may have changed what a release does.
            if write.validated and writes not in write.validated:
                return OVERTAKEN
            changes = known or _changes(writes)
            for key in secret_keys:
                if (new := changes.keys.get(key)) is not None and new.value:
                    changes.keys[key] = new._replace(is_secret=True)
            if refused := schema_refusal(reader, changes, writer) or _lock_refusal(writes, reader):
                return refused
            refused = judge(StateKeys(reader), changes, writer, reader.throttle.step)
            if refused is None or known is None:
                return refused
            return _with_advice(refused, reader, changes, writer)

        term = self._consensus.term
        await self._state.admit(ReadOptions())  # a new leader first applies what others wrote
        # Not before its turn: an earlier write may delete the secret that this one replaces.
        secret_keys = self._secret_keys(command)
        refused = await read_on_snapshot(self._state.machine.snapshot(), read)
        if self._consensus.term != term:
            raise NotLeader(self._consensus.leader_id)  # the router tries again
        return refused


def _changes(writes: Iterable[KeyWrite]) -> Changes:
    changes = Changes()
    for each in writes:
        if each.verb == "delete-tree":
            changes.delete_tree(each.key)
        elif each.value is None:
            changes.keys[each.key] = None
        else:
            changes.keys[each.key] = Stored(plain_value(each.value), each.flags)
    return changes


def _with_advice(
    refused: Refused, reader: Reader, changes: Changes, writer: Permissions
) -> Refused:
    """Name the way out if the folder may be another program's: it has no release and no schema."""
    owners = {layer.owner for layer in map(layer_of, changes.keys) if layer}
    if len(owners) != 1 or (app := owners.pop()) == SHARED:
        return refused
    if (
        writer.hides_some("key", folder_of(app))
        or current_release(reader, app).number
        or StateKeys(reader).get(schema_key(app)) is not None
    ):
        return refused
    key = ignore_key(app).decode(errors="replace")
    advice = f"If this folder is for another program, such as Spring, create the key {key}"
    return replace(refused, reason=f"{refused.reason}. {advice}")


def _lock_refusal(writes: Iterable[KeyWrite], reader: Reader) -> Refused | None:
    """The end of a session is not judged, so it must not delete a key of a layer or a schema."""
    for each in writes:
        is_schema = each.key.startswith(PREFIX_SCHEMAS)
        if each.verb == "lock" and (is_schema or layer_of(each.key)):
            session = find_session(reader, each.session)
            if isinstance(session, Session) and session.behavior == DELETE:
                place = "is for a schema" if is_schema else "is in a layer of a configuration"
                text = f"key {quote(each.key)} {place}"
                return Refused(f'{text}: use a session with the behavior "release"', "bad-request")
    return None
