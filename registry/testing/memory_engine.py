"""The simplest log engine that meets the contract: in memory, for servers in one process."""

import asyncio
from collections.abc import Mapping, Sequence

from registry.hooks import AppendRefused, EngineDescription, Item, LogTrimmed

_READ_BYTES = 1 << 20


class LogInMemory:
    """Implements `registry.hooks.ExternalLog`. All servers share the object."""

    def __init__(self) -> None:
        self.entries: list[bytes] = []
        self.trimmed = 0  # the position before the first of `entries`
        self.holder = ""
        self.epoch = 0
        self.expires_s = 0.0
        self.items: dict[str, Item] = {}
        self.puts = 0
        self.description = EngineDescription(host="memory")
        self._appended = asyncio.Event()

    @property
    def end(self) -> int:
        return self.trimmed + len(self.entries)

    async def claim(self, holder: str, ttl_s: float) -> int:
        now_s = asyncio.get_running_loop().time()
        if holder != self.holder:
            if not ttl_s or now_s < self.expires_s:
                return 0
            self.holder = holder
            self.epoch = self.epoch + 1
        self.expires_s = now_s + ttl_s
        return self.epoch if ttl_s else 0

    async def append(self, epoch: int, first: int, entries: Sequence[bytes]) -> None:
        if not epoch or (epoch, first) != (self.epoch, self.end + 1):
            raise AppendRefused
        self.entries += entries
        self._appended.set()
        self._appended.clear()

    async def read(self, first: int) -> list[bytes]:
        if first <= self.trimmed:
            raise LogTrimmed
        start = stop = first - self.trimmed - 1
        size = 0
        while stop < len(self.entries) and size < _READ_BYTES:
            size += len(self.entries[stop])
            stop += 1
        return self.entries[start:stop]

    async def wait(self, after: int) -> None:
        while self.end <= after:
            await self._appended.wait()

    async def trim(self, to: int) -> None:
        if to > self.trimmed:
            del self.entries[: to - self.trimmed]
            self.trimmed = to

    async def get(self, key: str) -> Item | None:
        return self.items.get(key)

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, epoch: int | None = None
    ) -> int:
        present = self.items[key].version if key in self.items else 0
        if version not in (None, present) or epoch not in (None, self.epoch or None):
            return 0
        self.puts += 1
        self.items[key] = Item(value, self.puts)
        return self.puts

    async def delete(self, key: str) -> None:
        self.items.pop(key, None)

    async def versions(self, prefix: str) -> Mapping[str, int]:
        return {key: item.version for key, item in self.items.items() if key.startswith(prefix)}

    async def describe(self) -> EngineDescription:
        return self.description

    async def close(self) -> None:
        """Do nothing, because there is no connection to close."""


class MemoryEngine:
    """The logs of one engine, by name."""

    def __init__(self) -> None:
        self.logs: dict[str, LogInMemory] = {}

    def open(self, name: str) -> LogInMemory:
        return self.logs.setdefault(name, LogInMemory())
