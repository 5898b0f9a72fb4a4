"""Committed commands that fail: all servers refuse them, or stop with a clear error."""

import struct
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from registry.errors import CannotApply, OtherFormat, StorageError
from registry.raft.messages import Entry, EntryKind
from registry.state.base import Refused, Transaction
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.state.level import FEATURE_LEVEL, RaiseLevel
from registry.state.machine import SKIPPED, ApplyFailure, StateMachine, encode_command
from registry.storage.memory import MemoryStore
from support.agents.state import Replica, checksum


def command_of(tag: str, **fields: Any) -> bytes:
    """An encoded command, also with fields that its type does not allow."""
    return msgspec.msgpack.encode({"type": tag, **fields})


def entries(*data: bytes, term: int = 7) -> list[Entry]:
    return [Entry(index, term, EntryKind.COMMAND, each) for index, each in enumerate(data, 1)]


def kept(key: bytes) -> bytes:
    return encode_command(KvSet(key=key, value=b"v"))


class Machine(StateMachine):
    """A state machine that collects the failures that it reports."""

    def __init__(self, **options: Any) -> None:
        self.failures: list[ApplyFailure] = []
        super().__init__(MemoryStore(), report=self.failures.append, **options)

    def keys(self) -> list[bytes]:
        return [key for key, _ in KvList().run(self.reader)[1]]


FAILING = [
    pytest.param((command_of("kv-delete", key=b"a", now_ms=-(10**12)),), struct.error, id="time"),
    pytest.param((command_of("kv-set", key=5),), msgspec.ValidationError, id="type"),
    pytest.param((command_of("kv-set"),), msgspec.ValidationError, id="missing field"),
    pytest.param(
        (command_of("session-destroy", id="a", reason=None),),
        msgspec.ValidationError,
        id="null",
    ),
]


@pytest.mark.parametrize(("data", "error"), FAILING)
def test_a_command_that_raises_is_refused_and_the_batch_goes_on(
    data: tuple[bytes, ...], error: type[Exception]
) -> None:
    machine = Machine()
    log = entries(kept(b"a"), *data, kept(b"b"))
    results = machine.apply(log)
    assert isinstance(results[-2], Refused)
    assert results[-1] is True
    assert machine.keys() == [b"a", b"b"]
    assert machine.applied_index == len(log)
    (failure,) = machine.failures
    assert (failure.index, failure.term) == (len(log) - 1, 7)
    assert isinstance(failure.error, error)


@pytest.fixture
def failing(monkeypatch: pytest.MonkeyPatch) -> Callable[[type[BaseException]], None]:
    """Have each `KvSet` of the key "bad" write something and raise an error."""
    apply = KvSet.apply

    def use(error: type[BaseException]) -> None:
        def broken(command: KvSet, tx: Transaction) -> bool:
            done = apply(command, tx)
            if command.key == b"bad":
                raise error
            return done

        monkeypatch.setattr(KvSet, "apply", broken)

    return use


def test_the_changes_of_a_failed_command_are_undone(
    failing: Callable[[type[BaseException]], None],
) -> None:
    failing(AssertionError)
    machine = Machine()
    untouched = Machine()
    published: list[Any] = []
    machine.topics.listen(published.append)
    machine.apply(entries(kept(b"bad")))
    untouched.apply([Entry(1, 7, EntryKind.NOOP)])
    assert checksum(machine.reader) == checksum(untouched.reader)
    assert published == []


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
def test_an_error_that_depends_on_the_server_stops_it(
    failing: Callable[[type[BaseException]], None], error: type[Exception]
) -> None:
    """Another server may have enough memory, apply the command, and reach another state."""
    failing(error)
    machine = Machine()
    with pytest.raises(CannotApply, match=f"entry 2 of term 7: {error.__name__}"):
        machine.apply(entries(kept(b"a"), kept(b"bad")))
    assert machine.applied_index == 0


@pytest.mark.parametrize("error", [StorageError, OSError])
def test_a_store_error_is_raised_and_not_a_refusal(
    failing: Callable[[type[BaseException]], None], error: type[Exception]
) -> None:
    failing(error)
    machine = Machine()
    with pytest.raises(error):
        machine.apply(entries(kept(b"bad")))
    assert machine.failures == []


UNKNOWN = [
    pytest.param(b"", id="empty"),
    pytest.param(b"\xc1", id="no message pack"),
    pytest.param(command_of("kv-sing"), id="of a newer version"),
]


@pytest.mark.parametrize("data", UNKNOWN)
def test_an_unknown_command_stops_the_server_with_instructions(data: bytes) -> None:
    machine = Machine()
    with pytest.raises(CannotApply, match="not a command that this version knows") as caught:
        machine.apply(entries(kept(b"a"), data))
    assert machine.applied_index == 0
    assert KvGet(key=b"a").run(machine.reader)[1] is None
    assert '[{"index": 2, "term": 7}] to the file raft/skip.json' in str(caught.value)


@pytest.mark.parametrize("data", UNKNOWN)
def test_an_operator_can_have_an_entry_skipped(data: bytes) -> None:
    machine = Machine(skipped={(2, 7)})
    assert machine.apply(entries(kept(b"a"), data, kept(b"b"))) == [True, SKIPPED, True]
    assert machine.keys() == [b"a", b"b"]
    assert [(failure.index, failure.error) for failure in machine.failures] == [(2, None)]


def test_an_entry_of_another_term_is_not_skipped() -> None:
    machine = Machine(skipped={(1, 6)})
    assert machine.apply(entries(kept(b"a"))) == [True]


def test_a_server_stops_before_it_uses_a_state_of_a_higher_level(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A server that has gone back to an older version still receives entries and snapshots."""
    newer = Replica()
    with monkeypatch.context() as patch:
        patch.setattr("registry.state.level.FEATURE_LEVEL", FEATURE_LEVEL + 1)
        newer.apply(RaiseLevel(to=FEATURE_LEVEL + 1))
    older = Machine()
    with pytest.raises(OtherFormat, match="run the newer version"):
        older.apply(newer.log)
    assert older.applied_index == 0
    with pytest.raises(OtherFormat, match="run the newer version"):
        older.restore([newer.dump()])
