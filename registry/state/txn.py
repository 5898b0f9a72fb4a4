"""Transactions: up to 64 operations on keys, nodes, services and checks, all or nothing.

The result lists every failed operation with its position. If one fails, nothing is changed. First
all operations are validated one by one, for example for a missing name or a lock delay. Only if all
are valid do they run, in order; each sees the changes of the earlier ones.

For each kind of operation, a table maps the names of its verbs to functions.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated, Any, Final

import msgspec

from registry.state import kv, locks
from registry.state.base import Command, Query, Refused, Transaction
from registry.state.catalog import checks as catalog_checks
from registry.state.catalog import nodes as catalog_nodes
from registry.state.catalog import rules as catalog_rules
from registry.state.catalog import services as catalog_services
from registry.state.catalog.records import get_check, get_node, get_node_by_id, get_service
from registry.state.kv import KvEntry
from registry.state.level import has_level
from registry.state.topics import Topic
from registry.state.uuids import strict_uuid_error
from registry.storage.store import Reader, prefix_stop
from registry.values.bounds import Bound, Unsigned
from registry.values.catalog import Check, Node, Service
from registry.values.quote import quote

#: The highest number of operations in one transaction. It limits how long other commands wait.
OPERATIONS_MAX: Final = 64
#: Limits for get-tree in a transaction that writes: every server reads these keys while it applies
#: the command.
READ_KEYS_MAX: Final = 4096
READ_BYTES_MAX: Final = 4 << 20

TOO_MANY: Final = "Transaction contains too many operations"

_KV_WRITES: Final = frozenset(
    {"set", "cas", "lock", "unlock", "delete", "delete-tree", "delete-cas"}
)


class KvOperation(msgspec.Struct, frozen=True, kw_only=True, tag="kv", omit_defaults=True):
    """`index` is the expected modify index for cas, delete-cas and check-index.

    `or_empty` only applies to `get`: a missing key is returned with an empty value.
    """

    verb: str
    key: bytes
    value: bytes = b""
    flags: Unsigned = 0
    index: Unsigned = 0
    session: str = ""
    or_empty: bool = False


class NodeOperation(msgspec.Struct, frozen=True, kw_only=True, tag="node", omit_defaults=True):
    """cas and delete-cas compare with `node.modify_index`.

    The same applies to services and checks.
    """

    verb: str
    node: Node


class ServiceOperation(
    msgspec.Struct, frozen=True, kw_only=True, tag="service", omit_defaults=True
):
    verb: str
    node: str
    service: Service


class CheckOperation(msgspec.Struct, frozen=True, kw_only=True, tag="check", omit_defaults=True):
    verb: str
    check: Check


TxnOperation = KvOperation | NodeOperation | ServiceOperation | CheckOperation


class KvResult(msgspec.Struct, frozen=True):
    """A key and its entry. The value is only included for `get` and `get-tree`."""

    key: bytes
    entry: KvEntry


Result = KvResult | Node | Service | Check


class TxnError(msgspec.Struct, frozen=True):
    """The reason why the operation at position `op_index` failed."""

    op_index: int
    what: str


class TxnOutcome(msgspec.Struct, frozen=True):
    """Either results in the order of the operations, or errors.

    With errors, nothing was changed.
    """

    results: tuple[Any, ...] = ()
    errors: tuple[TxnError, ...] = ()


def is_write(operation: TxnOperation) -> bool:
    """Whether a transaction with this operation must go through the log.

    An unknown KV verb need not, other unknown verbs must; both only fail (observed).
    """
    if isinstance(operation, KvOperation):
        return operation.verb in _KV_WRITES
    return operation.verb != "get"


class Txn(Command, tag="txn", frozen=True, kw_only=True):
    """Run all operations or, if one fails, undo them. Returns a `TxnOutcome`."""

    operations: Annotated[tuple[TxnOperation, ...], Bound(max_length=OPERATIONS_MAX)]

    def apply(self, tx: Transaction) -> TxnOutcome:
        for operation in self.operations:
            if isinstance(operation, KvOperation):
                kv.entry_to_change(tx, operation.key)  # an ended session must hold no lock here
        outcome = _read_size_error(tx, self.operations) or _run(tx, self.operations)
        if outcome.errors:
            tx.undo()
        return outcome


class TxnRead(Query, tag="txn-read", frozen=True, kw_only=True):
    """Operations that only read: `TxnOutcome`.

    It has no index, because transactions do not block.
    """

    operations: tuple[TxnOperation, ...]

    def run(self, reader: Reader) -> tuple[int, TxnOutcome]:
        if len(self.operations) > OPERATIONS_MAX:
            return 0, TxnOutcome(errors=(TxnError(OPERATIONS_MAX, TOO_MANY),))
        return 0, _run(Transaction(reader), self.operations)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return ()


def _read_size_error(tx: Transaction, operations: Sequence[TxnOperation]) -> TxnOutcome | None:
    """The error if all get-tree operations together read more than is allowed, or None."""
    trees = [
        (place, operation.key)
        for place, operation in enumerate(operations)
        if isinstance(operation, KvOperation) and operation.verb == "get-tree" and operation.key
    ]
    if not trees or not has_level(tx, 2):
        return None
    keys, size = 0, 0
    for place, prefix in trees:
        start = kv.ENTRIES + prefix
        for _, raw in tx.scan(start, prefix_stop(start)):
            keys, size = keys + 1, size + len(raw)
            if keys > READ_KEYS_MAX or size > READ_BYTES_MAX:
                what = (
                    f"tree {quote(prefix)} is too large for a transaction that writes (at most "
                    f"{READ_KEYS_MAX} keys and {READ_BYTES_MAX >> 20} MiB); read it by itself"
                )
                return TxnOutcome(errors=(TxnError(place, what),))
    return None


def _run(tx: Transaction, operations: Sequence[TxnOperation]) -> TxnOutcome:
    operations, errors = _prepare_all(tx, operations)
    if errors:
        return TxnOutcome(errors=errors)
    results: list[Result] = []
    failed: list[TxnError] = []
    for place, operation in enumerate(operations):
        result = _run_operation(tx, operation)
        if isinstance(result, Refused):
            failed.append(TxnError(place, result.reason))
        else:
            results += result
    return TxnOutcome(errors=tuple(failed)) if failed else TxnOutcome(results=tuple(results))


def _prepare_all(
    tx: Transaction, operations: Sequence[TxnOperation]
) -> tuple[list[TxnOperation], tuple[TxnError, ...]]:
    """The operations with their defaults, and an error for each invalid one."""
    prepared: list[TxnOperation] = []
    errors: list[TxnError] = []
    for place, operation in enumerate(operations):
        found = _prepare(tx, operation)
        if isinstance(found, Refused):
            errors.append(TxnError(place, found.reason))
        else:
            prepared.append(found)
    return prepared, tuple(errors)


def _prepare(tx: Transaction, operation: TxnOperation) -> TxnOperation | Refused:
    if isinstance(operation, KvOperation):
        return _prepare_kv(tx, operation)
    if operation.verb == "get":
        return operation
    if isinstance(operation, NodeOperation):
        return catalog_rules.node_error(operation.node.node, operation.node.id) or operation
    if isinstance(operation, ServiceOperation):
        service = catalog_rules.prepare_service(operation.service)
        if isinstance(service, Refused):
            return service
        return msgspec.structs.replace(operation, service=service)
    check = operation.check
    named = msgspec.structs.replace(check, check_id=check.check_id or check.name)
    return msgspec.structs.replace(operation, check=named)


def _prepare_kv(tx: Transaction, operation: KvOperation) -> TxnOperation | Refused:
    if not operation.key and operation.verb != "delete-tree":
        return Refused("Must provide key")
    if operation.verb == "lock" and kv.is_lock_delayed(tx, operation.key, tx.now_ms):
        return Refused(f"failed to lock key {quote(operation.key)} due to lock delay")
    return operation


_Outcome = Sequence[Result] | Refused


def _run_operation(tx: Transaction, operation: TxnOperation) -> _Outcome:
    if isinstance(operation, KvOperation):
        return _dispatch("KV", _KV_VERBS, tx, operation)
    if isinstance(operation, NodeOperation):
        return _dispatch("Node", _NODE_VERBS, tx, operation)
    if isinstance(operation, ServiceOperation):
        return _dispatch("Service", _SERVICE_VERBS, tx, operation)
    return _dispatch("Check", _CHECK_VERBS, tx, operation)


def _dispatch(
    kind: str, verbs: dict[str, Callable[[Transaction, Any], _Outcome]], tx: Transaction, op: Any
) -> _Outcome:
    verb = verbs.get(op.verb)
    return verb(tx, op) if verb else Refused(f"unknown {kind} verb {quote(op.verb)}")


# Keys


def _without_value(key: bytes, entry: KvEntry) -> list[Result]:
    return [KvResult(key, msgspec.structs.replace(entry, value=b""))]


def _kv_set(tx: Transaction, op: KvOperation) -> _Outcome:
    return _without_value(op.key, kv.set_key(tx, op.key, op.value, op.flags))


def _kv_cas(tx: Transaction, op: KvOperation) -> _Outcome:
    entry = kv.cas_key(tx, op.key, op.value, op.flags, op.index)
    if entry is None:
        return Refused(f"failed to set key {quote(op.key)}, index is stale")
    return _without_value(op.key, entry)


def _kv_lock(tx: Transaction, op: KvOperation) -> _Outcome:
    entry = locks.lock_key(tx, op.key, op.value, op.flags, op.session)
    if entry is None:
        return Refused(f"failed to lock key {quote(op.key)}, lock is already held")
    return entry if isinstance(entry, Refused) else _without_value(op.key, entry)


def _kv_unlock(tx: Transaction, op: KvOperation) -> _Outcome:
    entry = locks.unlock_key(tx, op.key, op.value, op.flags, op.session)
    if entry is None:
        return Refused(
            f"failed to unlock key {quote(op.key)}, lock isn't held, or is held by another session"
        )
    return entry if isinstance(entry, Refused) else _without_value(op.key, entry)


def _kv_delete(tx: Transaction, op: KvOperation) -> _Outcome:
    kv.delete_key(tx, op.key)
    return []


def _kv_delete_tree(tx: Transaction, op: KvOperation) -> _Outcome:
    kv.delete_tree(tx, op.key)
    return []


def _kv_delete_cas(tx: Transaction, op: KvOperation) -> _Outcome:
    if not kv.delete_key_cas(tx, op.key, op.index):
        return Refused(f"failed to delete key {quote(op.key)}, index is stale")
    return []


def _kv_get(tx: Transaction, op: KvOperation) -> _Outcome:
    entry = kv.get_entry(tx, op.key)
    if entry is None and op.or_empty:
        entry = KvEntry(0, 0, 0, 0, "", b"")
    if entry is None:
        return Refused(f"key {quote(op.key)} doesn't exist")
    return [KvResult(op.key, entry)]


def _kv_get_tree(tx: Transaction, op: KvOperation) -> _Outcome:
    return [KvResult(key, entry) for key, entry in kv.list_entries(tx, op.key)]


def _kv_check_index(tx: Transaction, op: KvOperation) -> _Outcome:
    entry = kv.get_entry(tx, op.key)
    if entry is None:
        return Refused(f"failed to check index, key {quote(op.key)} doesn't exist")
    if entry.modify_index != op.index:
        return Refused(
            f"failed index check for key {quote(op.key)}, "
            f"current modify index {entry.modify_index} != {op.index}"
        )
    return _without_value(op.key, entry)


def _kv_check_session(tx: Transaction, op: KvOperation) -> _Outcome:
    entry = kv.get_entry(tx, op.key)
    if entry is None:
        return Refused(f"failed to check session, key {quote(op.key)} doesn't exist")
    if entry.session != op.session:
        return Refused(
            f"failed session check for key {quote(op.key)}, "
            f"current session {quote(entry.session)} != {quote(op.session)}"
        )
    return _without_value(op.key, entry)


def _kv_check_not_exists(tx: Transaction, op: KvOperation) -> _Outcome:
    if kv.get_entry(tx, op.key) is not None:
        return Refused(f"key {quote(op.key)} exists")
    return []


_KV_VERBS: Final[dict[str, Callable[[Transaction, KvOperation], _Outcome]]] = {
    "set": _kv_set,
    "cas": _kv_cas,
    "lock": _kv_lock,
    "unlock": _kv_unlock,
    "delete": _kv_delete,
    "delete-tree": _kv_delete_tree,
    "delete-cas": _kv_delete_cas,
    "get": _kv_get,
    "get-tree": _kv_get_tree,
    "check-index": _kv_check_index,
    "check-session": _kv_check_session,
    "check-not-exists": _kv_check_not_exists,
}


# Nodes


def _node_get(tx: Transaction, op: NodeOperation) -> _Outcome:
    if op.node.id and (error := strict_uuid_error(op.node.id)):
        return Refused(f"node lookup by ID failed, wrong UUID: {error} for '{op.node.id}'")
    node = get_node_by_id(tx, op.node.id) if op.node.id else get_node(tx, op.node.node)
    return [node] if node is not None else Refused(f"node {quote(op.node.node)} doesn't exist")


def _node_set(tx: Transaction, op: NodeOperation) -> _Outcome:
    return catalog_nodes.set_node(tx, op.node) or _node_get(tx, op)


def _node_cas(tx: Transaction, op: NodeOperation) -> _Outcome:
    done = catalog_nodes.cas_node(tx, op.node)
    if done is False:
        return Refused(f"failed to set node {quote(op.node.node)}, index is stale")
    return done if isinstance(done, Refused) else _node_get(tx, op)


def _node_delete(tx: Transaction, op: NodeOperation) -> _Outcome:
    catalog_nodes.delete_node(tx, op.node.node)
    return []


def _node_delete_cas(tx: Transaction, op: NodeOperation) -> _Outcome:
    if not catalog_nodes.delete_node_cas(tx, op.node.node, op.node.modify_index):
        return Refused(f"failed to delete node {quote(op.node.node)}, index is stale")
    return []


_NODE_VERBS: Final[dict[str, Callable[[Transaction, NodeOperation], _Outcome]]] = {
    "get": _node_get,
    "set": _node_set,
    "cas": _node_cas,
    "delete": _node_delete,
    "delete-cas": _node_delete_cas,
}


# Services


def _service_name(op: ServiceOperation) -> str:
    return f"service {quote(op.service.id)} on node {quote(op.node)}"


def _service_get(tx: Transaction, op: ServiceOperation) -> _Outcome:
    service = get_service(tx, op.node, op.service.id)
    return [service] if service is not None else Refused(f"{_service_name(op)} doesn't exist")


def _service_set(tx: Transaction, op: ServiceOperation) -> _Outcome:
    return catalog_services.set_service(tx, op.node, op.service) or _service_get(tx, op)


def _service_cas(tx: Transaction, op: ServiceOperation) -> _Outcome:
    done = catalog_services.cas_service(tx, op.node, op.service)
    if done is False:
        return Refused(f"failed to set {_service_name(op)}, index is stale")
    return done if isinstance(done, Refused) else _service_get(tx, op)


def _service_delete(tx: Transaction, op: ServiceOperation) -> _Outcome:
    catalog_services.delete_service(tx, op.node, op.service.id)
    return []


def _service_delete_cas(tx: Transaction, op: ServiceOperation) -> _Outcome:
    index = op.service.modify_index
    if not catalog_services.delete_service_cas(tx, op.node, op.service.id, index):
        return Refused(f"failed to delete {_service_name(op)}, index is stale")
    return []


_SERVICE_VERBS: Final[dict[str, Callable[[Transaction, ServiceOperation], _Outcome]]] = {
    "get": _service_get,
    "set": _service_set,
    "cas": _service_cas,
    "delete": _service_delete,
    "delete-cas": _service_delete_cas,
}


# Checks


def _check_name(op: CheckOperation) -> str:
    return f"check {quote(op.check.check_id)} on node {quote(op.check.node)}"


def _check_get(tx: Transaction, op: CheckOperation) -> _Outcome:
    check = get_check(tx, op.check.node, op.check.check_id)
    return [check] if check is not None else Refused(f"{_check_name(op)} doesn't exist")


def _check_set(tx: Transaction, op: CheckOperation) -> _Outcome:
    return catalog_checks.set_check(tx, op.check) or _check_get(tx, op)


def _check_cas(tx: Transaction, op: CheckOperation) -> _Outcome:
    done = catalog_checks.cas_check(tx, op.check)
    if done is False:
        return Refused(f"failed to set {_check_name(op)}, index is stale")
    return done if isinstance(done, Refused) else _check_get(tx, op)


def _check_delete(tx: Transaction, op: CheckOperation) -> _Outcome:
    catalog_checks.delete_check(tx, op.check.node, op.check.check_id)
    return []


def _check_delete_cas(tx: Transaction, op: CheckOperation) -> _Outcome:
    index = op.check.modify_index
    if not catalog_checks.delete_check_cas(tx, op.check.node, op.check.check_id, index):
        return Refused(f"failed to delete {_check_name(op)}, index is stale")
    return []


_CHECK_VERBS: Final[dict[str, Callable[[Transaction, CheckOperation], _Outcome]]] = {
    "get": _check_get,
    "set": _check_set,
    "cas": _check_cas,
    "delete": _check_delete,
    "delete-cas": _check_delete_cas,
}
