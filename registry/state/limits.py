"""Applies `registry.values.sizes.limits` to the commands of callers, before they are proposed.

A server's own tasks are not limited, and neither is `apply`.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Final

import msgspec

from registry.errors import TooLarge
from registry.state.base import Command
from registry.state.catalog.commands import Register
from registry.state.catalog.records import NODE_CHECKS, SERVICES, get_check, node_level_checks
from registry.state.kv import KvCas, KvSet
from registry.state.tables import rows_under
from registry.state.txn import CheckOperation, NodeOperation, Txn, value_writes
from registry.storage.store import Reader
from registry.values.catalog import Check, fold
from registry.values.sizes.limits import KEY, NODE_WORK, validate_copied_tags, validate_sizes
from registry.values.sizes.value_room import USUAL

#: The verbs of a transaction that can store a new name.
_STORING_VERBS: Final = frozenset(("set", "cas", "lock"))

#: Handling this many bytes of a record takes about as long as handling one more small record.
_STEP_BYTES: Final = 1024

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


def validate_node_work(command: Command, reader: Reader) -> None:
    """Raise `TooLarge` if the command's changes of nodes and of their own checks cost too much.

    Such a change affects all services of the node, and rewrites the list of the node's checks. So
    its cost is the size of the node. A single change is always allowed, as agents send it.
    """
    if not isinstance(command, Register | Txn):
        return
    changes = list(_node_changes(command, reader))
    if len(changes) < 2:
        return
    added = Counter[str]()
    for node, steps in changes:
        added[node] += steps
    work = 0
    for node, count in Counter(node for node, _ in changes).items():
        work += count * (added[node] + _node_steps(reader, node, NODE_WORK.maximum // count))
        NODE_WORK.validate(work)


def _node_changes(command: Register | Txn, reader: Reader) -> Iterator[tuple[str, int]]:
    """Yield the node of each change that affects a whole node, and the steps that it adds to it."""
    checks: list[tuple[str, Check]] = []
    if isinstance(command, Register):
        checks = [(command.node, each) for each in command.checks] if command.checks[1:] else []
    else:
        for each in command.operations:
            if isinstance(each, NodeOperation) and each.verb != "get":
                yield fold(each.node.node), 0
            elif isinstance(each, CheckOperation) and each.verb != "get":
                checks.append((each.check.node, each.check))
    for node, check in checks:
        stored = get_check(reader, node, check.check_id or check.name)
        if stored is not None and not stored.service_id:
            yield fold(node), 0
        elif not check.service_id:
            yield fold(node), 1 + len(msgspec.msgpack.encode(check)) // _STEP_BYTES


def _node_steps(reader: Reader, node: str, services_max: int) -> int:
    """Return the size of a node: its services and own checks, where large records count more."""
    services = rows_under(reader, SERVICES.key(node), limit=services_max + 1)
    steps = sum(1 + len(raw) // _STEP_BYTES for _, raw in services)
    row = reader.get(NODE_CHECKS.key(node)) or b""
    return steps + len(node_level_checks(reader, node)) + len(row) // _STEP_BYTES
