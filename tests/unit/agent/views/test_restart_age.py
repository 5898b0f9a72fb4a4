"""Whether a server's state may answer after a restart without a leader, and with which age."""

import time
from unittest.mock import Mock

import pytest

from registry.agent.views.restart_age import RestartAge
from registry.features.acl.state.tokens import DeleteToken
from registry.raft.messages import Entry, EntryKind
from registry.raft.shell.reports import NEVER_MS
from registry.state.acl.setup import SetUpAcl
from registry.state.acl.tables import token_with_secret
from registry.state.backup.restore import SwitchState
from registry.state.kv import KvSet
from support.agents.state import Replica

SECRET = "11111111-2222-3333-4444-555555555555"
HOUR_S = 3600


def written_before(seconds: float) -> Replica:
    replica = Replica()
    replica.now_ms = int((time.time() - seconds) * 1000)
    replica.apply_all([SetUpAcl(master_secret=SECRET), KvSet(key=b"a")])
    return replica


async def age_after_restart(log: list[Entry], *, lost: int = 0) -> float | None:
    """The state has lost the last `lost` entries of the log."""
    machine = Replica().machine
    machine.apply(log[: len(log) - lost])
    driver = Mock(is_refusing=False, last_contact_ms=lambda: NEVER_MS, last_index=len(log))
    driver.stored_entries = lambda first, max_bytes: log[first - 1 :][: None if max_bytes else 1]
    await (age := RestartAge(machine, driver)).load()
    return age.age_s()


async def test_the_age_is_that_of_the_last_applied_command() -> None:
    replica = written_before(2 * HOUR_S)
    replica.now_ms += HOUR_S * 1000
    replica.apply(KvSet(key=b"b"))
    log = [*replica.log, Entry(replica.index + 1, 2, EntryKind.NOOP, b"")]
    assert await age_after_restart(log) == pytest.approx(HOUR_S, abs=60)
    assert await age_after_restart(log, lost=2) == pytest.approx(2 * HOUR_S, abs=60)


@pytest.mark.parametrize("hours", [25, -1], ids=["too old", "clock set back"])
async def test_a_state_that_may_be_too_old_does_not_answer(hours: int) -> None:
    assert await age_after_restart(written_before(hours * HOUR_S).log) is None


async def test_a_state_that_may_lack_a_revocation_does_not_answer() -> None:
    replica = written_before(0)
    token = token_with_secret(replica.machine.reader, SECRET)
    assert token is not None
    replica.apply_all([DeleteToken(accessor=token.accessor_id), KvSet(key=b"b")])
    assert await age_after_restart(replica.log, lost=1)
    assert await age_after_restart(replica.log, lost=2) is None


async def test_a_state_that_may_lack_a_restore_does_not_answer() -> None:
    replica = written_before(0)
    replica.apply(SwitchState(digest=b"any"))
    assert await age_after_restart(replica.log, lost=1) is None
