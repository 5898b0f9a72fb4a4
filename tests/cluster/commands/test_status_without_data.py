"""`status` on a server that has no data and no leader, as after it was emptied in an outage."""

import time
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("has_acl", [True, False])
def test_it_says_soon_what_it_sees_and_blames_no_token(tmp_path: Path, has_acl: bool) -> None:
    acl = {"enabled": has_acl, "default_policy": "deny", "tokens": {"master": "root"}}
    server = AgentProcess(
        tmp_path, arguments=("-server", "-bootstrap-expect=3"), config={"acl": acl}
    )
    server.start(wait=False)
    try:
        wait_until(lambda: "agent running" in server.log_tail(), server.log_tail)
        began_s = time.monotonic()
        printed = server.run("status", "-token=root", status=2)
        assert time.monotonic() - began_s < 25  # each of nine reads could wait 7 s for a leader
    finally:
        server.kill()
    assert "has no data yet" in printed
    assert "token lacks" not in printed
    assert "Use a token" not in printed
    assert ("cannot check tokens" if has_acl else "is not part of a cluster yet") in printed
