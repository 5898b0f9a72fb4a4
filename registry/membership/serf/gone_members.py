"""Tries to reconnect to failed members, and eventually forgets failed and left members.

Reconnecting lets the halves of a partitioned pool find each other. A member is forgotten when it
has been gone for too long, or was removed by force with `prune`.

Source: gossip.md, section 8.8.
"""

from registry.membership.serf.context import MemberPhase, SerfContext
from registry.membership.serf.coordinate import CoordinateClient
from registry.values.members import MemberStatus


class GoneMembers:
    def __init__(self, context: SerfContext, coordinates: CoordinateClient) -> None:
        self._context = context
        self._coordinates = coordinates
        self._reap_at_ms = context.now_ms + context.config.reap_interval_ms
        self._prunes: list[tuple[int, str]] = []  # (when to erase the member, its name)
        # Start at a random point of the interval. If all members reconnected at the same moment, a
        # repaired network could go unnoticed for a whole interval.
        delay_ms = int(context.rng.random() * context.config.reconnect_interval_ms)
        self._reconnect_at_ms = context.now_ms + delay_ms

    def next_deadline_ms(self) -> int:
        return min(self._reap_at_ms, self._reconnect_at_ms, *(at_ms for at_ms, _ in self._prunes))

    def advance(self) -> None:
        now_ms = self._context.now_ms
        config = self._context.config
        due = [name for at_ms, name in self._prunes if at_ms <= now_ms]
        self._prunes = [prune for prune in self._prunes if prune[0] > now_ms]
        for name in due:
            self.prune(name)
        if now_ms >= self._reap_at_ms:
            self._reap_at_ms = now_ms + config.reap_interval_ms
            self._reap(now_ms)
        if now_ms >= self._reconnect_at_ms:
            self._reconnect_at_ms = now_ms + config.reconnect_interval_ms
            self._reconnect()

    def _reconnect(self) -> None:
        """Maybe reconnect to a random failed member.

        The odds are set so that the whole pool tries each failed member about once per interval.
        """
        context = self._context
        failed = context.members.failed()
        if not failed or context.phase is not MemberPhase.ALIVE:
            return
        alive = len(context.members.having(MemberStatus.ALIVE))
        if context.rng.random() < len(failed) / max(1, alive):
            member = context.rng.choice(failed)
            context.lower.reconnect(member.name, (member.address, member.port))

    def _reap(self, now_ms: int) -> None:
        config = self._context.config
        for name in self._context.members.due(
            now_ms,
            failed_after_ms=config.reconnect_timeout_ms,
            left_after_ms=config.tombstone_timeout_ms,
        ):
            self._erase(name)

    def prune(self, name: str) -> None:
        """Erase a member. If it is still leaving, wait and erase it only once it is gone.

        A member that was forced to leave may still be alive, and we may have missed its refutation.
        If we erased it now, it would never come back: SWIM has not seen it go, and so would not
        report a new join.
        """
        member = self._context.members.get(name)
        if member is not None and member.status is MemberStatus.LEAVING:
            config = self._context.config
            delay_ms = config.broadcast_timeout_ms + config.leave_propagate_delay_ms
            self._prunes.append((self._context.now_ms + delay_ms, name))
        else:
            self._erase(name)

    def _erase(self, name: str) -> None:
        """Remove a member from both Serf and SWIM, and tell the listeners."""
        if name == self._context.name:
            return  # `force-leave -prune` can name this member while it leaves
        event = self._context.members.erase(name)
        if event is not None:
            self._coordinates.forget(name)
            self._context.lower.forget(name)
            self._context.deliver(event)
