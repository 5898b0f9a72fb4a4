"""Restore keys to an earlier state with transactions that fail if a key has changed meanwhile.

Each operation names the write that it replaces (`cas`, `delete-cas`). So a transaction is applied
completely to exactly the state that it was planned for, or it is rejected.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from registry.plugin_api import Entry, KeyOperation

from .store import NotInHistory, Version

#: Maximum number of operations in a transaction of the registry.
OPERATIONS_MAX = 128


class Step(msgspec.Struct, frozen=True):
    """One key to restore. `version` None deletes it.

    `cas` is the index of the write to replace, or 0 if the key must not exist.
    """

    key: str
    cas: int
    version: Version | None

    def operation(self) -> KeyOperation:
        if self.version is None:
            return KeyOperation("delete-cas", self.key, index=self.cas)
        value, flags = self.version.value or b"", self.version.flags
        return KeyOperation("cas", self.key, value, flags, index=self.cas)

    def bytes_max(self) -> int:
        """Return an upper limit for the size of the operation in the body of `/v1/txn`."""
        value = self.version.value if self.version is not None else None
        return 200 + 6 * len(self.key) + 4 * (len(value or b"") // 3 + 1)


def plan(present: Mapping[str, Entry], wanted: Mapping[str, Version]) -> list[Step]:
    """Return the steps that change `present` into `wanted`, sorted by key.

    Raises `NotInHistory` if a secret would change: the history could not bring its value back.
    """
    steps = []
    for key in sorted({*present, *wanted}, key=str.encode):
        now, then = present.get(key), wanted.get(key)
        if (now and now.is_secret) or (then and then.secret):
            if now and then and now.modify_index == then.modify_index:
                continue
            raise NotInHistory(
                f"the secret {key} has changed, and the history keeps no secret values"
            )
        if (
            now is not None
            and then is not None
            and (now.value, now.flags)
            == (
                then.value,
                then.flags,
            )
        ):
            continue
        steps.append(Step(key, now.modify_index if now is not None else 0, then))
    return steps


def transactions(steps: Sequence[Step], bytes_max: int) -> list[list[Step]]:
    """Group the steps into as few transactions as possible, in order.

    A step larger than `bytes_max` gets its own transaction.
    """
    found: list[list[Step]] = []
    room = 0
    for step in steps:
        size = step.bytes_max()
        if not found or len(found[-1]) == OPERATIONS_MAX or size > room:
            found.append([])
            room = bytes_max - 2
        found[-1].append(step)
        room -= size
    return found
