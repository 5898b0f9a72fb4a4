"""The steps of a server before its agent ends."""

from unittest.mock import AsyncMock, Mock

import pytest

from registry.agent.roles.client import ClientRole
from registry.agent.roles.server import ServerRole
from registry.agent.telemetry.metrics import Metrics
from registry.config.values import AgentConfig
from registry.values.members import MemberStatus
from support.gossip.pool import server_member


async def test_a_transfer_that_times_out_logs_a_reason(caplog: pytest.LogCaptureFixture) -> None:
    """A `TimeoutError` has no text."""
    role = object.__new__(ServerRole)
    role.server, role.pools = AsyncMock(), Mock(local_member=lambda: server_member("a"))
    role.server.driver.transfer.side_effect = TimeoutError
    await role.stop(leave=True)
    assert "leadership transfer failed: error=no answer" in caplog.text


@pytest.mark.parametrize(
    ("status", "count"),
    [(MemberStatus.LEAVING, 1), (MemberStatus.LEFT, 0), (MemberStatus.FAILED, 1)],
    ids=["leaving", "left", "failed"],
)
def test_a_client_keeps_a_server_that_may_refute_its_leave(
    status: MemberStatus, count: int
) -> None:
    role = ClientRole(AgentConfig(), "", None, Metrics())
    role.pools = Mock(members=lambda: [server_member("a", status)])
    role.pools_started()
    assert len(role.backend.servers) == count
