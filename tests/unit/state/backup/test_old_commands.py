"""The restore commands in logs of version 0.2 still have the same effect."""

import hashlib

import msgspec

from registry.state.backup.old_commands import FinishRestore, StageRestore
from registry.state.base import Refused
from registry.state.kv import KvGet, KvSet
from registry.storage.keys import STATE
from support.state import Replica


def pieces_of(replica: Replica) -> list[bytes]:
    pairs = replica.machine.reader.scan(STATE, b"t")
    return [msgspec.msgpack.encode(pair) for pair in pairs]


def test_the_last_command_replaces_the_state_with_the_pieces() -> None:
    replica = Replica()
    replica.apply(KvSet(key=b"a", value=b"1"))
    pieces = pieces_of(replica)
    before = replica.ask(KvGet(key=b"a"))
    replica.apply_all([KvSet(key=b"a", value=b"2"), KvSet(key=b"b")])
    replica.apply_all([StageRestore(number=n, pairs=piece) for n, piece in enumerate(pieces)])
    finish = FinishRestore(count=len(pieces), sha256=hashlib.sha256(b"".join(pieces)).hexdigest())
    assert replica.apply(finish) is None
    assert replica.ask(KvGet(key=b"a")) == before
    assert replica.ask(KvGet(key=b"b")) is None
    assert replica.machine.generation == 1


def test_pieces_of_another_restore_are_refused() -> None:
    replica = Replica()
    replica.apply(KvSet(key=b"a", value=b"1"))
    pieces = pieces_of(replica)
    replica.apply(StageRestore(number=0, pairs=pieces[0]))
    replica.apply(StageRestore(number=1, pairs=b"\x90"))
    result = replica.apply(
        FinishRestore(count=1, sha256=hashlib.sha256(b"".join(pieces)).hexdigest())
    )
    assert isinstance(result, Refused)
    assert replica.ask(KvGet(key=b"a")) is not None
