"""Contacts failed members again, so that the halves of a partitioned pool find each other.

Source: gossip.md, section 8.8.
"""

from __future__ import annotations

from registry.membership.serf.context import MemberPhase, SerfContext
from registry.values.members import MemberStatus


class Reconnecting:
    """Tries a failed member now and then. The whole pool tries each one about once per interval.

    Each member does this at a random point of the interval. If all that started together, or saw
    the same failure, tried at one moment, a partition that ends just after it would last longer.
    """

    def __init__(self, context: SerfContext) -> None:
        self._context = context
        interval_ms = context.config.reconnect_interval_ms
        self._due_at_ms = context.now_ms + int(context.rng.random() * interval_ms)

    def next_deadline_ms(self) -> int:
        return self._due_at_ms

    def advance(self) -> None:
        now_ms = self._context.now_ms
        if now_ms >= self._due_at_ms:
            self._due_at_ms = now_ms + self._context.config.reconnect_interval_ms
            self._try_one()

    def _try_one(self) -> None:
        context = self._context
        failed = context.members.having(MemberStatus.FAILED)
        if not failed or context.phase is not MemberPhase.ALIVE:
            return
        alive = len(context.members.having(MemberStatus.ALIVE))
        if context.rng.random() < len(failed) / max(1, alive):
            member = context.rng.choice(failed)
            context.lower.rejoin((member.address, member.port))
