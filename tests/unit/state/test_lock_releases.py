"""A session ends with many locks: commands see the same as if all locks were released at once."""

import random
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from registry.raft.messages import Entry, EntryKind
from registry.state import kv, locks
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, Register
from registry.state.key_listings import KvList
from registry.state.kv import KvDelete, KvDeleteTree, KvEntry, KvGet, KvSet
from registry.state.lock_commands import KvLock, KvRelease, KvUnlock
from registry.state.locks import is_release_due
from registry.state.machine import encode_command
from registry.state.sessions import SessionCreate, SessionDestroy, SessionList, SessionRenew
from registry.state.txn import KvOperation, Txn, TxnOutcome
from registry.storage.memory import MemoryStore
from support.agents.state import START_MS, Replica
from support.inputs.random_commands import session_id
from support.invariants import assert_state
from support.runs.seeds import seed_from

SEED = seed_from("REGISTRY_RELEASES_SEED")
HISTORIES = 150
COMMANDS_EACH = 60
KEYS = (b"a", b"a/1", b"a/2", b"b")


def holding(count: int, *, store: MemoryStore | None = None, **more: Any) -> tuple[Replica, str]:
    """A replica with a session that holds `count` locks: k/0000, k/0001, and so on."""
    replica = Replica(store)
    replica.apply(Register(node="n", address="10.0.0.1"))
    session = replica.apply(SessionCreate(node="n", **more)).id
    replica.apply_all([KvLock(key=b"k/%04d" % at, session=session) for at in range(count)])
    return replica, session


def released(replica: Replica) -> list[int]:
    """Run `KvRelease` until no keys are left. Returns the number of keys of each run."""
    pieces = []
    while is_release_due(replica.machine.reader):
        pieces.append(replica.apply(KvRelease()))
    return pieces


def test_a_session_with_few_locks_ends_in_one_command() -> None:
    replica, session = holding(locks.RELEASED_MAX)
    assert replica.apply(SessionDestroy(id=session)) is True
    assert released(replica) == []
    assert {entry.session for _, entry in replica.ask(KvList())} == {""}


@pytest.mark.parametrize("behavior", ["release", "delete"])
def test_many_locks_are_released_in_pieces(behavior: str) -> None:
    replica, session = holding(300, behavior=behavior)
    assert replica.apply(SessionDestroy(id=session)) is True
    assert replica.ask(SessionList()) == []
    assert replica.apply(SessionRenew(id=session)) is None
    assert released(replica) == [128, 128, 44]
    entries = replica.ask(KvList())
    assert [entry.session for _, entry in entries] == ([""] * 300 if behavior == "release" else [])


def test_sessions_that_end_together_share_the_limit() -> None:
    replica, _ = holding(100)
    second = replica.apply(SessionCreate(node="n")).id
    replica.apply_all([KvLock(key=b"l/%04d" % at, session=second) for at in range(100)])
    replica.apply(Deregister(node="n"))
    assert replica.ask(SessionList()) == []
    assert released(replica) == [100]


def test_a_transaction_scans_for_ended_locks_only_while_there_may_be_some() -> None:
    replica, session = holding(locks.RELEASED_MAX + 1)
    fenced = Txn(operations=(KvOperation(verb="check-session", key=b"k/0000", session=session),))
    replica.apply(fenced)
    with patch.object(MemoryStore, "scan", autospec=True, side_effect=MemoryStore.scan) as scan:
        assert not replica.apply(fenced).errors
    scan.assert_not_called()
    replica.apply(SessionDestroy(id=session))
    assert replica.apply(fenced).errors


