"""Transactions: up to 128 operations on keys, nodes, services and checks, all or nothing.

The result lists every failed operation with its position. If one fails, nothing is changed. First
all operations are validated one by one, for example for a missing name or a lock delay. Only if all
are valid do they run, in order; each sees the changes of the earlier ones.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Container, Iterable, Sequence
from functools import partial
from itertools import chain, starmap
from typing import Annotated, Any, Final, Literal, NamedTuple, override

import msgspec
from msgspec.structs import replace

from registry.acl.denials import explained
from registry.acl.permissions import Permissions
from registry.enums import Access, Verb
from registry.errors import OperationsDenied, PermissionDenied, Rejected
from registry.state import kv, lock_commands, locks
from registry.state.base import Command, Query, Refused, Transaction
from registry.state.catalog import commands as catalog
from registry.state.catalog.permissions import (
    may_read_node,
    validate_check_write,
    validate_node_write,
    validate_service_write,
)
from registry.state.catalog.records import (
    fold,
    get_check,
    get_node,
    get_node_by_id,
    get_service,
)
from registry.state.kv import KeyCommand, KeyWrite, KvEntry
from registry.state.level import state_level
from registry.state.tables import rows_under
from registry.storage.store import Reader
from registry.storage.throttled import step, through
from registry.values.catalog import Check, Node, Service
from registry.values.fields.bounds import Bound, Unsigned
from registry.values.fields.levels import Since
from registry.values.sizes import limits
from registry.values.text.quote import quote
from registry.values.text.uuids import strict_uuid_error

#: The highest number of operations in one transaction. It limits how long other commands wait.
OPERATIONS_MAX: Final = limits.TRANSACTION.maximum
#: Limits for get-tree in a transaction that writes: every server reads these keys while it applies
#: the command. In a transaction that only reads, they limit the results that repeat earlier ones.
READ_KEYS_MAX: Final = 4096
READ_BYTES_MAX: Final = 4 << 20
#: The most bytes that a transaction's gets may return. With the default limit on values, it is
#: never reached.
GET_BYTES_MAX: Final = 144 << 20

#: The feature level of `Txn.hidden`.
_HIDDEN_LEVEL: Final = 4

TOO_MANY: Final = "Transaction contains too many operations"

#: The verbs that store the value of their operation.
_VALUE_VERBS: Final[frozenset[Verb]] = frozenset({"set", "cas", "lock", "unlock"})
_GETS: Final[frozenset[Verb]] = frozenset({"get", "get-tree"})
_KV_WRITES: Final = _VALUE_VERBS | {"delete", "delete-tree", "delete-cas"}

#: The key permission that each verb needs; "" means that only its results are filtered. Unlisted
#: verbs need "write", even check-not-exists, as in Consul.
_KV_ACCESS: Final[dict[Verb, Access | Literal[""]]] = {
    "get": "",
    "get-tree": "",
    "check-index": "read",
    "check-session": "read",
    "delete-tree": "write-tree",
}


class KvOperation(
    msgspec.Struct, frozen=True, gc=False, kw_only=True, tag="kv", omit_defaults=True
):
    """One operation on a key in a transaction.

    `index` is the expected modify index for cas, delete-cas and check-index. With `or_empty`, a
    `get` of a missing key returns an empty value.
    """

    verb: Verb
    key: bytes
    value: bytes = b""
    flags: Unsigned = 0
    index: Unsigned = 0
    session: str = ""
    or_empty: bool = False


class NodeOperation(msgspec.Struct, frozen=True, kw_only=True, tag="node", omit_defaults=True):
    """One operation on a node.

    Here and for services and checks, cas and delete-cas compare the record's `modify_index`.
    """

    verb: Verb
    node: Node


class ServiceOperation(
    msgspec.Struct, frozen=True, kw_only=True, tag="service", omit_defaults=True
):
    verb: Verb
    node: str
    service: Service


class CheckOperation(msgspec.Struct, frozen=True, kw_only=True, tag="check", omit_defaults=True):
    verb: Verb
    check: Check


_CatalogOperation = NodeOperation | ServiceOperation | CheckOperation
TxnOperation = KvOperation | _CatalogOperation


class KvResult(msgspec.Struct, frozen=True, gc=False):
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

    As in Consul, an unknown verb counts as a read for keys, and as a write for the catalog.
    """
    if isinstance(operation, KvOperation):
        return operation.verb in _KV_WRITES
    return operation.verb != "get"


