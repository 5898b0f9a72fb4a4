"""A storage engine that loses unsynced writes, and keeps a hash of the replicated state."""

import random
from typing import Any

from registry.errors import StorageError
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch


class StoreDisk:
    """The part of a store that outlasts its process."""

    def __init__(self) -> None:
        self.durable = MemoryStore()
        self.unsynced: list[Batch] = []
        #: The error of a damaged table. Opening the store raises it, and so does reading the state.
        self.damage: StorageError | None = None

    def sync(self) -> None:
        for batch in self.unsynced:
            self.durable.write(batch)
        self.unsynced.clear()

    def copy(self) -> StoreDisk:
        other = StoreDisk()
        other.durable.write(_puts(self.durable.scan(b"")))
        return other

    def crash(self, rng: random.Random) -> int:
        """Keep a random start of the unsynced batches. Returns the number of lost ones."""
        kept = rng.randint(0, len(self.unsynced))
        lost = len(self.unsynced) - kept
        del self.unsynced[kept:]
        self.sync()
        return lost


def _puts(pairs: Any) -> Batch:
    batch = Batch()
    for key, value in pairs:
        batch.put(key, value)
    return batch


class SimulatedStore(MemoryStore):
    def __init__(self, disk: StoreDisk) -> None:
        if disk.damage is not None:
            raise disk.damage
        super().__init__()
        self._disk = disk
        #: The method that fails next, and its error. As in RocksDB, all later calls fail too.
        self.failing: tuple[str, StorageError] | None = None
        self.has_failed = self.has_ended_process = False
        #: The sum of the hashes of all rows of the state. It depends on Python's hash seed.
        self.state_hash = 0
        self._hashes: dict[bytes, int] = {}
        for batch in (_puts(disk.durable.scan(b"")), *disk.unsynced):
            self._show(batch)

    def _fail_if_due(self, method: str) -> None:
        if self.failing is not None and (self.has_failed or self.failing[0] == method):
            self.has_failed = True
            raise self.failing[1]

    def get(self, key: bytes) -> bytes | None:
        if self._disk.damage is not None and key.startswith(STATE):
            self.failing = "read", self._disk.damage
            self._fail_if_due("read")
        return self._open().get(key)

    def write(self, batch: Batch) -> None:
        self._fail_if_due("write")
        self._show(batch)
        self._disk.unsynced.append(batch)

    def sync(self) -> None:
        self._fail_if_due("sync")
        super().sync()
        self._disk.sync()

    def replace(self, before: Batch, staged: Any) -> None:
        """Write two batches, unlike `MemoryStore`, so that a crash can leave `before` alone."""
        self.write(before)
        self.write(_puts(self.pairs_of(staged)))
        staged.discard()

    def _show(self, batch: Batch) -> None:
        super().write(batch)
        hashes = self._hashes
        for kind, key, value in batch.operations:
            if kind == Batch.DELETE_RANGE:
                if value > STATE:
                    deleted = [each for each in hashes if key <= each < value]
                    self.state_hash -= sum(map(hashes.pop, deleted))
            elif key.startswith(STATE):
                self.state_hash -= hashes.pop(key, 0)
                if kind == Batch.PUT:
                    hashes[key] = hash((key, value))
                    self.state_hash += hashes[key]
