"""From feature level 4, no date ends a lock delay, but only the leader's `KvEndDelay`."""

import pytest

from registry.state import locks
from registry.state.catalog.commands import Register
from registry.state.kv import KvPurge
from registry.state.level import RaiseLevel
from registry.state.lock_commands import KvEndDelay, KvLock, KvRelease
from registry.state.locks import DATED_DELAYS, RELEASED_MAX
from registry.state.sessions import SessionCreate, SessionDestroy
from registry.state.topics import Topic
from registry.state.txn import KvOperation, Txn
from registry.storage.keys import STATE
from support.agents.state import Replica, newest_replica
from support.invariants import assert_state

HOUR_MS = 3_600_000


def session(replica: Replica, delay_s: int = 0) -> str:
    replica.apply(Register(node="n", address="10.0.0.1"))
    return str(replica.apply(SessionCreate(node="n", lock_delay_ns=delay_s * 10**9)).id)


def end_holder(replica: Replica, delay_s: int, keys: int = 1) -> str:
    holder = session(replica, delay_s)
    replica.apply_all([KvLock(key=b"k%d" % at, session=holder) for at in range(keys)])
    replica.apply(SessionDestroy(id=holder))
    return holder


def can_lock(replica: Replica, key: bytes = b"k0") -> bool:
    return replica.apply(KvLock(key=key, session=session(replica))) is True


def test_only_the_leader_ends_a_delay_and_its_rows_go_afterwards() -> None:
    replica = newest_replica()
    holder = end_holder(replica, 15)
    replica.now_ms += HOUR_MS
    replica.apply(KvPurge())
    assert_state(replica.machine.reader)
    assert not can_lock(replica)
    locking = KvOperation(verb="lock", key=b"k0", session=session(replica))
    assert "lock delay" in str(replica.apply(Txn(operations=(locking,))))
    assert list(locks.delayed_keys(replica.machine.reader, replica.now_ms)) == [b"k0"]
    replica.apply(KvEndDelay(session=holder))
    assert can_lock(replica)
    replica.now_ms += HOUR_MS
    replica.apply(KvPurge())
    assert not list(replica.machine.reader.scan(STATE + b"kv-d", STATE + b"kv-f"))


@pytest.mark.parametrize(
    ("delay_s", "keys", "timed_ms"),
    [
        pytest.param(15, 1, [15_000], id="usual"),
        pytest.param(3600, 1, [60_000], id="cut to a minute"),
        pytest.param(15, RELEASED_MAX + 1, [15_000], id="many locks"),
        pytest.param(0, 1, [], id="no delay"),
        pytest.param(15, 0, [], id="no lock"),
    ],
)
def test_a_session_has_at_most_one_timer(delay_s: int, keys: int, timed_ms: list[int]) -> None:
    replica = newest_replica()
    end_holder(replica, delay_s, keys)
    assert list(locks.running_delays(replica.machine.reader).values()) == timed_ms


def test_keys_that_are_released_later_share_the_delay_of_their_session() -> None:
    replica = newest_replica()
    holder = end_holder(replica, 15, 3 * RELEASED_MAX)
    replica.apply(KvRelease())
    assert not can_lock(replica)
    assert not can_lock(replica, b"k98")
    replica.apply(KvEndDelay(session=holder))
    replica.apply(KvRelease())
    assert all(can_lock(replica, key) for key in (b"k0", b"k300", b"k98", b"k99"))


def test_delays_with_a_date_get_a_timer_when_the_state_gets_its_level() -> None:
    replica = Replica()
    started: dict[str, int] = {}

    def note(topics: frozenset[Topic]) -> None:
        started.update(locks.started_delays(replica.machine.reader, topics))

    replica.machine.topics.listen(note)
    end_holder(replica, 1)
    replica.now_ms -= HOUR_MS
    assert not started
    replica.apply(RaiseLevel(to=4))
    assert started == locks.running_delays(replica.machine.reader) == {DATED_DELAYS: 60_000}
    assert not can_lock(replica)
    replica.apply(KvEndDelay(session=DATED_DELAYS))
    assert can_lock(replica)
    assert not locks.running_delays(replica.machine.reader)
