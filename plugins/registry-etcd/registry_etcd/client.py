"""Transactions on a cluster of etcd, through one member at a time.

A failed call is never retried on another member. The first member may have executed an append, and
the retry would then be refused, which the caller takes to mean that nothing was written.
"""

import asyncio
from collections.abc import Sequence

from . import wire
from .member import EtcdError, EtcdMember, EtcdRefused, read_credentials
from .settings import Settings

#: The member that failed last is used again only if no other one answers within this time.
_HEAD_START_S = 0.25


class EtcdClient:
    """Sends calls to an etcd cluster. Failures raise `EtcdError`; the caller sets the timeouts."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._member: EtcdMember | None = None
        self._failed_endpoint = ""
        self._connecting = asyncio.Lock()

    async def read(self, *gets: bytes) -> list[list[wire.Pair]]:
        """Return the result of each `wire.get`, all from one revision. Linearizable."""
        return wire.found_pairs(await self.call("KV/Txn", wire.transaction([], gets)))

    async def read_number(self, key: bytes) -> int:
        """Read a key's value as an integer. Returns 0 if the key is missing."""
        [found] = await self.read(wire.get(key))
        return int(found[0].value) if found else 0

    async def write(self, conditions: Sequence[bytes], operations: Sequence[bytes]) -> int:
        """Run a transaction, and return the new revision.

        Returns 0 if a condition was false, in which case nothing was written.
        """
        request = wire.transaction(conditions, operations)
        return wire.written_revision(await self.call("KV/Txn", request))

    async def call(self, method: str, request: bytes) -> bytes:
        member = await self.member()
        try:
            return await member.call(method, request)
        except EtcdRefused:
            raise
        # Switch members after a cancellation too: a hung member shows only as a caller's timeout.
        except EtcdError, asyncio.CancelledError:
            if not member.is_logging_in:
                await self.leave(member)
            raise

    async def member(self) -> EtcdMember:
        async with self._connecting:
            if self._member is None:
                self._member = await self._connect()
            return self._member

    async def leave(self, member: EtcdMember) -> None:
        """Make the next call connect again, to another member if possible."""
        if member is self._member:
            self._member = None
            self._failed_endpoint = member.endpoint
            await member.close()

    async def aclose(self) -> None:
        if self._member is not None:
            await self.leave(self._member)

    async def _connect(self) -> EtcdMember:
        """Return the member that answers first, so that a dead one delays nothing."""
        settings = self._settings
        credentials = None
        if settings.uses_tls:
            credentials = await asyncio.to_thread(read_credentials, settings)
        members = [EtcdMember(each, settings, credentials) for each in settings.endpoints]
        chosen = None
        try:
            chosen = await self._fastest(members) if len(members) > 1 else members[0]
            return chosen
        finally:
            for member in members:
                if member is not chosen:
                    await member.close()

    async def _fastest(self, members: Sequence[EtcdMember]) -> EtcdMember:
        results: asyncio.Queue[EtcdMember | str] = asyncio.Queue(len(members))

        async def probe(member: EtcdMember) -> None:
            if member.endpoint == self._failed_endpoint:
                await asyncio.sleep(_HEAD_START_S)
            try:
                await member.probe()
                results.put_nowait(member)
            except EtcdError as error:
                results.put_nowait(str(error))

        reasons = []
        async with asyncio.TaskGroup() as group:
            probes = [group.create_task(probe(member)) for member in members]
            for _ in members:
                if isinstance(result := await results.get(), EtcdMember):
                    for task in probes:
                        task.cancel()
                    return result
                reasons.append(result)
        raise EtcdError("; ".join(sorted(reasons)))
