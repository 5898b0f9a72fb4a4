"""The Serf part of a push/pull: two members exchange what they know of members, events and clocks.

Source: gossip.md, section 8.6.
"""

from __future__ import annotations

from registry.errors import RemoteProtocolError
from registry.membership.serf.context import SerfContext
from registry.membership.serf.event_handling import EventHandling
from registry.membership.serf.intent_handling import IntentHandling
from registry.membership.serf.messages import LeaveIntent, State, decode, encode
from registry.membership.serf.query_handling import QueryHandling
from registry.values.members import MemberStatus


class StateExchange:
    """Encodes this member's state, and merges received states. Nothing of them is gossiped on."""

    def __init__(
        self,
        context: SerfContext,
        *,
        intents: IntentHandling,
        events: EventHandling,
        queries: QueryHandling,
    ) -> None:
        self._context = context
        self._intents = intents
        self._events = events
        self._queries = queries

    def local_state(self) -> bytes:
        members = self._context.members
        left = members.having(MemberStatus.LEFT)
        state = State(
            l_time=self._intents.clock.time,
            status_times=members.status_times(),
            left_members=tuple(member.name for member in left),
            event_l_time=self._events.clock.time,
            events=tuple(self._events.slots()),
            query_l_time=self._queries.time,
        )
        return encode(state)

    def merge(self, data: bytes, *, join: bool) -> None:
        """Merge a received state. Raises `RemoteProtocolError`, without a change, if unreadable."""
        state = decode(data)
        if not isinstance(state, State):
            raise RemoteProtocolError("the Serf part of the push/pull is not a state")
        self._witness(state)
        self._merge_intents(state)
        self._events.merge(state.events, state.event_l_time, join=join)

    def _witness(self, state: State) -> None:
        # The sender's clocks have the next time to be used; the last one used is one less.
        if state.l_time > 0:
            self._intents.clock.catch_up(state.l_time - 1)
        if state.event_l_time > 0:
            self._events.clock.catch_up(state.event_l_time - 1)
        if state.query_l_time > 0:
            self._queries.catch_up(state.query_l_time - 1)

    def _merge_intents(self, state: State) -> None:
        left = frozenset(state.left_members)
        for name in state.left_members:
            self._merge_leave(name, state.status_times.get(name, 0))
        for name, l_time in state.status_times.items():
            if name not in left:
                self._merge_join(name, l_time)

    def _merge_leave(self, name: str, status_time: int) -> None:
        """The sender believes that a member has left.

        The state does not have the time of the leave, which must be later than the status time. If
        the member is alive here, it was forced to leave, and perhaps the intent did not reach it.
        Merged states are not gossiped on, so we send it the intent and it refutes. Otherwise it
        would stay "leaving" here. (Section 8.6 does not have this; others see a normal intent.)
        """
        l_time = status_time + 1
        before = self._context.members.get(name)
        self._intents.receive_leave(name, l_time, is_guess=True)
        after = self._context.members.get(name)
        if before and after and before.status is not after.status is MemberStatus.LEAVING:
            intent = encode(LeaveIntent(l_time, name, False))
            self._context.lower.send_user((after.address, after.port), intent)

    def _merge_join(self, name: str, l_time: int) -> None:
        """The sender has accepted an intent with this time about a member that has not left."""
        if self._intents.is_about_us(name) and not self._context.members.is_stale(name, l_time):
            # Not an intent of this run: it is from an earlier run, or another member forced us out.
            self._intents.clock.witness(l_time)
            self._intents.announce_join()
        else:
            self._intents.receive_join(name, l_time)
