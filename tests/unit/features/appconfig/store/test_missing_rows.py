"""A restored backup may lack a row. A request then fails with an error that names the row."""

import pytest
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS
from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.appconfig.rollout.commands import EndRollout
from registry.features.appconfig.rollout.lifecycle import Continuation
from registry.features.appconfig.rollout.queries import GetRollout
from registry.features.appconfig.rollout.records import Edit
from registry.features.appconfig.rollout.storage import ACTIVITIES, activity_of, get_rollout
from registry.features.appconfig.store.apply_release import ApplyRelease, Prepared
from registry.features.appconfig.tables.releases import RELEASES, part_of
from registry.state.base import Transaction
from support.agents.state import newest_replica
from support.inputs.releases import release_of

FAIL = EndRollout(app="web", number=2, state=State.FAILED)


def second_release(state: State) -> Transaction:
    replica = newest_replica()
    replica.apply(release_of({"web": {"a": 1}}))
    replica.apply(release_of({"web": {"a": 2}}, strategy=RolloutStrategy(), state=state))
    replica.apply(release_of({"db": {}}))  # so that the number 2 is not used again
    return Transaction(replica.machine.reader, replica.index + 1, replica.now_ms)


@pytest.fixture
def without_release() -> Transaction:
    tx = second_release(State.RUNNING)
    RELEASES.delete(tx, part_of(2))
    return tx


def test_reading_a_rollout(without_release: Transaction) -> None:
    with pytest.raises(LookupError, match="release 2 is missing"):
        GetRollout(app="web").run_as(ALL_PERMISSIONS, without_release)


def test_ending_a_rollout(without_release: Transaction) -> None:
    with pytest.raises(LookupError, match="release 2 is missing"):
        FAIL.apply(without_release)


def test_continuing_a_rollout(without_release: Transaction) -> None:
    rollout = get_rollout(without_release, "web", 2)
    assert rollout is not None
    rollout = replace(rollout, edits=(Edit(number=2),))
    rest = Continuation(rollout, pins={}, is_rollback=True, is_paced=False)
    with pytest.raises(LookupError, match="release 2 is missing"):
        ApplyRelease(prepared=Prepared(continuations=(rest,))).apply(without_release)


def test_taking_back_an_untried_release() -> None:
    tx = second_release(State.UNTRIED)
    ACTIVITIES.put(tx, replace(activity_of(tx, "web"), fallback=None), "web")
    with pytest.raises(LookupError, match="the release to which web returns is missing"):
        FAIL.apply(tx)
