"""The stored settings of autopilot, and their compare-and-set."""

import pytest

from registry.state.operator import UNSET_INDEX, AutopilotSettings, GetAutopilot, SetAutopilot
from support.agents.state import Replica


@pytest.mark.parametrize(
    ("is_set", "cas_index", "done"),
    [
        pytest.param(False, None, True, id="unset"),
        pytest.param(False, 0, True, id="unset-as-absent"),
        pytest.param(False, UNSET_INDEX, True, id="unset-as-shown"),
        pytest.param(False, 7, False, id="unset-and-another"),
        pytest.param(True, None, True, id="set"),
        pytest.param(True, 0, False, id="set-as-absent"),
        pytest.param(True, UNSET_INDEX, False, id="set-as-shown-before"),
    ],
)
def test_compare_and_set(is_set: bool, cas_index: int | None, done: bool) -> None:
    replica = Replica()
    replica.apply(SetAutopilot(settings=AutopilotSettings(), cas_index=99))  # changes nothing
    before = 0
    if is_set:
        replica.apply(SetAutopilot(settings=AutopilotSettings(min_quorum=1)))
        before = 1
    command = SetAutopilot(settings=AutopilotSettings(min_quorum=5), cas_index=cas_index)
    assert replica.apply(command) is done
    record = replica.ask(GetAutopilot())
    assert (record.settings.min_quorum if record else 0) == (5 if done else before)


def test_the_index_of_a_read_is_valid_until_the_next_change() -> None:
    replica = Replica()
    replica.apply(SetAutopilot(settings=AutopilotSettings()))
    index = replica.index_of(GetAutopilot())
    assert replica.ask(GetAutopilot()).modify_index == index
    change = SetAutopilot(settings=AutopilotSettings(min_quorum=3), cas_index=index)
    assert replica.apply(change) is True
    assert replica.apply(change) is False


def test_settings_are_stored_with_their_indexes() -> None:
    replica = Replica()
    assert replica.ask(GetAutopilot()) is None
    assert replica.apply(SetAutopilot(settings=AutopilotSettings(min_quorum=3))) is True
    first = replica.ask(GetAutopilot())
    assert replica.apply(SetAutopilot(settings=AutopilotSettings(), cas_index=99)) is False
    index = first.modify_index
    assert replica.apply(SetAutopilot(settings=AutopilotSettings(), cas_index=index)) is True
    second = replica.ask(GetAutopilot())
    assert (second.create_index, second.settings.min_quorum) == (first.create_index, 0)
    assert second.modify_index > first.modify_index
