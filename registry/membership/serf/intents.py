"""Join and leave intents: a member announces that it joins or leaves, or that another member left.

Each intent has a Lamport time, and the latest intent wins. A member refutes a false intent about
itself by sending a new join intent with a later time.

Source: gossip.md, sections 8.3 and 8.6.
"""

from collections.abc import Iterator

from registry.membership.serf.clocks import LamportClock
from registry.membership.serf.context import MemberPhase, SerfContext
from registry.membership.serf.gone_members import GoneMembers
from registry.membership.serf.messages import ITEMS_PER_STEP, JoinIntent, LeaveIntent, State, encode
from registry.membership.swim.broadcast import Broadcast, Outbox
from registry.values.members import MemberStatus


class IntentHandling:
    """Receives and sends *intents*: the announcements that a member joins or leaves."""

    def __init__(self, context: SerfContext, gone: GoneMembers) -> None:
        self.clock = LamportClock()
        self.outbox = Outbox(context.settings.swim.retransmit_mult)
        self._context = context
        self._gone = gone

    # Received intents.

    def receive_join(self, name: str, l_time: int) -> bool:
        """Handle a join intent. Returns whether to gossip it on."""
        if not self.clock.witness(l_time):
            return False
        verdict = self._context.members.join_intent(name, l_time, self._context.now_ms)
        self._context.publish(verdict.event)
        return verdict.gossip_on

    def receive_leave(
        self, name: str, l_time: int, *, prune: bool = False, is_guess: bool = False
    ) -> bool:
        """Handle a leave intent (see `MemberTable`). Returns whether to gossip it on."""
        if not self.clock.witness(l_time):
            return False
        context = self._context
        if self._is_about_us(name):
            if name in context.members and not context.members.is_stale(name, l_time):
                self.announce_join()  # a join intent with a later time overrides the leave
            return False
        verdict = context.members.leave_intent(
            name, l_time, context.now_ms, prune=prune, is_guess=is_guess
        )
        context.publish(verdict.event)
        if verdict.prune:
            self._gone.prune(name)
        return verdict.gossip_on

    def _is_about_us(self, name: str) -> bool:
        """Whether `name` is our own name, and we have not begun to leave."""
        return name == self._context.name and self._context.phase is MemberPhase.ALIVE

    # This member's intents.

    def announce_join(self) -> None:
        """Tell all members that this member is in the pool. Call it after a successful join."""
        name = self._context.name
        l_time = self.clock.time
        self.receive_join(name, l_time)
        self.outbox.put(encode(JoinIntent(l_time, name)))

    def announce_leave(self) -> Broadcast | None:
        """Announce our leave. Returns the queued message, or None if there is nobody to tell."""
        # Our clock is ahead of every join or leave that we have seen, so this leave overrides them.
        name = self._context.name
        l_time = self.clock.take()
        self.receive_leave(name, l_time)
        if not self._context.lower.has_hearers:
            return None
        # The leave is also sent to members that seem dead. They may be alive, and would otherwise
        # list us as failed instead of left.
        return self.outbox.put(encode(LeaveIntent(l_time, name)))

    def force_leave(self, name: str, *, prune: bool = False) -> None:
        """Declare that another member has left. A member that is still alive refutes the claim."""
        l_time = self.clock.take()
        self.receive_leave(name, l_time, prune=prune)
        self.outbox.put(encode(LeaveIntent(l_time, name, prune)))

    # The intents in a push/pull.

    def merge(self, state: State) -> Iterator[None]:
        """Apply the joins and leaves in another member's state that are newer than ours."""
        members = self._context.members
        left = frozenset(state.left_members)
        ours = members.status_times()
        for number, name in enumerate(state.left_members, 1):
            if not number % ITEMS_PER_STEP:
                yield
            l_time = state.status_times.get(name, 0)
            if name not in members.left or l_time > ours[name]:
                self._merge_leave(name, l_time)
        joins = 0
        for name, l_time in state.status_times.items():
            if l_time > ours.get(name, -1) and name not in left:
                self._merge_join(name, l_time)
                joins += 1
                if not joins % ITEMS_PER_STEP:
                    yield

    def _merge_leave(self, name: str, status_time: int) -> None:
        """Handle a member that a push/pull lists as left.

        Another member that is alive here stays alive, because it may have returned since. If it is
        really gone, SWIM finds it dead, and the next push/pull turns "failed" into "left".

        A push/pull lacks the time of the leave, so assume one tick after `status_time`.
        """
        member = self._context.members.get(name)
        if member is None or member.status is not MemberStatus.ALIVE or self._is_about_us(name):
            self.receive_leave(name, status_time + 1, is_guess=True)

    def _merge_join(self, name: str, l_time: int) -> None:
        """Apply a member's entry in a peer's state as a join at the Lamport time `l_time`."""
        if self._is_about_us(name) and not self._context.members.is_stale(name, l_time):
            # The peer has newer news about us than we sent. It is from our previous run or from a
            # forced leave, so override it by announcing a new join.
            self.clock.witness(l_time)
            self.announce_join()
        else:
            self.receive_join(name, l_time)
