"""Checks that the primary datacenter still has the data that this datacenter relies on.

A primary that was started blank knows no token, and gives a management token to the first client
that asks. Its answers must neither delete tokens here nor grant permissions. So the leader records
the origin of the primary's data in the state (`registry.state.cluster`), and all servers compare
it.
"""

import asyncio
import logging
from contextlib import suppress
from pathlib import Path
from typing import Final

from registry.errors import PrimaryChanged
from registry.state.base import ReadOptions, ReadQuery, WriteCommand
from registry.state.cluster import GetOrigin, TrustPrimary, cluster_identity
from registry.storage.store import Reader

logger = logging.getLogger("registry.server.acl")

#: To accept a rebuilt primary, an operator writes its identity to this file in the leader's data
#: directory.
ACCEPT_FILE: Final = "acl-accept-primary"


class PrimaryIdentity:
    def __init__(
        self,
        primary: str,
        read_primary: ReadQuery,
        reader: Reader,
        propose: WriteCommand,
        data_dir: Path | None,
    ) -> None:
        self._primary = primary
        self._read_primary = read_primary
        self._reader = reader
        self._propose = propose
        self._accept_file = data_dir / ACCEPT_FILE if data_dir else None

    @property
    def _trusted(self) -> str:
        return cluster_identity(self._reader).primary_origin

    async def validate(self) -> None:
        """Raise `PrimaryChanged` if the primary's identity differs from the recorded identity."""
        if self._trusted:
            self._compare((await self._read_primary(GetOrigin(), ReadOptions())).value)

    async def establish(self) -> int:
        """Like `validate`, but on the leader, which also records the primary's identity: at the
        first contact, or when an operator has accepted a new identity.

        Returns the index of the primary's last restore. An answer with a lower index is from the
        data before that restore.
        """
        answer = await self._read_primary(GetOrigin(), ReadOptions())
        origin = answer.value
        if origin and not self._trusted:
            await self._propose(TrustPrimary(primary_origin=origin))
        elif origin != self._trusted and await asyncio.to_thread(self._is_accepted, origin):
            await self._propose(TrustPrimary(primary_origin=origin))
            logger.warning("accepted a new primary datacenter: identity=%s", origin or "none")
            await asyncio.to_thread(self._remove_file)
        self._compare(origin)
        return answer.index

    def _compare(self, origin: str) -> None:
        if self._trusted not in ("", origin):
            raise PrimaryChanged(self._primary, self._trusted, origin or "none", ACCEPT_FILE)

    def _is_accepted(self, origin: str) -> bool:
        with suppress(OSError, ValueError):
            if self._accept_file is not None:
                return self._accept_file.read_text().strip() == (origin or "none")
        return False

    def _remove_file(self) -> None:
        with suppress(OSError):
            if self._accept_file is not None:
                self._accept_file.unlink()
