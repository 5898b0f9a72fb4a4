"""Collects the permissions that tokens use on this agent, until they are reported to a server."""

import asyncio
import logging
import threading
from functools import partial
from typing import Final

from registry.acl.permissions import Permission, Permissions
from registry.acl.usage import NAME_BYTES_MAX, fits_in_a_rule
from registry.agent.protocols import Backend
from registry.server.acl.observer import PermissionsObserver

logger = logging.getLogger("registry.agent.acl")

#: Most uses of permissions that are buffered until the next report. Further uses are lost.
WAITING_MAX: Final = 20_000

#: Reported instead of a name that is too long for an ACL rule. The server then marks the token's
#: usage record as incomplete.
_TOO_LONG: Final = "?" * (NAME_BYTES_MAX + 1)


class UsedPermissions:
    """A buffer of used permissions. It exists only in observe mode or with `acl.record_usage`."""

    def __init__(self, observer: PermissionsObserver, backend: Backend) -> None:
        self._observer = observer
        #: A separate backend, so that reports do not use up the rate limit of the front ends.
        self.backend = backend
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()  # plugins ask for permissions in their own threads
        self._waiting: set[tuple[str, Permission]] = set()
        self._arrived = asyncio.Event()

    def watched(self, permissions: Permissions, token: str) -> Permissions:
        return self._observer.watched(permissions, partial(self._add, token))

    def _add(self, token: str, need: Permission) -> None:
        if not fits_in_a_rule(need.name):
            need = need._replace(name=_TOO_LONG)
        with self._lock:
            if not self._waiting:
                self._loop.call_soon_threadsafe(self._arrived.set)
            if len(self._waiting) < WAITING_MAX:
                self._waiting.add((token, need))

    async def take(self) -> dict[str, list[Permission]]:
        """Wait until the buffer is not empty, then drain it into {token: used permissions}."""
        await self._arrived.wait()
        self._arrived.clear()
        with self._lock:
            waiting, self._waiting = self._waiting, set()
        if len(waiting) >= WAITING_MAX:
            logger.warning(
                "too many permission checks to report: suggested policies might be incomplete"
            )
        by_token: dict[str, list[Permission]] = {}
        for token, need in waiting:
            by_token.setdefault(token, []).append(need)
        return by_token