def _authorize_each(self: Txn | TxnRead, permissions: Permissions, reader: Reader) -> None:
    """Raise `OperationsDenied` if any operation is denied.

    Gets need no permission, because their results are filtered.
    """
    if len(self.operations) > OPERATIONS_MAX:
        raise Rejected(TOO_MANY)
    denials = {}
    for position, op in enumerate(self.operations):
        try:
            if isinstance(op, KvOperation):
                if access := _KV_ACCESS.get(op.verb, "write"):
                    permissions.validate("key", op.key, access)
            elif op.verb != "get":
                _validate_catalog_write(permissions, reader, op, self.operations[:position])
        except PermissionDenied as denial:
            denials[position] = denial
    if denials:
        texts = {position: explained(each) for position, each in denials.items()}
        raise OperationsDenied(texts, denials[min(denials)].decision)


def _validate_catalog_write(
    permissions: Permissions, reader: Reader, op: _CatalogOperation, earlier: Sequence[TxnOperation]
) -> None:
    if isinstance(op, NodeOperation):
        validate_node_write(permissions, reader, op.node.node, op.node.id)
    elif isinstance(op, ServiceOperation):
        validate_service_write(permissions, reader, op.node, op.service)
    else:
        check = op.check
        if check.service_id:  # Consul checks the service name as sent, even if it is empty
            permissions.validate("service", check.service_name, "write")
        beside = [
            fold(each.service.id or each.service.name)
            for each in earlier
            if isinstance(each, ServiceOperation) and is_write(each) and each.node == check.node
        ]
        validate_check_write(permissions, reader, check.node, check, beside)


def _visible_results(
    self: Txn | TxnRead, permissions: Permissions, value: TxnOutcome | Refused
) -> Any:
    if isinstance(value, Refused):
        return value
    writes = any(is_write(op) and not isinstance(op, KvOperation) for op in self.operations)
    rows = (row for row in value.results if _may_read(permissions, row, writes_catalog=writes))
    return TxnOutcome(tuple(rows), value.errors)


def _may_read(permissions: Permissions, row: Result, *, writes_catalog: bool = False) -> bool:
    if isinstance(row, KvResult):
        return permissions.allows("key", row.key, "read")
    if isinstance(row, Node):
        return may_read_node(permissions, row)
    service = row.name if isinstance(row, Service) else row.service_name
    if service and writes_catalog and permissions.enforced.would_allow("service", service, "write"):
        return True  # the writer of a service sees its result even without read on the node
    return (not service or permissions.allows("service", service, "read")) and may_read_node(
        permissions, row
    )


