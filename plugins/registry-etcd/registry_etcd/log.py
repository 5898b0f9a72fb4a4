"""One log in etcd: the calls of `registry.hooks.ExternalLog`.

The leader holds a claim that expires. etcd has no clock that a transaction could compare, so a
rival server times the claim itself. It starts timing when it reads a revision of the claim, which
is always later than the holder's renewal began. It takes over only if the revision is unchanged
after the claim's whole duration.
"""

import time
from collections.abc import Sequence
from urllib.parse import urlsplit

import msgspec

from registry.hooks import AppendRefused, EngineDescription, Item, LogTrimmed

from . import wire
from .client import EtcdClient
from .layout import SPAN, LogKeys, decode_batch, entries_from
from .member import EtcdError
from .settings import Settings
from .space import Space
from .tail import LogTail

#: How often `claim` tries its compare-and-swap, which fails only if another call changes the claim
#: between our read and our write.
_CLAIM_ATTEMPTS = 8


class _Claim(msgspec.Struct, frozen=True):
    holder: str | None = None
    epoch: int = 0
    ttl_s: float = 0.0  # 0: released


class EtcdLog:
    def __init__(self, settings: Settings, name: str) -> None:
        self._client = EtcdClient(settings)
        self._keys = LogKeys(settings.prefix, name)
        self._space = Space(self._client, settings)
        self._tail: LogTail | None = None
        self._seen, self._seen_at_s = (_Claim(), 0), 0.0  # a rival's claim and its revision

    async def claim(self, holder: str, ttl_s: float) -> int:
        keys = self._keys
        for _ in range(_CLAIM_ATTEMPTS):
            old, revision = await self._read_claim()
            epoch = old.epoch
            writes = []
            if old.holder != holder:
                if not ttl_s or self._age_s(old, revision) < old.ttl_s:
                    return 0
                epoch += 1
                writes.append(wire.put(keys.epoch, b"%d" % epoch))
            writes.append(wire.put(keys.claim, msgspec.json.encode(_Claim(holder, epoch, ttl_s))))
            if await self._client.write([wire.has_revision(keys.claim, revision)], writes):
                self._space.check_soon(revision)
                return epoch if ttl_s else 0
        raise EtcdError("other calls keep changing the claim")

    async def _read_claim(self) -> tuple[_Claim, int]:
        [found] = await self._client.read(wire.get(self._keys.claim))
        if not found:
            return _Claim(), 0
        return msgspec.json.decode(found[0].value, type=_Claim), found[0].revision

    def _age_s(self, claim: _Claim, revision: int) -> float:
        if self._seen != (claim, revision):
            self._seen = (claim, revision)
            self._seen_at_s = time.monotonic()
        return time.monotonic() - self._seen_at_s

    async def append(self, epoch: int, first: int, entries: Sequence[bytes]) -> None:
        if (tail := self._tail) is not None and not tail.waiters:
            self._tail = None
            await tail.close()  # we are the leader now, and need not watch our own appends
        keys = self._keys
        last = first + len(entries) - 1
        if first == 1:
            is_next = wire.has_revision(keys.end, 0)
        else:
            is_next = wire.has_value(keys.end, b"%d" % (first - 1))
        conditions = [wire.has_value(keys.epoch, b"%d" % epoch), is_next]
        writes = [keys.put_batch(last, entries), wire.put(keys.end, b"%d" % last)]
        if not await self._client.write(conditions, writes):
            raise AppendRefused

    async def read(self, first: int) -> list[bytes]:
        if self._tail is not None and (entries := self._tail.take(first)):
            return entries
        keys = self._keys
        end, small, large = await self._client.read(wire.get(keys.end), *keys.get_batches(first))
        entries = entries_from(first, sorted(map(decode_batch, small + large)))
        if not entries and end and first <= int(end[0].value):
            raise LogTrimmed
        return entries

    async def wait(self, after: int) -> None:
        if self._tail is None or self._tail.has_ended:
            self._tail = LogTail(self._client, self._keys)
        await self._tail.wait(after)

    async def trim(self, to: int) -> None:
        keys = self._keys
        for after in range(await self._client.read_number(keys.trimmed), to, SPAN):
            last = min(after + SPAN, to)
            progress = wire.put(keys.trimmed, b"%d" % last)
            await self._client.write([], [*keys.delete_batches(after, last), progress])
        if self._tail is not None:
            self._tail.forget(to)

    async def get(self, key: str) -> Item | None:
        [found] = await self._client.read(wire.get(self._keys.item(key)))
        return Item(found[0].value, found[0].revision) if found else None

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        item = self._keys.item(key)
        conditions = []
        if version is not None:
            conditions.append(wire.has_revision(item, version))
        if epoch is not None:
            conditions.append(wire.has_value(self._keys.epoch, b"%d" % epoch))
        return await self._client.write(conditions, [wire.put(item, value)])

    async def delete(self, key: str) -> None:
        await self._client.write([], [wire.delete(self._keys.item(key))])

    async def versions(self, prefix: str) -> dict[str, int]:
        [found] = await self._client.read(wire.get_keys(self._keys.item(prefix)))
        return {self._keys.item_key(pair): pair.revision for pair in found}

    async def describe(self) -> EngineDescription:
        """Return etcd's host and warnings.

        `generation` is left unset, because a deposed etcd leader cannot commit writes.
        """
        warnings = await self._space.warnings()
        member = await self._client.member()
        host = urlsplit(member.endpoint).netloc
        return EngineDescription(host=host, warnings=warnings, is_filling_up=bool(warnings))

    async def close(self) -> None:
        try:
            await self._space.close()
            if self._tail is not None:
                await self._tail.close()
        finally:
            await self._client.aclose()
