"""The bystander of the rows `pool_*`."""

from unittest.mock import Mock

from benchmarks.agents import Refused
from benchmarks.rows.pool import write_as_bystander


def test_a_later_success_does_not_hide_a_refused_write() -> None:
    agent = Mock(send=Mock(side_effect=[Refused("429"), b"true"]))
    done = Mock(wait=Mock(side_effect=[False, False, True]))
    assert write_as_bystander(agent, done)[1] == "a bystander's write failed: 429"
