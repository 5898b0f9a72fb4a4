"""Applies a log, and describes what each entry did. Another Python can run this as a program.

The program reads the argument of `replay` from its input, and writes the result, as MessagePack.
"""

import sys
from collections.abc import Sequence
from hashlib import sha256

import msgspec

from registry.builtins import register_state
from registry.raft.messages import Entry, EntryKind
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch


class _HashingStore(MemoryStore):
    def __init__(self) -> None:
        super().__init__()
        self.hash = sha256()

    def write(self, batch: Batch) -> None:
        self.hash.update(msgspec.msgpack.encode(batch.operations))
        super().write(batch)


def replay(log: Sequence[bytes]) -> list[bytes]:
    """Apply the commands to an empty state, and return a digest after each.

    A digest covers all results and all writes so far.
    """
    store = _HashingStore()
    machine = StateMachine(store, report=lambda failure: None)
    digests = []
    for index, data in enumerate(log, machine.applied_index + 1):
        results = machine.apply([Entry(index, 1, EntryKind.COMMAND, data)])
        store.hash.update(msgspec.msgpack.encode(results))
        digests.append(store.hash.digest())
    return digests


if __name__ == "__main__":
    register_state()
    sys.stdout.buffer.write(
        msgspec.msgpack.encode(replay(msgspec.msgpack.decode(sys.stdin.buffer.read())))
    )
