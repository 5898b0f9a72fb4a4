"""Which absent agents a report names."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from registry.agent.local import sync_reports
from registry.calls.syncs import ABSENT_MAX
from registry.membership.agent_tags import CLIENT_ROLE, PROOF_TAG, RESTART_TAG
from registry.values.members import Member, MemberStatus

CLIENT = {"role": CLIENT_ROLE, PROOF_TAG: "proof"}


@pytest.mark.parametrize(
    ("tags", "story", "later_s", "count"),
    [
        (CLIENT | {RESTART_TAG: "60"}, "LEFT REAPED", 59, ABSENT_MAX),
        (CLIENT | {RESTART_TAG: "60"}, "LEFT", 61, 0),
        (CLIENT, "FAILED REAPED", 29, ABSENT_MAX),
        (CLIENT, "FAILED", 31, 0),
        (CLIENT, "FAILED ALIVE", 0, 0),
        (CLIENT, "LEFT", 0, 0),
        ({"role": CLIENT_ROLE}, "FAILED", 0, 0),
    ],
)
def test_only_agents_that_may_return_are_named(
    monkeypatch: pytest.MonkeyPatch, tags: dict[str, str], story: str, later_s: int, count: int
) -> None:
    monkeypatch.setattr(sync_reports, "time", clock := Mock(monotonic=lambda: 0))
    reports = sync_reports.SyncReports(Mock(), Mock(), Mock(), Mock(), Mock(), Mock())
    for status in story.split():
        for number in range(ABSENT_MAX + 1):
            reports.member_changed(Member(f"n{number}", "10.0.0.1", 1, tags, MemberStatus[status]))
    clock.monotonic = lambda: later_s
    assert len(reports.absent()) == count
