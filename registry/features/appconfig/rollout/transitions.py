"""The legal changes of a rollout's state. `storage.put_rollout` checks each write against them."""

import logging
from typing import Final

from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout.records import Rollout

logger = logging.getLogger("registry.appconfig")

_FIRST: Final = (State.WAITING, State.RUNNING, State.APPLIED, State.UNTRIED, State.ABORTED)

#: A state, or None for a new rollout -> the states that may follow. The other states are final.
TRANSITIONS: Final[dict[State | None, tuple[State, ...]]] = {
    None: _FIRST,
    State.WAITING: (*_FIRST, State.REPLACED),
    # A queued rollout is running too, and is planned afresh when its turn comes.
    State.RUNNING: (*_FIRST, State.PROMOTED, State.FAILED, State.UNCONFIRMED, State.REPLACED),
    State.UNTRIED: (State.FAILED,),
    State.REPLACED: (State.ABORTED,),  # a later release had carried its change on
}


def log_if_illegal(old: Rollout | None, new: Rollout) -> None:
    """Log an illegal transition. Raising would fail the same log entry on every server."""
    before = old.state if old else None
    if new.state is not before and new.state not in TRANSITIONS.get(before, ()):
        text = "illegal transition of a rollout, which is a bug: app=%s release=%d from=%s to=%s"
        logger.error(text, new.app, new.number, before, new.state)
