"""The memory limit for long messages on streams."""

from __future__ import annotations

from registry.membership.shell.streams import SHORT_BYTES, count_received
from registry.runtime.shares import Budget, Claim


def test_long_messages_share_a_memory_limit_and_short_ones_are_free() -> None:
    budget, ended = Budget(10 * SHORT_BYTES, "messages"), list[str]()
    longest = count_received(Claim(budget, ("a",), lambda: ended.append("longest")))
    other = count_received(Claim(budget, ("b",), lambda: ended.append("other")))
    longest(10 * SHORT_BYTES)
    other(SHORT_BYTES)
    assert ended == []
    other(1)
    assert (ended, budget.held) == (["longest"], SHORT_BYTES + 1)
