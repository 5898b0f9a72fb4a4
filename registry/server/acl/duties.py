"""The leader's duties for access control: the built-in objects, the bootstrap and token expiry."""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final

from registry.errors import ServerTooOld
from registry.state.acl.setup import SetUpAcl, bootstrap_index
from registry.state.acl.tables import RIGHTS_TOPIC, first_to_expire
from registry.state.acl.tokens import ReapTokens
from registry.state.base import Command, Refused
from registry.state.topics import ALL
from registry.tasks import is_set_within

if TYPE_CHECKING:
    from registry.server.server import Server

logger = logging.getLogger("registry.server.acl")

#: Pause after a duty was refused.
_RETRY_S: Final = 5.0


class AclDuties:
    """The duties of one server. `lead` runs while the server is the leader."""

    def __init__(self, server: Server, master_secret: str) -> None:
        self._server = server
        self._machine = server.machine
        self._setup = SetUpAcl(master_secret=master_secret)

    async def lead(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_set_up())
            group.create_task(self._reap())

    async def _keep_set_up(self) -> None:
        """Create the built-in objects, now and after each restore of the state."""
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                while self._setup.is_needed(self._machine.reader):
                    await self._propose(self._setup)
                if not bootstrap_index(self._machine.reader):
                    logger.warning(
                        "access control has no management token, and the first client that asks "
                        "gets one: run `registry acl bootstrap` now"
                    )
                await restored.event.wait()

    async def _reap(self) -> None:
        """Delete each token when it expires. This also ends the blocking reads that use it."""
        while True:
            with self._machine.topics.waiting((RIGHTS_TOPIC,)) as changed:
                token = first_to_expire(self._machine.reader)
                if token is None:
                    await changed.event.wait()
                elif (left_s := token.expires_ms / 1000 - time.time()) > 0:
                    await is_set_within(changed.event, left_s)
                else:
                    await self._propose(ReapTokens())

    async def _propose(self, command: Command) -> None:
        """Propose a duty. An old server must not stop the other duties of the leader."""
        try:
            result = await self._server.propose(command)
        except ServerTooOld as problem:
            result = Refused(str(problem))
        if isinstance(result, Refused):
            logger.warning("cannot update access control: error=%s", result.reason)
            await asyncio.sleep(_RETRY_S)
