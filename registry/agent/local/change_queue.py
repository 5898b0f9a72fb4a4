"""Groups changes of the local services and checks, so that they share one sync of the disk.

A change has three steps. It is *planned*, which validates it against the current records. Then it
is stored, and then installed. Changes that arrive while the disk works form the next group.

All changes of a group are planned before the first is installed. The result is the same as running
them one by one, because a group never has two changes of the same service or check. So a record
cannot change between the permission check and the installation.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence

import msgspec

from registry.agent.local.group_lock import GroupLock
from registry.agent.local.persistence import Persistence, StoredCheck, StoredService, encode_change
from registry.agent.local.record_file import EncodedRecords
from registry.agent.records import LocalCheck
from registry.errors import Unavailable
from registry.state.base import WriteOrigin
from registry.values.catalog import fold

#: Most changes in one group. A whole group is planned without yielding to the event loop.
GROUP_MAX = 32

_HELD = "this agent is being replaced; retry later, or undo that with `registry to-consul abort`"


class LocalChange(msgspec.Struct, kw_only=True):
    """The records that one valid request adds, replaces and removes."""

    service: StoredService | None = None
    checks: Sequence[LocalCheck] = ()
    removed_service: str = ""
    removed_checks: Sequence[str] = ()
    token: str = ""  # the token with which removals are written to the catalog
    origin: WriteOrigin | None = None  # the author of the change in the catalog; None: the agent
    # Whether the new records are written to disk. If False, their older versions are deleted there.
    is_stored: bool = True

    def encoded(self) -> EncodedRecords:
        services: dict[str, StoredService | None] = {}
        if self.service is not None:
            services[self.service.service.id] = self.service if self.is_stored else None
        if self.removed_service:
            services[self.removed_service] = None
        checks: dict[str, StoredCheck | None] = dict.fromkeys(self.removed_checks)
        for check in self.checks:
            kind = check.type_name if check.runner is None else ""
            stored = StoredCheck(check=check.definition, type=kind)
            checks[check.check_id] = stored if self.is_stored else None
        return encode_change(services, checks)


class _Request(msgspec.Struct):
    plan: Callable[[], LocalChange | None]
    service_id: str
    check_ids: Sequence[str]
    is_waiting: bool = True
    is_installed: bool = False
    error: Exception | None = None


class ChangeQueue:
    """Runs changes in the order of their arrival. Each waiting caller has one entry in the queue.

    It needs no task: the caller that gets the lock runs the whole group.
    """

    def __init__(
        self,
        persistence: Persistence,
        find_check: Callable[[str], LocalCheck | None],
        install: Callable[[LocalChange], None],
    ) -> None:
        #: Held while a group of changes is applied. Code that changes services or checks without
        #: the queue must hold it too.
        self.lock = GroupLock()
        self.is_held = asyncio.Event()
        self._persistence = persistence
        self._find_check = find_check
        self._install = install
        self._requests: deque[_Request] = deque()

    async def submit(
        self, plan: Callable[[], LocalChange | None], service_id: str, *check_ids: str
    ) -> bool:
        """Store and install the change that `plan` returns. Returns False if it returns None.

        `plan` may read only the given service ("" for none) and checks, and the records that belong
        with them. Raises the errors of `plan` and `StorageError`; then nothing has changed. If the
        caller is cancelled, the change is either both stored and installed, or neither.
        """
        request = _Request(plan, service_id, check_ids)
        self._requests.append(request)
        try:
            async with self.lock.unless(lambda: not request.is_waiting):
                while request.is_waiting:
                    await self._run(self._take_group())
        finally:
            request.is_waiting = False
        if request.error is not None:
            raise request.error
        return request.is_installed

    def _take_group(self) -> list[_Request]:
        group: list[_Request] = []
        taken: set[tuple[str, str]] = set()
        while self._requests and len(group) < GROUP_MAX:
            if (request := self._requests[0]).is_waiting:
                records = self._records_of(request)
                if not taken.isdisjoint(records):
                    break
                taken.update(records)
                request.is_waiting = False
                group.append(request)
            self._requests.popleft()
        return group

    def _records_of(self, request: _Request) -> list[tuple[str, str]]:
        """Return the records that a request depends on. A service includes its checks."""
        records = [("service", request.service_id)] if request.service_id else []
        for check_id in request.check_ids:
            records.append(("check", check_id))
            if (check := self._find_check(check_id)) and check.service_id:
                records.append(("service", check.service_id))
        return [(kind, fold(name)) for kind, name in records]

    async def _run(self, group: list[_Request]) -> None:
        """Plan, store and install a group. An error is handed to the caller whose change failed."""
        planned: list[tuple[_Request, LocalChange]] = []
        encoded = []
        for request in group:
            try:
                if (change := request.plan()) is not None:
                    if self.is_held.is_set():
                        raise Unavailable(_HELD)
                    encoded.append(change.encoded())
                    planned.append((request, change))
            except Exception as error:
                request.error = error
        try:
            await self._persistence.save(*encoded)
        except Exception as error:
            for request, _ in planned:
                request.error = error
            return
        for request, change in planned:
            try:
                self._install(change)
                request.is_installed = True
            except Exception as error:
                request.error = error
