"""Transactions: results in order, all errors with their positions, all or nothing."""

import pytest

from registry.state.base import Command
from registry.state.catalog.commands import Register
from registry.state.key_listings import KvKeys
from registry.state.kv import TREE_KEYS_MAX, KvEntry, KvGet, KvSet
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate, SessionDestroy, SessionInfo
from registry.state.topics import Topic, kv_topic, kv_tree_topic
from registry.state.txn import (
    OPERATIONS_MAX,
    READ_KEYS_MAX,
    CheckOperation,
    KvOperation,
    KvResult,
    NodeOperation,
    ServiceOperation,
    Txn,
    TxnError,
    TxnOperation,
    TxnOutcome,
    TxnRead,
    is_write,
)
from registry.values.catalog import Check, Node, Service
from registry.values.session import Session
from support.agents.state import Replica, key_topics

UNKNOWN = "11111111-2222-3333-4444-555555555555"


@pytest.fixture
def replica() -> Replica:
    return Replica()


def kv(verb: str, key: bytes = b"a", **fields: object) -> KvOperation:
    return KvOperation(verb=verb, key=key, **fields)  # type: ignore[arg-type]


def node(verb: str, name: str = "n", **fields: object) -> NodeOperation:
    return NodeOperation(verb=verb, node=Node(node=name, **fields))  # type: ignore[arg-type]


def service(verb: str, **fields: object) -> ServiceOperation:
    return ServiceOperation(verb=verb, node="n", service=Service(**fields))  # type: ignore[arg-type]


def check(verb: str, **fields: object) -> CheckOperation:
    given = {"node": "n", "check_id": "c", **fields}
    return CheckOperation(verb=verb, check=Check(**given))  # type: ignore[arg-type]


def run(replica: Replica, *operations: TxnOperation) -> TxnOutcome:
    outcome: TxnOutcome = replica.apply(Txn(operations=operations))
    return outcome


def errors(outcome: TxnOutcome) -> list[str]:
    assert outcome.results == ()
    return [error.what for error in outcome.errors]


def test_results_are_in_order_and_only_reads_return_values(replica: Replica) -> None:
    outcome = run(replica, kv("set", value=b"v", flags=7), kv("get"), kv("check-index", index=1))
    written = KvEntry(1, 1, 7, 0, "", b"")
    assert outcome.results == (
        KvResult(b"a", written),
        KvResult(b"a", KvEntry(1, 1, 7, 0, "", b"v")),
        KvResult(b"a", written),
    )


def test_all_changes_have_one_index(replica: Replica) -> None:
    run(replica, kv("set", b"a"), kv("set", b"b"), node("set", address="1.2.3.4"))
    assert replica.ask(KvGet(key=b"a")).modify_index == 1
    assert replica.ask(KvGet(key=b"b")).modify_index == 1
    (found,) = run(replica, node("get")).results
    assert found.modify_index == 1


@pytest.mark.parametrize("verb", ["delete", "delete-tree"])
def test_deletions_have_no_result(replica: Replica, verb: str) -> None:
    replica.apply(KvSet(key=b"a"))
    assert run(replica, kv(verb), kv(verb)) == TxnOutcome()
    assert replica.ask(KvKeys()) == []


def test_get_tree_returns_a_result_for_each_entry(replica: Replica) -> None:
    replica.apply_all([KvSet(key=b"t/a"), KvSet(key=b"t/b"), KvSet(key=b"u")])
    outcome = run(replica, kv("get-tree", b"t/"), kv("get-tree", b"none/"))
    assert [result.key for result in outcome.results] == [b"t/a", b"t/b"]


