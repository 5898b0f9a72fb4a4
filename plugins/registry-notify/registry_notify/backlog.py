"""Decides which waiting message to send next. It does no I/O.

A status such as 403 does not say whether the chat refuses one message, or all of them.
Only a later message tells the two apart: if the chat accepts it, the chat is up.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from .messages import Message

#: After this many refusals of a message, later messages are tried too. Once the receiver has
#: accepted one of them, the message is skipped after as many further refusals.
REFUSALS_MAX = 3


@dataclass(slots=True, eq=False)
class Delivery:
    number: int
    message: Message
    refusals: int = 0
    is_overtaken: bool = False
    is_done: bool = False


class Backlog:
    def __init__(self, sent: int) -> None:
        #: All messages up to this number were accepted or skipped.
        self.sent = sent
        self._deliveries: list[Delivery] = []

    def update(self, outbox: Mapping[int, Message]) -> None:
        known = {each.message.id: each for each in self._deliveries}
        self._deliveries = [
            known.get(message.id) or Delivery(number, message)
            for number, message in outbox.items()
            if number > self.sent
        ]

    def due(self) -> list[Delivery]:
        """Return the oldest message and, if the receiver keeps refusing it, one later message."""
        waiting = [each for each in self._deliveries if not each.is_done]
        if len(waiting) < 2 or waiting[0].refusals < REFUSALS_MAX:
            return waiting[:1]
        return [waiting[0], min(waiting[1:], key=lambda each: each.refusals)]

    def note_accepted(self, accepted: Delivery) -> None:
        services = set(accepted.message.services)
        for each in self._deliveries:
            if each.number < accepted.number and each.refusals and not each.is_overtaken:
                each.is_overtaken = True
                each.refusals = 0
            elif each.number > accepted.number and services.intersection(each.message.services):
                each.is_done = False  # repeat it, so that the chat ends with the newest state
        self._finish(accepted)

    def note_refused(self, refused: Delivery, *, is_final: bool) -> None:
        refused.refusals += 1
        # The newest message stays, because only a retry can show that the receiver works again.
        is_superseded = is_final and refused is not self._deliveries[-1]
        if is_superseded or (refused.is_overtaken and refused.refusals >= REFUSALS_MAX):
            self._finish(refused)

    def _finish(self, delivery: Delivery) -> None:
        delivery.is_done = True
        while self._deliveries and self._deliveries[0].is_done:
            self.sent = self._deliveries.pop(0).number
