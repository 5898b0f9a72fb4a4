"""What the cores of a pool take over from the agent's last run."""

import pytest

from registry.membership.agent_tags import RESTART_TAG
from registry.membership.serf.snapshot import SnapshotLog, replay
from registry.membership.settings import PoolSettings
from registry.membership.shell.live_core import LiveCore

ADDRESS = "10.0.0.1", 8301


def started(text: str) -> tuple[LiveCore, SnapshotLog]:
    snapshot = SnapshotLog(replay(text.splitlines())[0], len(text), rejoin_after_leave=False)
    live = LiveCore(PoolSettings(name="a", tags={}, bind=ADDRESS))
    live.begin(ADDRESS, None, snapshot)
    return live, snapshot


@pytest.mark.parametrize("tags", [{RESTART_TAG: "30"}, {}])
def test_an_agent_returns_above_the_incarnation_of_its_leave(tags: dict[str, str]) -> None:
    first, snapshot = started("")
    first.running.serf.set_tags(tags)
    first.running.serf.leaving.begin()
    appended = snapshot.take_write(1 << 60)
    assert appended
    for write in (appended, snapshot.state.as_file()):
        assert started(write.text)[0].running.swim.incarnation > first.running.swim.incarnation