class Txn(KeyCommand[TxnOutcome], tag="txn", frozen=True, kw_only=True):
    """Run all operations or, if one fails, undo them. Returns a `TxnOutcome`."""

    operations: Annotated[tuple[TxnOperation, ...], Bound(max_length=OPERATIONS_MAX)]
    #: The positions of the reads whose results the token may not see. `apply` keeps none of them.
    hidden: Annotated[tuple[int, ...], Since(_HIDDEN_LEVEL)] = ()

    is_contested = has_dry_run = True
    rpc_name = "Txn.Apply"
    timer = "txn.apply"
    visible = _visible_results

    @override
    def key_writes(self) -> Sequence[KeyWrite]:
        return [
            KeyWrite(op.verb, op.key, op.value, op.flags, op.session)
            if op.verb in _VALUE_VERBS
            else KeyWrite(op.verb, op.key)
            for op in self.operations
            if isinstance(op, KvOperation) and op.verb in _KV_WRITES
        ]

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        # Gets need no token, and every server would keep their results while it applies them.
        if not any(map(is_write, self.operations)):
            raise Rejected("a transaction that only reads must be sent as a read")
        _authorize_each(self, permissions, reader)

    def for_token(self, permissions: Permissions, reader: Reader) -> Txn:
        """Return the transaction with `hidden` filled in, if the state's level allows that."""
        if not any(op.verb in _GETS for op in self.operations):
            return self
        hidden = (at for at, op in enumerate(self.operations) if _is_hidden(permissions, op))
        return replace(self, hidden=tuple(hidden)) if state_level(reader) >= _HIDDEN_LEVEL else self

    @override
    def apply(self, tx: Transaction) -> TxnOutcome:
        # First release any locks that ended sessions still have on these keys.
        if locks.has_ended_locks(tx):
            for operation in self.operations:
                if isinstance(operation, KvOperation):
                    kv.entry_to_change(tx, operation.key)
        hidden = frozenset(self.hidden)

        def run_one(position: int, op: TxnOperation) -> _Outcome:
            return _run_hidden(tx, op) if position in hidden else _run_one(tx, op)

        outcome = _too_large_to_read(tx, self.operations, hidden) or _run(
            tx, self.operations, run_one
        )
        if outcome.errors:
            tx.undo()
        return outcome


_ValueWrite = kv.KvSet | kv.KvCas | lock_commands.KvLock | lock_commands.KvUnlock | KvOperation


def value_writes(given: Command | TxnOperation) -> Sequence[_ValueWrite]:
    """Return `given` if it is a KV write, its KV operations if it is a transaction, else ()."""
    if isinstance(given, _ValueWrite):
        return (given,)
    if isinstance(given, Txn):
        return [each for each in given.operations if isinstance(each, KvOperation)]
    return ()


class TxnRead(Query[TxnOutcome], tag="txn-read", frozen=True, kw_only=True):
    """Run a transaction that only reads. Returns a `TxnOutcome`.

    The result has no index, because transactions do not block. Each key is read once, however many
    trees have it, and results that repeat earlier ones are limited. So the answer is never much
    larger than the data that the token may read.
    """

    operations: tuple[TxnOperation, ...]

    rpc_name = "Txn.Read"
    authorize = _authorize_each
    visible = _visible_results

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return any(_is_hidden(permissions, op) for op in self.operations)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, TxnOutcome]:
        if len(self.operations) > OPERATIONS_MAX:
            return 0, TxnOutcome(errors=(TxnError(OPERATIONS_MAX, TOO_MANY),))
        tx = Transaction(reader)
        trees = _readable_keys(permissions, reader, _trees(self.operations).values())
        repeats = _Repeats()

        def run_one(position: int, op: TxnOperation) -> _Outcome:
            step(reader)  # each operation may read a large record
            if _is_hidden(permissions, op):
                return _run_hidden(tx, op)
            if isinstance(op, KvOperation) and op.verb == "get-tree":
                return repeats.counted(through(reader, _below(trees, op.key)))
            if isinstance(found := _run_one(tx, op), Refused):
                return found
            return repeats.counted(filter(partial(_may_read, permissions), found))

        return 0, _run(tx, self.operations, run_one)


def _is_hidden(permissions: Permissions, op: TxnOperation) -> bool:
    """Whether the operation gets keys of which the token may read none."""
    if not isinstance(op, KvOperation) or op.verb not in _GETS:
        return False
    if op.verb == "get-tree":
        return permissions.hides_all("key", op.key)
    return not permissions.would_allow("key", op.key, "read")


