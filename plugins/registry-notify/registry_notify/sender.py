"""Delivers the messages of the outbox, and reports each attempt to `registry status`."""

import asyncio
import hashlib
import hmac
import time
from collections.abc import Collection
from contextlib import suppress

import msgspec

from registry.hooks import PluginContext
from registry.plugin_api import Backoff, set_peer_rules

from .backlog import Backlog, Delivery
from .messages import SENT_KEY, STATE_KEY, Message, State, sent_number
from .responses import Response, recording
from .settings import Settings, apprise_for

TIMEOUT_S = 10.0
RETRY = Backoff(1.0, 60.0)

#: A signed message refused with one of these HTTP statuses is skipped as soon as a later one waits.
BAD_CONTENT = (400, 413, 422)
#: These HTTP statuses say nothing about the message, so no later message is tried in its place.
UNAVAILABLE = (429, 502, 503, 504)

#: Event -> Apprise's notification type, which chats show as a colour or an icon.
APPRISE_TYPES = {"down": "failure", "back": "success", "rolled-back": "warning"}


class DeliveryFailed(Exception):
    """The receiver has not accepted a message. The text never contains the URL."""

    def __init__(self, text: str, pause_s: float = 0.0) -> None:
        super().__init__(text)
        self.pause_s = pause_s  # for how long the receiver wants no message


class Refused(DeliveryFailed):
    """The message itself may be the reason."""


class BadContent(Refused):
    """The receiver says that the message is the reason."""


async def send_messages(context: PluginContext[Settings], term: int) -> None:
    store = context.store
    backlog = Backlog(0)
    retries = 0
    while True:
        found = await store.get(STATE_KEY).fetch()
        sent = sent_number(await store.get(SENT_KEY))
        backlog.sent = sent  # a restore may have changed it
        if found.value is not None:
            backlog.update(msgspec.json.decode(found.value.value, type=State).outbox)
        due = backlog.due()
        if await _finish_one(context, backlog, due):
            retries = 0
            if backlog.sent != sent:
                await store.put(SENT_KEY, b"%d" % backlog.sent)
            continue
        with suppress(TimeoutError):  # a new message ends the pause
            async with asyncio.timeout(RETRY.pause_s(retries) if due else None):
                await store.get(STATE_KEY).fetch(index=found.index)
        retries = retries + 1 if due else 0


async def _finish_one(
    context: PluginContext[Settings], backlog: Backlog, due: list[Delivery]
) -> bool:
    """Try these messages until one is accepted or skipped. Returns whether that happened."""
    send = _send_signed if context.settings.secret else _send_with_apprise
    for delivery in due:
        try:
            await send(context, delivery.message)
        except Refused as error:
            backlog.note_refused(delivery, is_final=isinstance(error, BadContent))
            # If the receiver has just accepted a later message, it works.
            context.tasks.report_attempt(None if delivery.is_overtaken else str(error))
            if delivery.is_done:
                text = "skipping a refused message: error=%s text=%r"
                context.logger.error(text, error, delivery.message.text)
                return True
        except DeliveryFailed as error:
            context.tasks.report_attempt(str(error))
            await asyncio.sleep(error.pause_s)
            return False
        else:
            context.tasks.report_attempt(None)
            backlog.note_accepted(delivery)
            return True
    return False


async def _send_with_apprise(context: PluginContext[Settings], message: Message) -> None:
    def send() -> None:
        kind = APPRISE_TYPES.get(message.event, "info")
        sender = apprise_for(context.settings.url)
        with recording() as responses:
            if sender.notify(message.text, notify_type=kind, body_format="text"):
                return
        if responses:
            _validate(responses[-1])
        raise Refused("Apprise could not send; try `apprise -vv -b test URL`")

    await asyncio.to_thread(send)


async def _send_signed(context: PluginContext[Settings], message: Message) -> None:
    import httpx  # imported here: only agents with settings need it

    settings = context.settings
    body = msgspec.json.encode(message)
    now = int(time.time())
    signature = hmac.new(settings.secret.encode(), b"%d.%b" % (now, body), hashlib.sha256)
    headers = {
        "Content-Type": "application/json",
        "X-Registry-Timestamp": str(now),
        "X-Registry-Signature": f"v1={signature.hexdigest()}",
    }
    try:
        async with (
            httpx.AsyncClient(
                timeout=None, verify=set_peer_rules(httpx.create_ssl_context())
            ) as client,
            asyncio.timeout(TIMEOUT_S),
            client.stream("POST", settings.url, content=body, headers=headers) as response,
        ):
            # The body is not read, since it may be endless.
            answer = Response(response.status_code, response.headers.get("Retry-After", ""))
    except (httpx.HTTPError, TimeoutError) as error:
        raise DeliveryFailed(f"the receiver did not answer: {type(error).__name__}") from None
    _validate(answer, BAD_CONTENT)


def _validate(response: Response, bad_content: Collection[int] = ()) -> None:
    """Raise the kind of `DeliveryFailed` that the response means, unless it is a success."""
    problem = f"the receiver answered {response.status}"
    if response.status in bad_content:
        raise BadContent(problem)
    if response.status in UNAVAILABLE:
        raise DeliveryFailed(problem, response.pause_s)
    if not 200 <= response.status < 300:
        raise Refused(problem)
