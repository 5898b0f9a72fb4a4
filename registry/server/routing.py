"""Decides which server handles a write, a read or a call: this one if it may, else the leader.

`registry.server.writes` and `registry.server.acl` have the checks on the server that handles
the request, and `registry.server.peers.forwarder` the way to the leader.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Protocol, cast

import msgspec

from registry.calls.base import Call, LeaderCall
from registry.calls.dumps import DumpCall, StaleDumpCall
from registry.calls.state import CommandCall, QueryCall
from registry.errors import NoLeader, NotLeader, OutcomeUnknown, ServersFrozen, TokenNotFound
from registry.server.consensus import Consensus
from registry.server.peers.forwarder import TEMPORARY_REFUSALS, Forwarder
from registry.server.writes.pipeline import WritePipeline
from registry.state.base import (
    Command,
    Query,
    ReadOptions,
    ReadResult,
    Refused,
)
from registry.state.freeze import FREEZE_TOPIC, Freeze
from registry.state.limits import validate_command
from registry.state.machine import StateMachine

#: After a hand-over to Consul's servers, clients need about this long to find those servers.
SUCCESSORS_KNOWN_S = 0.3


class LocalReads(Protocol):
    def read[T](
        self, query: Query[T], options: ReadOptions, token: str
    ) -> Awaitable[ReadResult[T]]:
        """Answer from this server's state, or raise `NotLeader`."""


class LocalCalls(Protocol):
    def answer[T](self, call: Call[T], token: str) -> Awaitable[T]:
        """Check a call and answer it. Raises `NotLeader` if only the leader can."""


class WriteRouter(msgspec.Struct, frozen=True):
    here: WritePipeline
    forwarding: Forwarder
    machine: StateMachine

    async def write[T](self, command: Command[T], token: str = "") -> T | Refused:
        """Propose a command on the leader; holds the request while there is no leader (R-67).

        A command is tried again if it was refused before it was appended, or is `repeatable`.
        Otherwise `OutcomeUnknown` is raised. Raises `TooLarge` for a command above the limits.
        """
        validate_command(command)
        before = self.machine.freeze
        try:
            try:
                return await self.here.write(command, token)
            except (NotLeader, *TEMPORARY_REFUSALS):
                pass
            except OutcomeUnknown:
                if not command.repeatable:
                    raise
            return await self._on_leader(command, token)
        except ServersFrozen:
            if before.stage == "handed-over":
                raise
        await self._hold_while_frozen(before)
        return await self._on_leader(command, token)

    def write_here[T](self, command: Command[T], token: str) -> Awaitable[T | Refused]:
        """Like `write`, for a command that was forwarded already. Raises `NotLeader`."""
        validate_command(command)
        return self.here.write(command, token)

    def _on_leader[T](self, command: Command[T], token: str) -> Awaitable[T | Refused]:
        answer = partial(self.here.write, command, token)
        return self.forwarding.to_leader(CommandCall(command=command), answer, token=token)

    async def _hold_while_frozen(self, before: Freeze) -> None:
        """Wait up to `hold_timeout_s` for a freeze of writes to end. Failing the write at once
        would make its client back off."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self.forwarding.hold_timeout_s):
                # A follower may not have applied the freeze yet.
                while self.machine.freeze == before or self.machine.freeze.stage == "frozen":
                    with self.machine.topics.waiting((FREEZE_TOPIC,)) as changed:
                        await changed.event.wait()
        if self.machine.freeze.stage == "handed-over":
            await asyncio.sleep(SUCCESSORS_KNOWN_S)


class ReadRouter(msgspec.Struct, frozen=True):
    here: LocalReads
    forwarding: Forwarder
    consensus: Consensus
    #: Adds to the metric that counts reads.
    count: Callable[[int], None]
    before_forwarding: Callable[[], Awaitable[None]]

    async def read[T](
        self, query: Query[T], options: ReadOptions, token: str = ""
    ) -> ReadResult[T]:
        """Answer from this server if the consistency mode allows it, else from the leader."""
        self.count(1)
        asked_at_s = time.monotonic()
        if self.consensus.is_leader or options.mode == "stale":
            try:
                return await self.here.read(query, options, token)
            except NotLeader:
                pass
            except TokenNotFound:
                # A new token may not have reached this follower yet.
                if self.consensus.is_leader or not self.consensus.leader_id:
                    raise
        # If the local state is too old, ask the leader, which is never stale.
        if options.mode == "stale":
            options = msgspec.structs.replace(options, mode="default")
        await self.before_forwarding()
        call = QueryCall(query=query, options=options, asked_at_s=asked_at_s)
        return await self.forwarding.to_leader(
            call,
            lambda: self.here.read(query, call.options_left(), token),
            token=token,
            hold_s=query.hold_s,
        )


class CallRouter(msgspec.Struct, frozen=True):
    here: LocalCalls
    forwarding: Forwarder

    async def ask[T](self, call: Call[T], token: str = "") -> T:
        """Answer a call here, or forward it if only the leader can answer.

        Raises `NotLeader` if another server has forwarded the call here by mistake.
        """
        if isinstance(call, StaleDumpCall) and self.forwarding.consensus.leader_id:
            with suppress(NoLeader):
                return cast("T", await self.ask(DumpCall(), token))
        answer = partial(self.here.answer, call, token)
        if isinstance(call, LeaderCall) and not call.hop:
            return await self.forwarding.to_leader(call, answer, token=token)
        return await answer()
