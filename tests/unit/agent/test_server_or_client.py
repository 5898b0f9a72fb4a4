"""The steps of a server before its agent ends."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from registry.agent.server_or_client import ServerRole


async def test_a_transfer_that_times_out_logs_a_reason(caplog: pytest.LogCaptureFixture) -> None:
    """A `TimeoutError` has no text."""
    role = object.__new__(ServerRole)
    role.server = AsyncMock()
    role.server.driver.transfer.side_effect = TimeoutError
    await role.stop(leave=True)
    assert "leadership was not taken over: error=no answer" in caplog.text