def _trees(operations: Sequence[TxnOperation]) -> dict[int, bytes]:
    """The prefix of each valid get-tree, by its position."""
    return {
        position: op.key
        for position, op in enumerate(operations)
        if isinstance(op, KvOperation) and op.verb == "get-tree" and op.key
    }


def _readable_keys(
    permissions: Permissions, reader: Reader, prefixes: Iterable[bytes]
) -> list[KvResult]:
    """Read the keys that have any of the prefixes and that the token may read, in key order.

    It uses no pages of lists, because those would keep the hidden values too.
    """
    found: list[KvResult] = []
    outer = None
    for prefix in sorted(prefixes):
        if outer is None or not prefix.startswith(outer):
            outer = prefix
            # Do not scan a hidden prefix: the timing would let a client guess its keys.
            pairs = () if permissions.hides_all("key", prefix) else kv.list_entries(reader, prefix)
            if not permissions.allows_all("key", "read", prefix):
                pairs = (each for each in pairs if permissions.allows("key", each[0], "read"))
            found += starmap(KvResult, pairs)
    return found


def _below(keys: list[KvResult], prefix: bytes) -> list[KvResult]:
    def start_of(row: KvResult) -> bytes:
        return row.key[: len(prefix)]

    return keys[bisect_left(keys, prefix, key=start_of) : bisect_right(keys, prefix, key=start_of)]


class _Repeats:
    """Counts the results of a transaction that an earlier operation has returned too."""

    def __init__(self) -> None:
        self._seen = set[object]()
        self._rows = 0
        self._size = 0

    def counted(self, rows: Iterable[Result]) -> list[Result]:
        """Return the rows. Raises `_TooMuch` if the repeated ones exceed the limits."""
        found = []
        for row in rows:
            found.append(row)
            if (name := _name_of(row)) not in self._seen:
                self._seen.add(name)
                continue
            self._rows += 1
            self._size += len(msgspec.msgpack.encode(row))
            if self._rows > READ_KEYS_MAX or self._size > READ_BYTES_MAX:
                raise _TooMuch(
                    f"the operations return the same data again (more than {READ_KEYS_MAX} results "
                    f"or {READ_BYTES_MAX >> 20} MiB); ask for each key or tree only once"
                )
        return found


def _name_of(row: Result) -> object:
    if isinstance(row, KvResult):
        return row.key
    return type(row), row.node, row.check_id if isinstance(row, Check) else row.id


class _TooMuch(Exception):
    """Ends a transaction whose results exceed a limit. The text is the operation's error."""


def _too_large_to_read(
    tx: Transaction, operations: Sequence[TxnOperation], hidden: Container[int]
) -> TxnOutcome | None:
    """The error if all get-tree operations together read more than is allowed, or None."""
    keys = 0
    size = 0
    for place, prefix in _trees(operations).items():
        for _, raw in () if place in hidden else rows_under(tx, kv.ENTRIES, prefix):
            keys = keys + 1
            size = size + len(raw)
            if keys > READ_KEYS_MAX or size > READ_BYTES_MAX:
                what = (
                    f"tree {quote(prefix)} is too large for a transaction that writes (at most "
                    f"{READ_KEYS_MAX} keys and {READ_BYTES_MAX >> 20} MiB); read it by itself"
                )
                return TxnOutcome(errors=(TxnError(place, what),))
    return None


def _run(
    tx: Transaction,
    operations: Sequence[TxnOperation],
    run_one: Callable[[int, TxnOperation], _Outcome],
) -> TxnOutcome:
    prepared: list[Any] = [
        _prepare_kv(tx, op) if isinstance(op, KvOperation) else _prepare(op) for op in operations
    ]
    if Refused in map(type, prepared):
        return _failure(prepared)
    results: list[Any] = []
    got_bytes = 0
    try:
        for position, op in enumerate(prepared):
            found = run_one(position, op)
            if op.verb == "get" and isinstance(found, list):
                got_bytes += sum(len(it.entry.value) for it in found if isinstance(it, KvResult))
            if got_bytes > GET_BYTES_MAX:
                raise _TooMuch(
                    f"the values exceed {GET_BYTES_MAX >> 20} MiB; get fewer keys at a time"
                )
            results.append(found)
    except _TooMuch as error:
        return _failure([*results, Refused(str(error))])
    if Refused in map(type, results):
        return _failure(results)
    return TxnOutcome(results=tuple(chain.from_iterable(results)))


