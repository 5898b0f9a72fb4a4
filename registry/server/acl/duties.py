"""The leader's duties for access control: the built-in objects, the bootstrap and token expiry."""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from registry.errors import PermissionDenied, Rejected
from registry.server.acl.settings import AclSettings
from registry.server.rpc.calls import AclBootstrapCall
from registry.state.acl.setup import BootstrapAcl, SetUpAcl, bootstrap_index
from registry.state.acl.tables import RIGHTS_TOPIC, first_to_expire
from registry.state.acl.tokens import ReapTokens
from registry.state.base import Command, ReadOptions, Refused
from registry.state.topics import ALL, Topic
from registry.tasks import is_set_within
from registry.values.acl import Token

if TYPE_CHECKING:
    from registry.server.access.gate import Gate
    from registry.server.server import Server

logger = logging.getLogger("registry.server.acl")

#: A file in the data directory of the leader. It allows one more bootstrap.
RESET_FILE: Final = "acl-bootstrap-reset"

#: Pause after a duty was refused.
_RETRY_S: Final = 5.0


class AclDuties:
    """The duties of one server. `lead` runs while the server is the leader."""

    def __init__(self, server: Server, gate: Gate, settings: AclSettings) -> None:
        self._server, self._gate, self._machine = server, gate, server.machine
        self._setup = SetUpAcl(master_secret=settings.master_secret)
        self._reset_file = settings.data_dir / RESET_FILE if settings.data_dir else None
        if server.secondary is None:
            gate.prepare = self._set_up_first
            server.machine.topics.listen(self._note_restore)

    async def lead(self) -> None:
        secondary = self._server.secondary
        async with asyncio.TaskGroup() as group:
            group.create_task(secondary.replication.run() if secondary else self._keep_set_up())
            group.create_task(self._reap())

    async def bootstrap(self, call: AclBootstrapCall) -> Token:
        """Create the first management token, or another one if the reset file has the index."""
        if (secondary := self._server.secondary) is not None:
            return await secondary.primary.ask(
                AclBootstrapCall(bootstrap_secret=call.bootstrap_secret)
            )
        await self._server.reads.admit(ReadOptions())
        reader = self._machine.reader
        if self._setup.is_needed(reader):
            await self._server.propose(self._setup)  # a configured master token comes first
        reset_index = await asyncio.to_thread(self._reset_index)
        command = BootstrapAcl(reset_index=reset_index, secret=call.bootstrap_secret)
        # Any client can ask, so a refusal must not cost an entry of the log.
        result: Token | Refused = command.refusal(reader) or await self._server.propose(command)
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

    def _note_restore(self, topics: frozenset[Topic]) -> None:
        if ALL in topics:
            self._gate.prepare = self._set_up_first

    async def _set_up_first(self, token: str, is_open: bool) -> None:
        """The first request can overtake the leader's duties. It must find the master token."""
        if not self._setup.is_needed(self._machine.reader):
            self._gate.prepare = None
        elif self._server.driver.is_leader:
            await self._server.propose(self._setup)

    async def _keep_set_up(self) -> None:
        """Create the built-in objects, now and after each restore."""
        while True:
            with self._machine.topics.waiting((ALL,)) as restored:
                while self._setup.is_needed(self._machine.reader):
                    await self._propose(self._setup)
                self._gate.prepare = None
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
        """Propose a duty. A refusal is logged, and delays the next attempt."""
        result = await self._server.propose(command)
        if isinstance(result, Refused):
            logger.warning("cannot update access control: error=%s", result.reason)
            await asyncio.sleep(_RETRY_S)
