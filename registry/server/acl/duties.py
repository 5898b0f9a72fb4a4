"""The leader's tasks for access control: the built-in objects, the bootstrap and token expiry."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from contextlib import suppress
from typing import Final

from registry.errors import PermissionDenied, Rejected
from registry.server.acl.settings import AclSettings
from registry.server.consensus import Consensus
from registry.server.host import ReplicatedState
from registry.server.restores import WriteCommand
from registry.server.rpc.calls import AclBootstrapCall
from registry.state.acl.grants import Grant, grant_of
from registry.state.acl.setup import BootstrapAcl, SetUpAcl, bootstrap_index
from registry.state.acl.tables import RIGHTS_TOPIC, first_to_expire
from registry.state.acl.tokens import ReapTokens
from registry.state.base import Command, ReadOptions, Refused
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic
from registry.tasks import is_set_within
from registry.values.acl import Token

logger = logging.getLogger("registry.server.acl")

#: A file in the data directory of the leader. It allows one more bootstrap.
RESET_FILE: Final = "acl-bootstrap-reset"

#: Pause after a command was refused.
_RETRY_S: Final = 5.0


class StoredGrants:
    """Implements `registry.server.access.gate.GrantSource` in the primary datacenter.

    The state has all tokens, once the leader has created the built-in objects.
    """

    recheck_s = math.inf

    def __init__(
        self,
        machine: StateMachine,
        consensus: Consensus,
        propose: WriteCommand,
        settings: AclSettings,
    ) -> None:
        self._machine, self._consensus, self._propose = machine, consensus, propose
        self._setup = SetUpAcl(master_secret=settings.master_secret)
        self.needs_preparation = True
        machine.topics.listen(self._note_restore)

    def find(self, token: str) -> Grant | None:
        return grant_of(self._machine.reader, token)

    def _note_restore(self, topics: frozenset[Topic]) -> None:
        if ALL in topics:
            self.needs_preparation = True

    async def prepare(self, token: str, is_open: bool) -> bool:
        """The first request can overtake the leader's tasks. It must find the master token."""
        if not self._setup.is_needed(self._machine.reader):
            self.needs_preparation = False
        elif self._consensus.is_leader:
            await self._propose(self._setup)
        return False

    async def keep_set_up(self) -> None:
        """Create the built-in objects, now and after each restore."""
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                while self._setup.is_needed(self._machine.reader):
                    await _propose_or_pause(self._propose, self._setup)
                self.needs_preparation = False
                if not bootstrap_index(self._machine.reader):
                    logger.warning(
                        "access control has no management token, and the first client that asks "
                        "gets one: run `registry acl bootstrap` now"
                    )
                await restored.event.wait()


class AclBootstrap:
    """Answers `AclBootstrapCall` on the leader of the primary datacenter."""

    def __init__(self, state: ReplicatedState, settings: AclSettings) -> None:
        self._state = state
        self._setup = SetUpAcl(master_secret=settings.master_secret)
        self._reset_file = settings.data_dir / RESET_FILE if settings.data_dir else None

    async def bootstrap(self, call: AclBootstrapCall) -> Token:
        """Create the first management token, or another one if the reset file has the index."""
        await self._state.admit(ReadOptions())
        reader = self._state.machine.reader
        if self._setup.is_needed(reader):
            await self._state.propose(self._setup)  # a configured master token comes first
        reset_index = await asyncio.to_thread(self._reset_index)
        command = BootstrapAcl(reset_index=reset_index, secret=call.bootstrap_secret)
        # Any client can ask, so a refusal must not cost an entry of the log.
        result: Token | Refused = command.refusal(reader) or await self._state.propose(command)
        if isinstance(result, Refused):
            raise (PermissionDenied if result.kind == "forbidden" else Rejected)(result.reason)
        logger.info("ACL bootstrap completed: accessor=%s", result.accessor_id)
        if self._reset_file is not None:
            with suppress(OSError):  # its index is no longer valid anyway
                await asyncio.to_thread(self._reset_file.unlink)
        return result

    def _reset_index(self) -> int:
        try:
            return int(self._reset_file.read_text()) if self._reset_file else 0
        except FileNotFoundError:
            return 0
        except (OSError, ValueError):
            remedy = f"{RESET_FILE} must be readable and contain only the reset index"
            raise Rejected(f"Invalid bootstrap reset file: {remedy}") from None


async def reap_tokens(machine: StateMachine, propose: WriteCommand) -> None:
    """Delete each token when it expires. This also ends the blocking reads that use it."""
    while True:
        with machine.topics.waiting((RIGHTS_TOPIC,)) as changed:
            token = first_to_expire(machine.reader)
            if token is None:
                await changed.event.wait()
            elif (left_s := token.expires_ms / 1000 - time.time()) > 0:
                await is_set_within(changed.event, left_s)
            else:
                await _propose_or_pause(propose, ReapTokens())


async def _propose_or_pause(propose: WriteCommand, command: Command) -> None:
    """Propose a command. A refusal is logged, and delays the next attempt."""
    result = await propose(command)
    if isinstance(result, Refused):
        logger.warning("cannot update access control: error=%s", result.reason)
        await asyncio.sleep(_RETRY_S)
