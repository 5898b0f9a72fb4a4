"""Applies `registry.values.sizes.limits` to the commands of callers, before they are proposed.

A server's own tasks are not limited, and neither is `apply`.
"""

from __future__ import annotations

from typing import Final

import msgspec

from registry.errors import TooLarge
from registry.state.base import Command
from registry.state.catalog.commands import Register
from registry.state.kv import KvCas, KvSet
from registry.state.txn import Txn, value_writes
from registry.values.sizes.limits import KEY, validate_copied_tags, validate_sizes
from registry.values.sizes.value_room import USUAL

#: The verbs of a transaction that can store a new name.
_STORING_VERBS: Final = frozenset(("set", "cas", "lock"))

USUAL_ENTRY_BYTES: Final = USUAL.entry_bytes


def validate_command(command: Command) -> None:
    """Raise `TooLarge` if the command would store a name, key or list above its limit."""
    if isinstance(command, (KvSet, KvCas)):  # fast path: only the key has to be checked
        KEY.validate(len(command.key))
    elif isinstance(command, Txn):
        validate_sizes([each for each in command.operations if each.verb in _STORING_VERBS])
    elif command.has_size_limits:
        validate_sizes(command)
        if type(command) is Register and command.service is not None:
            validate_copied_tags(command.service.tags, len(command.checks))


def validate_size_without_values(command: Command, size: int) -> None:
    """Raise `TooLarge` if an entry of `size` bytes, minus its KV values, exceeds the limit."""
    rest = size - sum(len(msgspec.msgpack.encode(each.value)) for each in value_writes(command))
    if rest > USUAL_ENTRY_BYTES:
        raise TooLarge(f"a command of {rest} bytes is over the limit of {USUAL_ENTRY_BYTES}")
