"""Keeps etcd within its quota, and removes as little of its history as that allows.

A compaction affects all users of an etcd, so it is done only as etcd grows. A key, the *mark*,
records a revision and etcd's size at that time. Once etcd has grown by a share of its free quota,
the history up to the marked revision is compacted, and the mark moves to the current revision. If
another program compacts sooner, our compaction has no effect. The mark survives a change of leader,
and all clusters under one prefix share it.
"""

import asyncio
from contextlib import suppress

import msgspec

from . import wire
from .client import EtcdClient
from .member import EtcdError, EtcdRefused, read_file_bytes, read_quota_bytes
from .settings import Settings

_DEFAULT_QUOTA_BYTES = 2 << 30

#: Compact when etcd has grown by this share of its free quota. The history then reaches twice this
#: share, and the rest is left for bursts and fragmentation.
_GROWTH_SHARE = 1 / 8
_WARNING_SHARE = 0.8

#: etcd's size is checked after this many revisions. A revision adds at most about 1 MiB. In an idle
#: cluster, that is one check every few seconds.
_REVISIONS_PER_CHECK = 16
_CHECK_TIMEOUT_S = 10.0

#: Every etcd counts this revision as compacted, so a compaction up to it only tests the permission.
_NO_REVISION = -1

_SEE_README = 'see "Space" in the README of registry-etcd'


class _Mark(msgspec.Struct, frozen=True):
    revision: int
    used_bytes: int  # etcd's smallest size since that revision


class Space:
    """Checks the size of etcd and compacts it, in one background task."""

    def __init__(self, client: EtcdClient, settings: Settings) -> None:
        self._client = client
        self._settings = settings
        self._key = settings.prefix.encode() + b"compaction"
        # The cached quota, and the connection over which it was read.
        self._quota: tuple[object, int] = (None, _DEFAULT_QUOTA_BYTES)
        self._checked_revision = 0
        self._permitted_on: object = None  # the connection over which etcd last allowed compactions
        self._task: asyncio.Task[None] | None = None

    def check_soon(self, revision: int) -> None:
        """Compact in the background if it is due. The argument is a recent revision of etcd."""
        is_due = abs(revision - self._checked_revision) >= _REVISIONS_PER_CHECK
        if self._settings.compact and is_due and (self._task is None or self._task.done()):
            self._checked_revision = revision
            self._task = asyncio.get_running_loop().create_task(self._check(), name="etcd-space")

    async def warnings(self) -> tuple[str, ...]:
        """Return the reasons why etcd may run out of space."""
        found = []
        file_bytes = await self._file_bytes()
        # Skip the quota if the size is unknown: two waits for /metrics would outlast the call.
        if file_bytes and file_bytes > (quota_bytes := await self._quota_bytes()) * _WARNING_SHARE:
            size, quota = (round(each / (1 << 20)) for each in (file_bytes, quota_bytes))
            found.append(
                f"etcd's file, with its free pages, takes {size} MiB of its quota of {quota} MiB; "
                f"{_SEE_README}"
            )
        if self._settings.compact and await self._is_compaction_denied():
            found.append(
                "etcd refuses to compact its history for this user, so it may fill up: start etcd "
                "with --auto-compaction-retention=5m, and set compact = false in "
                f"plugins.settings.etcd; {_SEE_README}"
            )
        return tuple(found)

    async def close(self) -> None:
        if self._task is not None and self._task.cancel():
            await asyncio.wait([self._task])

    async def _check(self) -> None:
        try:
            async with asyncio.timeout(_CHECK_TIMEOUT_S):
                if revision := await self._move_mark():
                    await self._client.call("KV/Compact", wire.compaction(revision))
        except EtcdRefused:
            self._permitted_on = None  # so `warnings` asks again
        except EtcdError, TimeoutError:
            pass  # the server's own calls report an outage, and the next check tries again

    async def _move_mark(self) -> int:
        """Record etcd's size and revision if needed. Returns the revision to compact to, or 0."""
        [found] = await self._client.read(wire.get(self._key))
        status = await self._status()
        quota_bytes = await self._quota_bytes()
        new = _Mark(status.revision, status.used_bytes)
        due = 0
        if found:
            old = msgspec.json.decode(found[0].value, type=_Mark)
            growth_bytes = status.used_bytes - old.used_bytes
            if growth_bytes < 0:
                new = _Mark(old.revision, status.used_bytes)
            elif growth_bytes > (quota_bytes - old.used_bytes) * _GROWTH_SHARE:
                due = old.revision
            else:
                return 0
        is_unchanged = wire.has_revision(self._key, found[0].revision if found else 0)
        write = wire.put(self._key, msgspec.json.encode(new))
        return due if await self._client.write([is_unchanged], [write]) else 0

    async def _is_compaction_denied(self) -> bool:
        """Ask etcd, unless it has allowed compactions before: etcd 3.4 logs each such question."""
        member = await self._client.member()
        if self._permitted_on is not member:
            try:
                await self._client.call("KV/Compact", wire.compaction(_NO_REVISION))
            except EtcdRefused as error:
                if "has been compacted" not in str(error):
                    return "permission denied" in str(error)
            self._permitted_on = member
        return False

    async def _status(self) -> wire.Status:
        return wire.status(await self._client.call("Maintenance/Status", b""))

    async def _file_bytes(self) -> int:
        """Return the size of the member's file, or 0 if it is unknown."""
        with suppress(EtcdRefused):  # a current etcd gives its status only to root
            return (await self._status()).file_bytes
        member = await self._client.member()
        with suppress(TimeoutError):
            return await asyncio.to_thread(read_file_bytes, member.endpoint, self._settings)
        return 0

    async def _quota_bytes(self) -> int:
        """Return the member's quota, which changes only with a restart."""
        member = await self._client.member()
        if self._quota[0] is not member:
            with suppress(TimeoutError):  # the next call asks again
                found = await asyncio.to_thread(read_quota_bytes, member.endpoint, self._settings)
                self._quota = member, found or self._quota[1]
        return self._quota[1]