@pytest.mark.parametrize(
    ("count", "value", "trees"),
    [
        pytest.param(READ_KEYS_MAX + 1, b"", 1, id="many keys"),
        pytest.param(9, b"v" * 500_000, 1, id="many bytes"),
        pytest.param(READ_KEYS_MAX // 2 + 1, b"", 2, id="together"),
    ],
)
def test_a_transaction_that_writes_cannot_read_a_large_tree(
    replica: Replica, count: int, value: bytes, trees: int
) -> None:
    replica.apply_all([KvSet(key=b"t/%d" % at, value=value) for at in range(count)])
    operations = [kv("set", b"a"), *[kv("get-tree", b"t/")] * trees]
    outcome = run(replica, kv("set", b"b"), *operations[1:])
    assert [error.op_index for error in outcome.errors] == [trees]
    assert 'tree "t/" is too large for a transaction that writes' in outcome.errors[0].what
    assert replica.ask(KvGet(key=b"b")) is None
    assert len(replica.ask(TxnRead(operations=tuple(operations[1:]))).results) == count * trees


def test_trees_that_are_deleted_together_share_the_limit(replica: Replica) -> None:
    """64 trees of 512 keys each, deleted key by key, would take half a second."""
    trees = (b"t/", b"u/", b"v/")
    for tree in trees:
        replica.apply_all([KvSet(key=tree + b"%d" % at) for at in range(TREE_KEYS_MAX // 2 + 1)])
    woken: list[frozenset[Topic]] = []
    replica.machine.topics.listen(woken.append)
    assert run(replica, *[kv("delete-tree", tree) for tree in trees]).errors == ()
    assert kv_topic(b"t/0") in woken[0]
    assert {topic for topic in key_topics(woken[0]) if topic[0] != "kv"} == set(
        map(kv_tree_topic, trees[1:])
    )
    assert replica.ask(KvKeys()) == []


def test_one_failure_undoes_all(replica: Replica) -> None:
    replica.apply_all([KvSet(key=b"a", value=b"keep"), Register(node="n", address="1.1.1.1")])
    before = [pair for pair in replica.machine.reader.scan(b"s") if b"applied" not in pair[0]]
    woken: list[frozenset[Topic]] = []
    replica.machine.topics.listen(woken.append)
    outcome = run(
        replica,
        kv("set", value=b"lost"),
        kv("delete-tree", b""),
        node("delete"),
        kv("get", b"none"),
    )
    assert outcome.errors == (TxnError(3, 'key "none" doesn\'t exist'),)
    after = [pair for pair in replica.machine.reader.scan(b"s") if b"applied" not in pair[0]]
    assert after == before
    assert woken == []


def test_a_failed_transaction_keeps_the_other_commands_of_the_batch(replica: Replica) -> None:
    commands: list[Command] = [KvSet(key=b"a"), Txn(operations=(kv("delete"), kv("get", b"no")))]
    results = replica.apply_all([*commands, KvSet(key=b"b")])
    assert results[1].errors == (TxnError(1, 'key "no" doesn\'t exist'),)
    assert replica.ask(KvKeys()) == [b"a", b"b"]


def test_every_failed_operation_is_listed(replica: Replica) -> None:
    outcome = run(replica, kv("get", b"no1"), kv("set"), kv("get", b"no2"))
    assert [error.op_index for error in outcome.errors] == [0, 2]


def test_operations_see_earlier_changes(replica: Replica) -> None:
    outcome = run(
        replica, kv("check-not-exists"), kv("set"), kv("check-not-exists"), kv("cas", index=1)
    )
    assert outcome.errors == (TxnError(2, 'key "a" exists'),)


def test_no_operation_runs_if_one_is_invalid(replica: Replica) -> None:
    """No operation runs, so the missing key is not reported."""
    outcome = run(replica, kv("get", b"none"), kv("set", b""), node("set", ""))
    assert outcome.errors == (TxnError(1, "Must provide key"), TxnError(2, "Must provide node"))


STALE = "index is stale"


@pytest.mark.parametrize(
    ("operation", "what"),
    [
        pytest.param(kv("cas", index=0), f'failed to set key "a", {STALE}', id="cas 0"),
        pytest.param(kv("cas", index=9), f'failed to set key "a", {STALE}', id="cas"),
        pytest.param(kv("cas", b"no", index=9), f'failed to set key "no", {STALE}', id="cas none"),
        pytest.param(
            kv("delete-cas", index=9), f'failed to delete key "a", {STALE}', id="delete-cas"
        ),
        pytest.param(kv("get", b"no"), 'key "no" doesn\'t exist', id="get"),
        pytest.param(
            kv("check-index", b"no"),
            'failed to check index, key "no" doesn\'t exist',
            id="check-index on nothing",
        ),
        pytest.param(
            kv("check-index", index=9),
            'failed index check for key "a", current modify index 1 != 9',
            id="check-index",
        ),
        pytest.param(
            kv("check-session", b"no"),
            'failed to check session, key "no" doesn\'t exist',
            id="check-session on nothing",
        ),
        pytest.param(
            kv("check-session", session="x"),
            'failed session check for key "a", current session "" != "x"',
            id="check-session",
        ),
        pytest.param(kv("check-not-exists"), 'key "a" exists', id="check-not-exists"),
        pytest.param(kv("lock"), "missing session", id="lock without session"),
        pytest.param(
            kv("lock", session=UNKNOWN), f'invalid session "{UNKNOWN}"', id="lock, unknown session"
        ),
        pytest.param(
            kv("unlock", session=UNKNOWN),
            'failed to unlock key "a", lock isn\'t held, or is held by another session',
            id="unlock",
        ),
        pytest.param(kv("unlock"), "missing session", id="unlock without session"),
        pytest.param(kv("nope"), 'unknown KV verb "nope"', id="KV verb"),
        pytest.param(kv("set", b""), "Must provide key", id="no key"),
        pytest.param(kv("get-tree", b""), "Must provide key", id="no key, get-tree"),
        pytest.param(node("nope"), 'unknown Node verb "nope"', id="node verb"),
        pytest.param(node("get", "no"), 'node "no" doesn\'t exist', id="node get"),
        pytest.param(
            node("cas", modify_index=9), f'failed to set node "n", {STALE}', id="node cas"
        ),
        pytest.param(
            node("delete-cas", modify_index=9),
            f'failed to delete node "n", {STALE}',
            id="node delete-cas",
        ),
        pytest.param(service("nope", name="s"), 'unknown Service verb "nope"', id="service verb"),
        pytest.param(
            service("get", id="s"), 'service "s" on node "n" doesn\'t exist', id="service get"
        ),
        pytest.param(
            service("delete", id="s"),
            "Must provide service name with ID",
            id="service without name",
        ),
        pytest.param(
            service("cas", name="s", modify_index=9),
            f'failed to set service "s" on node "n", {STALE}',
            id="service cas",
        ),
        pytest.param(
            service("delete-cas", name="s", modify_index=9),
            f'failed to delete service "s" on node "n", {STALE}',
            id="service delete-cas",
        ),
        pytest.param(check("nope"), 'unknown Check verb "nope"', id="check verb"),
        pytest.param(check("get"), 'check "c" on node "n" doesn\'t exist', id="check get"),
        pytest.param(check("set", node="no"), "Missing node registration", id="check set"),
        pytest.param(
            check("cas", modify_index=9),
            f'failed to set check "c" on node "n", {STALE}',
            id="check cas",
        ),
        pytest.param(
            check("delete-cas", modify_index=9),
            f'failed to delete check "c" on node "n", {STALE}',
            id="check delete-cas",
        ),
    ],
)
def test_errors_of_operations(replica: Replica, operation: TxnOperation, what: str) -> None:
    replica.apply_all([KvSet(key=b"a"), Register(node="n", address="1.1.1.1")])
    assert errors(run(replica, operation)) == [what]


@pytest.mark.parametrize(
    ("operation", "kind"),
    [
        pytest.param(node("cas", address="2.2.2.2", modify_index=1), Node, id="node"),
        pytest.param(service("cas", name="s", port=80, modify_index=1), Service, id="service"),
        pytest.param(check("cas", status="warning", modify_index=1), Check, id="check"),
    ],
)
def test_catalog_cas_with_the_right_index(
    replica: Replica, operation: TxnOperation, kind: type
) -> None:
    set_up = (node("set", address="1.1.1.1"), service("set", name="s"), check("set"))
    assert len(run(replica, *set_up).results) == 3
    (result,) = run(replica, operation).results
    assert isinstance(result, kind)
    assert result.modify_index == 2  # type: ignore[attr-defined]


def test_catalog_deletions(replica: Replica) -> None:
    run(replica, node("set", address="1.1.1.1"), service("set", name="s"), check("set"))
    assert run(replica, check("delete-cas", modify_index=1)) == TxnOutcome()
    assert run(replica, service("delete-cas", name="s", modify_index=1)) == TxnOutcome()
    assert run(replica, node("delete")) == TxnOutcome()
    assert errors(run(replica, node("get"))) == ['node "n" doesn\'t exist']


def test_a_check_that_turns_critical_ends_its_session(replica: Replica) -> None:
    run(replica, node("set", address="1.1.1.1"), check("set", status="passing"))
    session: Session = replica.apply(SessionCreate(node="n", node_checks=("c",)))
    run(replica, check("set", status="critical"))
    assert replica.ask(SessionInfo(id=session.id)) == []


def test_locks_in_a_transaction(replica: Replica) -> None:
    replica.apply(Register(node="n", address="1.1.1.1"))
    first: Session = replica.apply(SessionCreate(node="n", lock_delay_ns=15_000_000_000))
    second: Session = replica.apply(SessionCreate(node="n"))
    (result,) = run(replica, kv("lock", value=b"v", session=first.id)).results
    assert (result.entry.lock_index, result.entry.session) == (1, first.id)
    assert errors(run(replica, kv("lock", session=second.id))) == [
        'failed to lock key "a", lock is already held'
    ]
    assert len(run(replica, kv("check-session", session=first.id)).results) == 1
    (result,) = run(replica, kv("unlock", session=first.id)).results
    assert (result.entry.lock_index, result.entry.session) == (1, "")

    replica.apply(KvLock(key=b"a", session=first.id))
    replica.apply(SessionDestroy(id=first.id))
    assert errors(run(replica, kv("lock", session=second.id))) == [
        'failed to lock key "a" due to lock delay'
    ]


def test_a_read_only_transaction_changes_nothing(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a", value=b"v"))
    before = replica.checksum()
    query = TxnRead(operations=(kv("get"), kv("check-index", index=1)))
    assert len(replica.ask(query).results) == 2
    assert replica.index_of(query) == 0
    assert replica.checksum() == before


@pytest.mark.parametrize(
    ("operation", "write"),
    [
        (kv("set"), True),
        (kv("delete-tree"), True),
        (kv("lock"), True),
        (kv("get"), False),
        (kv("check-not-exists"), False),
        (kv("nope"), False),
        (node("get"), False),
        (node("nope"), True),
        (service("set"), True),
        (check("get"), False),
    ],
)
def test_operations_that_write(operation: TxnOperation, write: bool) -> None:
    assert is_write(operation) is write


def test_a_transaction_touches_the_topics_of_changed_keys(replica: Replica) -> None:
    woken: list[frozenset[Topic]] = []
    replica.machine.topics.listen(woken.append)
    run(replica, kv("set", b"a"), kv("set", b"b"), kv("get", b"a"))
    assert list(map(key_topics, woken)) == [{kv_topic(b"a"), kv_topic(b"b")}]


def test_a_read_only_transaction_has_the_same_limit_of_operations() -> None:
    operations = (KvOperation(verb="get-tree", key=b""),) * (OPERATIONS_MAX + 1)
    outcome = Replica().ask(TxnRead(operations=operations))
    assert [error.what for error in outcome.errors] == ["Transaction contains too many operations"]
