"""Looks up tokens on a server of the primary datacenter, and creates the built-in ACL objects."""

import asyncio
import logging
import math
from contextlib import suppress
from typing import Final

from registry.errors import TwoLeaders
from registry.server.acl.settings import AclSettings
from registry.server.consensus import Consensus
from registry.state.acl.grants import Grant, grant_of
from registry.state.acl.setup import SetUpAcl, bootstrap_index, propose_setup
from registry.state.base import Refused, WriteCommand
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic

logger = logging.getLogger("registry.server.acl")

#: Pause after a command was refused.
_RETRY_S: Final = 5.0


class StoredGrants:
    """Finds the rules of a token in the local state: the `GrantSource` of the primary datacenter.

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
        self._machine = machine
        self._consensus = consensus
        self._propose = propose
        self._setup = SetUpAcl(master_secret=settings.master_secret)
        self.needs_preparation = True
        machine.topics.listen(self._note_restore)

    def find(self, token: str) -> Grant | None:
        return grant_of(self._machine.reader, token)

    async def find_confirmed(self, token: str) -> Grant | None:
        return self.find(token)

    def _note_restore(self, topics: frozenset[Topic]) -> None:
        if ALL in topics:
            self.needs_preparation = True

    async def prepare(self, token: str, is_open: bool) -> bool:
        """Create the built-in tokens now, if the leader's background task has not done so yet."""
        if not self._setup.is_needed(self._machine.reader):
            self.needs_preparation = False
        # Skip this while writes are frozen: the proposal would fail, and so the request to unfreeze
        # would fail too.
        elif self._consensus.is_leader and not self._machine.freeze.is_on:
            with suppress(TwoLeaders):  # reads go on, with the tokens that exist
                await propose_setup(self._propose, self._setup)
        return False

    async def keep_set_up(self) -> None:
        """Create the built-in ACL objects if they are missing, now and after each restore."""
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                while self._setup.is_needed(self._machine.reader):
                    await pause_if_refused(await propose_setup(self._propose, self._setup))
                self.needs_preparation = False
                if not bootstrap_index(self._machine.reader):
                    logger.warning(
                        "access control has no management token, and the first client that asks "
                        "gets one: run `registry acl bootstrap` now"
                    )
                await restored.event.wait()


async def pause_if_refused(result: object) -> None:
    """Log the refusal of a command, and delay the next attempt."""
    if isinstance(result, Refused):
        logger.warning("cannot update access control: error=%s", result.reason)
        await asyncio.sleep(_RETRY_S)
