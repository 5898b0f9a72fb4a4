"""The leader's part in creating the first management token."""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from registry.errors import PermissionDenied, Rejected
from registry.features.acl.calls import AclBootstrapCall
from registry.features.acl.state.bootstrap import BootstrapAcl
from registry.server.acl.settings import AclSettings
from registry.server.datacenters import RemoteBackend
from registry.server.host import ReplicatedState
from registry.state.acl.setup import SetUpAcl, propose_setup
from registry.state.base import ReadOptions, Refused
from registry.values.acl import Token
from registry.values.text.file_text import file_text

logger = logging.getLogger("registry.server.acl")

#: An operator creates this file in the leader's data directory to allow one more bootstrap.
RESET_FILE: Final = "acl-bootstrap-reset"


class AclBootstrap:
    """Answers `AclBootstrapCall` on the leader of the primary datacenter."""

    def __init__(self, state: ReplicatedState, settings: AclSettings) -> None:
        self._state = state
        self._setup = SetUpAcl(master_secret=settings.master_secret)
        self._reset_file = settings.data_dir / RESET_FILE if settings.data_dir else None

    async def bootstrap(self, call: AclBootstrapCall) -> Token:
        """Create the first management token. A second bootstrap needs `RESET_FILE`."""
        await self._state.read_barrier(ReadOptions())
        reader = self._state.machine.reader
        if self._setup.is_needed(reader):
            # If the configuration has a master token, store it first.
            await propose_setup(self._state.propose, self._setup)
        reset_index = await asyncio.to_thread(self._reset_index)
        command = BootstrapAcl(reset_index=reset_index, secret=call.bootstrap_secret)
        # Any client can ask, so check before proposing: a refusal must not grow the log.
        result: Token | Refused = command.refusal(reader) or await self._state.propose(command)
        if isinstance(result, Refused):
            raise (PermissionDenied if result.kind == "forbidden" else Rejected)(result.reason)
        logger.info("ACL bootstrap completed: accessor=%s", result.accessor_id)
        if self._reset_file is not None:
            with suppress(OSError):  # a leftover file is harmless: its index is outdated
                await asyncio.to_thread(self._reset_file.unlink)
        return result

    def _reset_index(self) -> int:
        try:
            return int(file_text(self._reset_file.read_bytes())) if self._reset_file else 0
        except FileNotFoundError:
            return 0
        except OSError, ValueError:
            remedy = f"{RESET_FILE} must be readable and contain only the reset index"
            raise Rejected(f"Invalid bootstrap reset file: {remedy}") from None


async def bootstrap_in_primary(primary: RemoteBackend, call: AclBootstrapCall) -> Token:
    """Forward a bootstrap from the leader of a secondary datacenter to the primary."""
    return await primary.ask(AclBootstrapCall(bootstrap_secret=call.bootstrap_secret))
