"""The lookup of tokens in the primary datacenter."""

from unittest.mock import AsyncMock, Mock

from registry.errors import TwoLeaders
from registry.server.acl.stored_grants import StoredGrants
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore


async def test_a_refused_setup_does_not_fail_the_reads_of_a_paused_leader() -> None:
    propose = AsyncMock(side_effect=TwoLeaders("s3"))
    machine = StateMachine(MemoryStore(), report=Mock())
    grants = StoredGrants(machine, Mock(is_leader=True), propose, Mock(master_secret="new"))
    await grants.prepare("a token", is_open=False)
    propose.assert_awaited_once()
    assert grants.needs_preparation
