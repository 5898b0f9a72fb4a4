"""Delivers the messages of the outbox, in order and at least once.

A failed delivery ends the task. The agent then shows the error, and starts the task again after a
pause that grows to a minute.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import time

import msgspec

from registry.hooks import PluginContext

from .messages import SENT_KEY, STATE_KEY, Message, State, sent_number
from .settings import apprise_for

TIMEOUT_S = 10.0

#: A message refused with one of these HTTP statuses is skipped. A retry would fail too, and hold up
#: all later messages.
BAD_CONTENT = (400, 413, 422)

#: Event -> Apprise's notification type, which chats show as a colour or an icon.
APPRISE_TYPES = {"down": "failure", "back": "success", "rolled-back": "warning"}


class DeliveryFailed(Exception):
    """The receiver has not accepted a message. The text never contains the URL."""


async def send_messages(context: PluginContext, term: int) -> None:
    async for stored in context.store.get(STATE_KEY).watch():
        if stored is None:
            continue
        sent = sent_number(await context.store.get(SENT_KEY))
        for number, message in msgspec.json.decode(stored.value, type=State).outbox.items():
            if number > sent:
                send = _send_signed if context.settings.secret else _send_with_apprise
                await send(context, message)
                await context.store.put(SENT_KEY, b"%d" % number)


async def _send_with_apprise(context: PluginContext, message: Message) -> None:
    def send() -> bool:
        kind = APPRISE_TYPES.get(message.event, "info")
        sender = apprise_for(context.settings.url)
        return bool(sender.notify(message.text, notify_type=kind, body_format="text"))

    if not await asyncio.to_thread(send):
        raise DeliveryFailed("Apprise could not send; `apprise -vv -b test URL` shows the reason")


async def _send_signed(context: PluginContext, message: Message) -> None:
    import httpx  # imported here: only agents with settings need it

    settings, body, now = context.settings, msgspec.json.encode(message), int(time.time())
    signature = hmac.new(settings.secret.encode(), b"%d.%b" % (now, body), hashlib.sha256)
    headers = {
        "Content-Type": "application/json",
        "X-Registry-Timestamp": str(now),
        "X-Registry-Signature": f"v1={signature.hexdigest()}",
    }
    try:
        async with (
            httpx.AsyncClient(timeout=None) as client,
            asyncio.timeout(TIMEOUT_S),
            client.stream("POST", settings.url, content=body, headers=headers) as response,
        ):
            status = response.status_code  # the body is not read, since it may be endless
    except (httpx.HTTPError, TimeoutError) as error:
        raise DeliveryFailed(f"the receiver did not answer: {type(error).__name__}") from None
    if status in BAD_CONTENT:
        context.logger.error("skipping a refused message: status=%d text=%r", status, message.text)
    elif not response.is_success:
        raise DeliveryFailed(f"the receiver answered {status}")
