"""Restore keys to an earlier state with transactions that fail if a key has changed meanwhile.

Each operation names the write that it replaces (`cas`, `delete-cas`). So a transaction is applied
completely to exactly the state that it was planned for, or it is rejected.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from .store import NotKept, Version

#: Maximum number of operations in a transaction of the registry.
OPERATIONS_MAX = 128


class Present(msgspec.Struct, frozen=True):
    """The current state of a key."""

    value: bytes
    flags: int
    modify_index: int
    secret: bool = False


class Step(msgspec.Struct, frozen=True):
    """One key to restore. `version` None deletes it.

    `cas` is the index of the write to replace, or 0 if the key must not exist.
    """

    key: str
    cas: int
    version: Version | None

    def operation(self) -> dict[str, Any]:
        """Return the operation in the format of `/v1/txn`."""
        if self.version is None:
            return {"KV": {"Verb": "delete-cas", "Key": self.key, "Index": self.cas}}
        return {
            "KV": {
                "Verb": "cas",
                "Key": self.key,
                "Index": self.cas,
                "Value": base64.b64encode(self.version.value or b"").decode(),
                "Flags": self.version.flags,
            }
        }

    def bytes_max(self) -> int:
        """Return an upper limit for the size of the operation in a transaction."""
        value = self.version.value if self.version is not None else None
        return 200 + 6 * len(self.key) + 4 * (len(value or b"") // 3 + 1)


def read_present(entries: Iterable[Mapping[str, Any]]) -> dict[str, Present]:
    """Return the entries of a `/v1/kv/` response by key."""
    return {
        entry["Key"]: Present(
            base64.b64decode(entry["Value"] or ""),
            entry["Flags"],
            entry["ModifyIndex"],
            "Secret" in entry,
        )
        for entry in entries
    }


def plan(present: Mapping[str, Present], wanted: Mapping[str, Version]) -> list[Step]:
    """Return the steps that change `present` into `wanted`, sorted by key.

    Raises `NotKept` if a secret would change: the history could not bring its value back.
    """
    steps = []
    for key in sorted({*present, *wanted}, key=str.encode):
        now, then = present.get(key), wanted.get(key)
        if (now and now.secret) or (then and then.secret):
            if now and then and now.modify_index == then.modify_index:
                continue
            raise NotKept(f"the secret {key} has changed, and the history keeps no secret values")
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
