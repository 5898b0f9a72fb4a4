"""Commands that run in a thread (`Command.is_slow`). Releases serve as the example."""

import inspect
import sys

from registry.features.appconfig.store.apply_release import ApplyRelease, Outcome
from registry.raft.messages import Entry, EntryKind
from registry.runtime.background import Unthrottled
from registry.state.machine import SCHEMA, encode_command
from support.agents.state import newest_replica
from support.inputs.releases import release_of


def release(text: str) -> ApplyRelease:
    return release_of({"web": {"a": text}})


def test_no_slow_command_is_wrapped_into_one_that_runs_on_the_loop() -> None:
    assert not [kind for kind in SCHEMA.commands if kind.is_slow and kind.is_contested]


def test_a_batch_may_have_more_slow_entries_than_the_stack_has_frames() -> None:
    """A recovery applies the log in batches that only their size limits."""
    replica = newest_replica()
    count = 120
    limit = sys.getrecursionlimit()
    data = encode_command(release("1"))
    entries = [Entry(replica.index + 1 + n, 1, EntryKind.COMMAND, data) for n in range(count)]
    sys.setrecursionlimit(len(inspect.stack(0)) + count - 10)
    try:
        results = replica.machine.apply(entries)
    finally:
        sys.setrecursionlimit(limit)
    assert results == [Outcome(number + 1) for number in range(count)]


def test_a_snapshot_may_overtake_a_slow_entry() -> None:
    leader = newest_replica()
    follower = newest_replica()
    leader.apply(release("1"))
    entry = leader.log[-1]
    leader.apply(release("later"))
    prepare = follower.machine.preparation(entry)
    assert prepare is not None
    follower.machine.restore([leader.dump()])
    prepare(Unthrottled())
    assert follower.machine.preparation(entry) is None
    assert follower.machine.apply([entry]) == [None]
    assert follower.checksum() == leader.checksum()