def _run_one(tx: Transaction, op: TxnOperation) -> _Outcome:
    if not isinstance(op, KvOperation):
        return _run_in_catalog(tx, op)
    return _write_key(tx, op) if op.verb in _KV_WRITES else _read_key(tx, op)


def _run_hidden(tx: Transaction, op: TxnOperation) -> _Outcome:
    """Run an operation and drop its results. As in Consul, a get of a missing key still fails."""
    found = [] if op.verb == "get-tree" else _run_one(tx, op)
    return found if isinstance(found, Refused) else []


def _failure(results: Sequence[object]) -> TxnOutcome:
    """The outcome with an error for each operation that was refused."""
    refusals = ((at, each) for at, each in enumerate(results) if isinstance(each, Refused))
    return TxnOutcome(errors=tuple(TxnError(at, each.reason) for at, each in refusals))


def _prepare(operation: _CatalogOperation) -> TxnOperation | Refused:
    """Validate a catalog operation and fill in its defaults. Return `Refused` if it is invalid."""
    if operation.verb == "get":
        return operation
    if isinstance(operation, NodeOperation):
        return catalog.node_refusal(operation.node.node, operation.node.id) or operation
    if isinstance(operation, ServiceOperation):
        service = catalog.prepare_service(operation.service)
        if isinstance(service, Refused):
            return service
        return replace(operation, service=service)
    check = operation.check
    named = replace(check, check_id=check.check_id or check.name)
    return replace(operation, check=named)


def _prepare_kv(tx: Transaction, operation: KvOperation) -> TxnOperation | Refused:
    if not operation.key and operation.verb != "delete-tree":
        return Refused("Must provide key")
    if operation.verb == "lock" and locks.is_lock_delayed(tx, operation.key, tx.now_ms):
        return Refused(f"failed to lock key {quote(operation.key)} due to lock delay")
    return operation


_Outcome = Sequence[Result] | Refused


# Keys


def _write_key(tx: Transaction, op: KvOperation) -> _Outcome:
    match op.verb:
        case "set":
            return _without_value(op.key, kv.set_key(tx, op.key, op.value, op.flags))
        case "cas":
            written = kv.cas_key(tx, op.key, op.value, op.flags, op.index)
            return _without_value(op.key, written or _failed("set", op, "index is stale"))
        case "lock":
            existing = kv.entry_to_change(tx, op.key)
            entry = lock_commands.lock_key(tx, op.key, existing, op.value, op.flags, op.session)
            return _without_value(op.key, entry or _failed("lock", op, "lock is already held"))
        case "unlock":
            entry = lock_commands.unlock_key(tx, op.key, op.value, op.flags, op.session)
            reason = "lock isn't held, or is held by another session"
            return _without_value(op.key, entry or _failed("unlock", op, reason))
        case "delete":
            kv.delete_key(tx, op.key)
        case "delete-tree":
            kv.delete_tree(tx, op.key)
        case "delete-cas":
            if not kv.delete_key_cas(tx, op.key, op.index):
                return _failed("delete", op, "index is stale")
    return []


def _failed(action: str, op: KvOperation, reason: str) -> Refused:
    return Refused(f"failed to {action} key {quote(op.key)}, {reason}")


def _without_value(key: bytes, entry: KvEntry | Refused) -> _Outcome:
    if not isinstance(entry, KvEntry):
        return entry
    return (KvResult(key, replace(entry, value=b"")),)


