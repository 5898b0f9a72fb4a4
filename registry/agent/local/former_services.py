"""The services that this agent has had, and may therefore remove from the catalog without a token.

An id alone would not do: a team can register the id of another's service here, and remove it again.
The file `former-services` has those of the last run, which may be gone from the configuration.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.runtime.private_files import replace_private_file
from registry.values.bounded_dict import BoundedDict

logger = logging.getLogger("registry.agent")

FILE_NAME = "former-services"
REMEMBERED_MAX = 4096


class FormerServices:
    def __init__(self, data_dir: Path | None) -> None:
        self._path = data_dir / FILE_NAME if data_dir else None
        #: The name of each service by its id. The oldest is dropped.
        self.names = BoundedDict[str, str](REMEMBERED_MAX)

    async def load(self) -> None:
        """A missing or damaged file counts as empty."""
        if self._path is not None:
            with suppress(OSError, ValueError, msgspec.DecodeError):
                content = await asyncio.to_thread(self._path.read_bytes)
                for service_id, name in msgspec.json.decode(content, type=dict[str, str]).items():
                    self.names[service_id] = name

    async def store(self, present: Mapping[str, str]) -> None:
        """Write them, and the `present` services, for the next run."""
        if self._path is not None and (names := {**dict(self.names.items()), **present}):
            try:
                await asyncio.to_thread(
                    replace_private_file, self._path, msgspec.json.encode(names)
                )
            except OSError as error:
                logger.warning("cannot store the ids of the services: error=%s", error)
