"""The local state of a node, without an agent around it."""

import pytest

from registry.agent.local.state import LocalState
from support.agents.local_agent import make_local
from support.timing.manual_clock import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def local(clock: ManualClock) -> LocalState:
    return make_local(clock)
