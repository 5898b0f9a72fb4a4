"""Leaves the pool in steps. Each step has a timeout, after which the next step begins anyway.

    gossip the leave intent ─> the SWIM layer announces the leave
          ─> repeat the intent, and answer probes until all nodes have heard of the leave ─> Left

Source: gossip.md, sections 5.8 and 8.3.
"""

import enum

from registry.membership.agent_tags import RESTART_TAG
from registry.membership.serf.context import MemberPhase, SerfContext
from registry.membership.serf.intents import IntentHandling
from registry.membership.serf.values import Left
from registry.membership.swim.broadcast import Broadcast


class LeaveStep(enum.Enum):
    #: Gossip spreads the leave intent.
    INTENT = "intent"
    #: The SWIM layer announces that this node has left.
    DEAD = "dead"
    #: We still answer probes, so that nodes that have not heard of the leave do not suspect us.
    PROPAGATE = "propagate"


class Leaving:
    """Runs this member's graceful leave, and shows its progress in `SerfContext.phase`."""

    def __init__(self, context: SerfContext, intents: IntentHandling) -> None:
        #: Whether the pool refused our join, perhaps because another node has our name.
        self.is_refused = False
        self._context = context
        self._intents = intents
        self._step: LeaveStep | None = None
        self._deadline_ms = 0
        self._intent: Broadcast | None = None

    def begin(self) -> None:
        """Start to leave, unless it has started already. The output `Left` marks the end."""
        context = self._context
        if context.phase is not MemberPhase.ALIVE:
            return
        context.phase = MemberPhase.LEAVING
        # An agent that restarts keeps the members in its snapshot, so that it can rejoin.
        if context.snapshot and RESTART_TAG not in context.tags:
            context.snapshot.leave(context.now_ms)
        if self.is_refused:
            # Do not announce the leave. The announcement has only our name, so it would remove
            # another node with that name (gossip.md, 15.14).
            self._end()
            return
        self._intent = self._intents.announce_leave()
        self._begin_step(LeaveStep.INTENT, context.config.broadcast_timeout_ms)
        self.advance()

    def swim_left(self) -> None:
        """Continue the leave after SWIM has announced it, or has found no node to tell."""
        if self._step is LeaveStep.DEAD:
            # Announce the leave again. If we have just refuted a suspicion, some members have reset
            # us to alive, and would now list us as failed instead of left.
            self._intents.announce_leave()
            self._begin_step(LeaveStep.PROPAGATE, self._context.config.leave_propagate_delay_ms)

    def next_deadline_ms(self) -> int | None:
        return self._deadline_ms if self._step else None

    def advance(self) -> None:
        is_due = self._context.now_ms >= self._deadline_ms
        intent_is_out = self._intent is None or self._intent.is_finished
        if self._step is LeaveStep.INTENT and (is_due or intent_is_out):
            self._begin_step(LeaveStep.DEAD, self._context.config.broadcast_timeout_ms)
            if snapshot := self._context.snapshot:
                snapshot.incarnation(self._context.lower.incarnation, self._context.now_ms)
            self._context.lower.leave()
        elif self._step is LeaveStep.DEAD and is_due:
            self.swim_left()
        elif self._step is LeaveStep.PROPAGATE and is_due:
            self._end()

    def _begin_step(self, step: LeaveStep, timeout_ms: int) -> None:
        self._step, self._deadline_ms = step, self._context.now_ms + timeout_ms

    def _end(self) -> None:
        self._step = None
        self._context.phase = MemberPhase.LEFT
        self._context.outputs.append(Left())