class Histories:
    """Random commands for two replicas. One releases locks immediately, the other one by one."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._sessions = 0
        self.now_ms = START_MS

    def _one(self, *choices: Any) -> Any:
        return self._rng.choice(choices)

    def _session(self) -> str:
        return session_id(self._rng.randint(max(1, self._sessions - 2), max(1, self._sessions)))

    def draw(self) -> Command:
        self.now_ms += self._one(0, 0, 1, 5_000, 16_000)
        kinds = (
            self._lock,
            self._lock,
            self._lock,
            self._write,
            self._write,
            self._session_command,
        )
        return msgspec.structs.replace(self._one(*kinds)(), now_ms=self.now_ms)

    def _lock(self) -> Command:
        kind = self._one(KvLock, KvLock, KvLock, KvUnlock)
        return kind(key=self._one(*KEYS), value=self._one(b"1", b"2"), session=self._session())

    def _write(self) -> Command:
        key = self._one(*KEYS)
        fenced = KvOperation(
            verb=self._one("check-session", "get", "lock", "unlock", "check-not-exists"),
            key=key,
            session=self._session(),
        )
        return self._one(
            KvSet(key=key, value=b"3"),
            KvDelete(key=key),
            KvDeleteTree(prefix=self._one(b"a", b"a/")),
            KvRelease(),
            Txn(operations=(fenced, KvOperation(verb="set", key=self._one(*KEYS), value=b"4"))),
        )

    def _session_command(self) -> Command:
        if self._one(False, True):
            return SessionDestroy(id=self._session())
        self._sessions += 1
        return SessionCreate(
            id=session_id(self._sessions),
            node="n",
            behavior=self._one("release", "delete"),
            lock_delay_ns=self._one(0, 15 * 10**9),
        )


def applied(replica: Replica, command: Command) -> Any:
    """The result of a command that already has its ids and its time."""
    entry = Entry(replica.index + 1, 1, EntryKind.COMMAND, encode_command(command))
    return replica.machine.apply([entry])[0]


def without_indexes(value: Any) -> Any:
    """The result without its indexes, which depend on when a lock was released."""
    if isinstance(value, TxnOutcome):
        found = [(each.key, without_indexes(each.entry)) for each in value.results]
        return found, value.errors
    if isinstance(value, KvEntry):
        return msgspec.structs.replace(value, modify_index=0, create_index=0)
    return value


@pytest.mark.parametrize("tree_keys_max", [kv.TREE_KEYS_MAX, 1])
@pytest.mark.slow
def test_results_are_the_same_while_locks_are_being_released(
    tree_keys_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def result_of(replica: Replica, command: Command, released_max: int) -> Any:
        with patch.object(locks, "RELEASED_MAX", released_max):
            return without_indexes(applied(replica, command))

    monkeypatch.setattr(kv, "TREE_KEYS_MAX", tree_keys_max)
    monkeypatch.setattr(locks, "_SKIP_AFTER", 1)
    times_due = 0
    for number in range(HISTORIES):
        whole = Replica()
        pieces = Replica()
        history = Histories(random.Random(f"{SEED} {number}"))
        for replica in (whole, pieces):
            replica.apply(Register(node="n", address="10.0.0.1"))
        for _ in range(COMMANDS_EACH):
            command = history.draw()
            expected = result_of(whole, command, 1000)
            found = result_of(pieces, command, 1)
            times_due += is_release_due(pieces.machine.reader)
            if not isinstance(command, KvRelease):
                where = f"REGISTRY_RELEASES_SEED={SEED}, history {number}: {command}"
                assert found == expected, where
        assert_state(pieces.machine.reader)
        released(pieces)
        for key in KEYS:
            entries = [without_indexes(each.ask(KvGet(key=key))) for each in (whole, pieces)]
            assert entries[0] == entries[1], f"REGISTRY_RELEASES_SEED={SEED}, history {number}"
    assert times_due > HISTORIES, "too few commands found locks that were not released yet"


def test_deleting_a_tree_does_not_read_all_locks() -> None:
    class CountingStore(MemoryStore):
        read = 0

        def scan(self, *bounds: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
            for pair in super().scan(*bounds, **options):
                self.read += 1
                yield pair

    store = CountingStore()
    replica, session = holding(2000, store=store)
    replica.apply_all([KvSet(key=b"t/%d" % at) for at in range(kv.TREE_KEYS_MAX + 1)])
    replica.apply(KvLock(key=b"t/1", session=session))
    store.read = 0
    replica.apply(KvDeleteTree(prefix=b"t/"))
    assert store.read < kv.TREE_KEYS_MAX + 50
    assert len(locks.held_keys(store, session)) == 2000