def _read_key(tx: Transaction, op: KvOperation) -> _Outcome:
    if op.verb == "get-tree":
        return [KvResult(*pair) for pair in kv.list_entries(tx, op.key)]
    entry = kv.get_entry(tx, op.key)
    match op.verb:
        case "get" if entry or op.or_empty:
            return [KvResult(op.key, entry or KvEntry(0, 0, 0, 0, "", b""))]
        case "get":
            return Refused(f"key {quote(op.key)} doesn't exist")
        case "check-not-exists":
            return Refused(f"key {quote(op.key)} exists") if entry else []
        case "check-index" | "check-session":
            return _compare_entry(tx, op, entry)
    return Refused(f"unknown KV verb {quote(op.verb)}")


def _compare_entry(tx: Transaction, op: KvOperation, entry: KvEntry | None) -> _Outcome:
    field = op.verb.removeprefix("check-")
    if entry is None:
        return Refused(f"failed to check {field}, key {quote(op.key)} doesn't exist")
    if field == "index" and not kv.is_current(tx, entry, op.index):
        difference = f"modify index {entry.modify_index} != {op.index}"
    elif field == "session" and entry.session != op.session:
        difference = f"session {quote(entry.session)} != {quote(op.session)}"
    else:
        return _without_value(op.key, entry)
    return Refused(f"failed {field} check for key {quote(op.key)}, current {difference}")


# Nodes, services and checks have the same verbs.


class _Target(NamedTuple):
    """The node, service or check of an operation, with the functions that access it.

    `key` holds the arguments of `get` and `delete`: the node, then the id.
    """

    record: Node | Service | Check
    key: tuple[str, ...]
    get: Callable[..., Node | Service | Check | None]
    set: Callable[[Transaction, Any], Refused | None]
    delete: Callable[..., None]

    @override
    def __str__(self) -> str:
        """The name in error texts: `node "a"`, `check "b" on node "a"`."""
        names = " on node ".join(map(quote, reversed(self.key)))
        return f"{fold(type(self.record).__name__)} {names}"


def _target(op: _CatalogOperation) -> _Target:
    if isinstance(op, NodeOperation):
        return _Target(op.node, (op.node.node,), get_node, catalog.set_node, catalog.delete_node)
    if isinstance(op, CheckOperation):
        key = (op.check.node, op.check.check_id)
        return _Target(op.check, key, get_check, catalog.set_check, catalog.delete_check)
    service = replace(op.service, node=op.node)
    key = (op.node, op.service.id)
    return _Target(service, key, get_service, catalog.set_service, catalog.delete_service)


def _run_in_catalog(tx: Transaction, op: _CatalogOperation) -> _Outcome:
    target = _target(op)
    if op.verb in ("cas", "delete-cas"):
        stored = target.get(tx, *target.key)
        index = target.record.modify_index
        is_current = stored is not None and stored.modify_index == index
        if op.verb == "delete-cas" and not is_current:
            return Refused(f"failed to delete {target}, index is stale")
        # The index 0 requires that the record does not exist.
        if op.verb == "cas" and not (is_current if index else stored is None):
            return Refused(f"failed to set {target}, index is stale")
    match op.verb:
        case "get":
            return _stored(tx, target)
        case "set" | "cas":
            return target.set(tx, target.record) or _stored(tx, target)
        case "delete" | "delete-cas":
            target.delete(tx, *target.key)
            return []
    return Refused(f"unknown {type(target.record).__name__} verb {quote(op.verb)}")


def _stored(tx: Transaction, target: _Target) -> _Outcome:
    """Return the stored record as the operation's result. A node is looked up by id if given."""
    node_id = target.record.id if isinstance(target.record, Node) else ""
    if node_id and (error := strict_uuid_error(node_id)):
        return Refused(f"node lookup by ID failed, wrong UUID: {error} for '{node_id}'")
    found = get_node_by_id(tx, node_id) if node_id else target.get(tx, *target.key)
    return [found] if found else Refused(f"{target} doesn't exist")
