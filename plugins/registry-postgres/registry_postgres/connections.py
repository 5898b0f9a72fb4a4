"""Finds the PostgreSQL primary among the configured hosts, and pools connections to it.

asyncpg's own pool is not used, because it resets a connection after each use, and waits for the
database after a cancelled call. This pool closes the socket of a cancelled call. It sends no cancel
request: that would make a commit visible before a synchronous standby has it.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from registry.errors import RegistryError
from registry.plugin_api import task_group

from . import statements
from .problems import FAILURES, reason
from .session import Primary, Session
from .settings import Address, Settings, parse_url
from .tls import tls_choices

#: The time limit for trying several hosts. It is shorter than the agent's own timeout, so that our
#: error, which names each host, comes first.
HOST_LIMIT_S = 1.5
#: Once one primary has answered, how long to wait for the other hosts, which may rank higher.
GRACE_S = 0.5
#: `review` asks the hosts at most this often.
REVIEW_S = 10.0


class _Rank(NamedTuple):
    """The sort key for choosing among several hosts that accept writes. The greatest wins.

    PostgreSQL's timeline, which grows with each promotion, outranks the length of the log. A former
    primary may have extra entries that it never acknowledged.
    """

    has_log: bool
    timeline: int
    epoch: int
    is_in_use: bool
    end: int
    earliness: int  # higher for hosts earlier in `url`, so that all servers break ties alike


class PrimaryPool:
    """A pool of connections to the primary. Each running call has its own connection."""

    def __init__(self, settings: Settings, name: str) -> None:
        self._settings = settings
        self._name = name
        self._tls = tls_choices(settings)
        self._hosts = parse_url(settings.url).hosts
        #: The host in use, and the other ones that accepted writes when it was chosen.
        self.primary: Primary | None = None
        self.rivals: list[Address] = []
        self._is_in_doubt = False  # a call has failed since the primary was chosen
        self._review_at_s = 0.0
        self._newest: dict[int, Primary] = {}  # the newest primary used so far, by `system_id`
        self._sessions: list[Session] = []  # includes the sessions that callers have taken
        self._idle: list[Session] = []
        self._is_closed = False

    async def fetch(self, statement: str, *arguments: object) -> list[Any]:
        """Run one statement and return its rows. Raises `RegistryError`."""
        session = await self.take()
        with self.using(session):
            rows = await session.fetch(statement, *arguments)
        self.give_back(session)
        return rows

    async def take(self) -> Session:
        """Return a session that the caller then owns. Raises `RegistryError`."""
        while self._idle:
            if not (session := self._idle.pop()).connection.is_closed():
                return session
        return await self._connect_again() or await self._adopt(await self._choose())

    def give_back(self, session: Session) -> None:
        self._idle.append(session)
        if self._is_closed:
            self._drop_idle()

    @contextmanager
    def using(self, session: Session) -> Iterator[None]:
        """Close the session if the block fails or is cancelled, and name the host in the error."""
        try:
            yield
        except BaseException as error:
            session.close()
            self._drop_idle()  # idle sessions may be dead too, and each would fail another call
            self._is_in_doubt = True
            if isinstance(error, (*FAILURES, RegistryError)):
                raise RegistryError(f"{session.primary.address}: {reason(error)}") from None
            raise

    async def review(self) -> None:
        """Switch to a better host, if there is one now.

        Calls to a former primary still succeed, so nothing else would end its use.
        """
        if len(self._hosts) == 1 or self.primary is None or time.monotonic() < self._review_at_s:
            return
        self._review_at_s = time.monotonic() + REVIEW_S
        with suppress(RegistryError):  # real calls will report a failure of the present host
            best = await self._choose()
            if self.primary.address in self.rivals:  # the host in use has answered, and ranks lower
                self.give_back(await self._adopt(best))
            else:
                best.close()

    def close(self) -> None:
        self._is_closed = True
        self._drop_idle()

    def _drop_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    async def _connect_again(self) -> Session | None:
        """Open another session to the current host, or return None if it must be chosen anew."""
        if self.primary is None or self._is_in_doubt:
            return None
        self._is_in_doubt = True  # stays True if this call fails or is cancelled
        with suppress(*FAILURES, RegistryError):
            session = await Session.open(self.primary.address, self._settings, self._tls)
            if session.primary == self.primary:
                return await self._adopt(session)
            session.close()
        return None

    async def _adopt(self, session: Session) -> Session:
        """Use this session's host from now on, and no other."""
        self.primary = self._newest[session.primary.system_id] = session.primary
        self._is_in_doubt = False
        for other in self._sessions:
            if other.primary != session.primary:
                other.close()
        self._sessions = [each for each in self._sessions if not each.connection.is_closed()]
        self._sessions.append(session)
        with self.using(session):
            await session.create_tables()
        return session

    async def _choose(self) -> Session:
        """Ask all hosts at once, and return a session to the best. Raises `RegistryError`."""
        ranks: dict[Session, _Rank] = {}
        reasons = dict.fromkeys(self._hosts, "no answer")
        limit = asyncio.timeout(HOST_LIMIT_S if len(self._hosts) > 1 else None)

        async def ask(address: Address) -> None:
            try:
                session, rank = await self._examine(address)
            except (*FAILURES, RegistryError) as error:
                reasons[address] = reason(error)
                return
            ranks[session] = rank
            if not (self._former_error(session.primary) or limit.expired()):
                limit.reschedule(asyncio.get_running_loop().time() + GRACE_S)

        best = None
        try:
            with suppress(TimeoutError):
                async with limit, task_group() as group:
                    for address in self._hosts:
                        group.create_task(ask(address))
            # Rule out former primaries only now: another call may have found a newer one meanwhile.
            errors = {each: self._former_error(each.primary) for each in ranks}
            best = max(
                (each for each in ranks if not errors[each]), key=ranks.__getitem__, default=None
            )
        finally:
            for session in ranks.keys() - {best}:
                session.close()
        if best is None:
            reasons.update({each.primary.address: error for each, error in errors.items()})
            raise RegistryError("; ".join(f"{host}: {text}" for host, text in reasons.items()))
        # Tell servers apart by their start time, since two poolers may lead to the same server.
        others = (each.primary for each in ranks)
        self.rivals = [
            each.address for each in others if each.started_us != best.primary.started_us
        ]
        return best

    async def _examine(self, address: Address) -> tuple[Session, _Rank]:
        session = await Session.open(address, self._settings, self._tls)
        has_items = False
        epoch = 0
        end = 0
        try:
            missing = await session.missing_tables()
            if "registry_logs" not in missing and "registry_batches" not in missing:
                [(epoch, end)] = await session.fetch(statements.PROGRESS, self._name)
            if "registry_items" not in missing:
                has_items = bool(await session.fetch(statements.ANY_ITEM, self._name))
        except BaseException:
            session.close()
            raise
        primary = session.primary
        earliness = -self._hosts.index(address)
        has_log = has_items or epoch > 0
        is_in_use = primary == self.primary
        return session, _Rank(has_log, primary.timeline, epoch, is_in_use, end, earliness)

    def _former_error(self, primary: Primary) -> str:
        newest = self._newest.get(primary.system_id, primary)
        if primary.timeline >= newest.timeline:
            return ""
        return (
            f"it is a former primary, on timeline {primary.timeline} after {newest.address} was on "
            f"{newest.timeline} (stop it or make it a standby; if it is the right database, "
            "restart this server)"
        )
