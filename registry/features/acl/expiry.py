"""Deletes expired tokens. That only frees their space: the authorizers already deny them."""

import time

from registry.features.acl.state.tokens import DeleteExpiredTokens
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import ExpiryTimer, now_ms
from registry.server.acl.stored_grants import pause_if_refused
from registry.state.acl.tables import PERMISSIONS_TOPIC, first_to_expire
from registry.state.base import WriteCommand
from registry.state.machine import StateMachine


async def delete_expired_tokens(machine: StateMachine, propose: WriteCommand) -> None:
    """Delete each token when it expires, or a day later if the clock seems to have jumped."""
    timer = ExpiryTimer()
    while True:
        with machine.topics.waiting((PERMISSIONS_TOPIC,)) as changed:
            token = first_to_expire(machine.reader)
            wait_s = timer.wait_s(token.expires_ms if token else None, now_ms(), time.monotonic())
            if wait_s == 0:
                await pause_if_refused(await propose(DeleteExpiredTokens()))
            else:
                await is_set_within(changed.event, wait_s)
