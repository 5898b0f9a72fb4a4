"""Reports the rights that tokens use on this agent to a server, for `registry acl suggest`."""

from __future__ import annotations

import asyncio
import logging
import threading
from functools import partial
from typing import Final

from registry.acl.rights import Need, Rights
from registry.acl.usage import NAME_BYTES_MAX, fits_in_a_rule
from registry.agent.protocols import Backend
from registry.errors import RegistryError, Unavailable
from registry.server.access.observer import RightsObserver
from registry.server.access.usage_calls import REPORTED_MAX, ReportUsageCall

logger = logging.getLogger("registry.agent.acl")

#: Different uses that may wait for a server. Further ones are lost.
WAITING_MAX: Final = 20_000
#: Pause after a round of reports, so that a busy token causes few calls; and after a failure.
PAUSE_S, RETRY_S = 0.1, 1.0

#: Stands for each name that fits in no rule. The server then marks its record as incomplete.
_TOO_LONG: Final = "?" * (NAME_BYTES_MAX + 1)


class UsageReports:
    """Each report is sent with the token that it is about. Use: `await run()` in a task."""

    def __init__(self, observer: RightsObserver, backend: Backend) -> None:
        self._observer, self._backend = observer, backend
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()  # plugins ask for rights in their own threads
        self._waiting: set[tuple[str, Need]] = set()
        self._arrived = asyncio.Event()

    def watched(self, rights: Rights, token: str) -> Rights:
        return self._observer.watched(rights, partial(self._add, token))

    def _add(self, token: str, need: Need) -> None:
        if not fits_in_a_rule(need.name):
            need = need._replace(name=_TOO_LONG)
        with self._lock:
            if not self._waiting:
                self._loop.call_soon_threadsafe(self._arrived.set)
            if len(self._waiting) < WAITING_MAX:
                self._waiting.add((token, need))

    async def run(self) -> None:
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            for token, used in self._take().items():
                for start in range(0, len(used), REPORTED_MAX):
                    await self._send(token, tuple(used[start : start + REPORTED_MAX]))
            await asyncio.sleep(PAUSE_S)

    def _take(self) -> dict[str, list[Need]]:
        with self._lock:
            waiting, self._waiting = self._waiting, set()
        if len(waiting) >= WAITING_MAX:
            logger.warning("too many uses of rights to report: suggested policies may lack rules")
        by_token: dict[str, list[Need]] = {}
        for token, need in waiting:
            by_token.setdefault(token, []).append(need)
        return by_token

    async def _send(self, token: str, used: tuple[Need, ...]) -> None:
        while True:
            try:
                return await self._backend.acting_as(token).ask(ReportUsageCall(used))
            except Unavailable:
                await asyncio.sleep(RETRY_S)
            except RegistryError as problem:  # such as a token that was deleted meanwhile
                logger.debug("the use of rights was not reported: error=%s", problem)
                return None
