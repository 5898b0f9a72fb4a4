"""The messages, and the two keys of the plugin's store that hold them until they are sent."""

import re
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from typing import Literal

import msgspec

from registry.errors import PermissionDenied
from registry.hooks import PluginContext
from registry.plugin_api import Entry, ReleaseDetails, TimelineEntry

from .outages import Outage
from .settings import Settings

#: The keys in the plugin's store: `follower` writes the `State`, and `sender` writes the number
#: of the last delivered message.
STATE_KEY, SENT_KEY = "state", "sent"

NAMES_SHOWN_MAX = 10
TEXT_MAX = 1000

Event = Literal["down", "back", "closed", "rolled-back", "waiting", "stopped", "by-hand", "changed"]

#: A release's action in the timeline -> the event to send, and its wording.
RELEASE_EVENTS: dict[str, tuple[Event, str]] = {
    "waiting": ("waiting", "waits for approval"),
    "failed": ("rolled-back", "failed and was rolled back"),
    "unconfirmed": ("rolled-back", "could not be confirmed and was rolled back"),
    "aborted": ("rolled-back", "was rolled back"),
    "rejected": ("rolled-back", "was rejected"),
    "applied": ("rolled-back", "was rolled back"),  # only if the release undoes another
}
#: A release's action in the timeline -> what its author should do.
NEXT_STEPS = {
    "waiting": "Somebody other than its author must run `registry release approve {number}`",
    "failed": "If the change is in your files, correct or revert it",
    "unconfirmed": "`registry release wait {number}` shows why, and what to do",
    "aborted": "`registry release status {app}` shows whether a change is left to revert",
    "applied": "`registry release status {app}` shows whether a change is left to revert",
}
#: Takes the place of the steps after a rollback or a failure while the files are held.
DURING_HOLD = (
    "Its files are held: correct or revert the change, and then resume the application. "
    "`registry release status {app}` shows the next step"
)
HELD: tuple[Event, str] = ("stopped", "is not served")


class Message(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """A notification. A signed webhook gets all fields as JSON; a chat gets only `text`."""

    id: str = msgspec.field(name="ID")
    time_ms: int
    datacenter: str
    event: Event
    text: str
    services: tuple[str, ...] = ()
    node: str = ""
    alarm: str = ""  # the id of the alarm that this message ends
    application: str = ""
    release: int = 0


class State(msgspec.Struct, kw_only=True):
    """The stored state. It is one value, so that the cursor and the outbox change atomically."""

    cursor: str
    alarms: dict[str, Message] = {}  # the alarms without a recovery yet, by subject
    # The messages by sequence number. `SENT_KEY` stores the last number that was delivered.
    outbox: dict[int, Message] = {}
    last_number: int = 0

    def add(self, message: Message) -> None:
        self.last_number += 1
        self.outbox[self.last_number] = message


def sent_number(stored: Entry | None) -> int:
    return int(stored.value) if stored else 0


def alarm(context: PluginContext, outages: Sequence[Outage]) -> Message:
    services = tuple(outage.service for outage in outages)
    first = outages[0]
    message = _message(context, "down", f"{_names_are(services)} down: {first.reason}")
    return msgspec.structs.replace(message, services=services, node=first.failed_node)


def recovery(context: PluginContext, ended: Message, missing: Sequence[str]) -> Message:
    """Return the message that ends an alarm. `missing` has the services that are still down."""
    if missing:
        text = f"the alarm is closed, but {_names_are(missing)} not in service"
        message = _message(context, "closed", text)
    else:
        message = _message(context, "back", f"{_names_are(ended.services)} back")
    return msgspec.structs.replace(
        message, services=ended.services, node=ended.node, alarm=ended.id
    )


async def about_release(context: PluginContext, entry: TimelineEntry) -> Message | None:
    """Return the message for a timeline entry, or None unless a release needs attention."""
    if entry.kind != "release" or not (entry.is_held or entry.action in RELEASE_EVENTS):
        return None
    details = await _details(context, entry)
    number = details.undoes if entry.action == "applied" else entry.release
    if not number:
        return None
    event, words = HELD if entry.is_held else RELEASE_EVENTS[entry.action]
    app = entry.application
    text = f"{app} is on its earlier configuration, because release {number}"
    if entry.is_held:  # its reason says what the application has
        text = f"release {number} of {app}"
    if details.commit and (entry.action == "applied" or not details.undoes):
        text += _commit_text(details)
    # The reason of a release that waits for approval tells only how it would be served.
    reason = "" if event == "waiting" else entry.reason
    if entry.action == "applied":  # the entry's reason only says why the rollback has no steps
        words, reason = f"{words} by {entry.author or 'an unknown author'}", details.message
    text += f" {words}: {reason}" if reason else f" {words}"
    if details.source:
        text += f". It came from {details.source}"
    if names := [f"{name} (release {release})" for release, name in details.overrides]:
        kind = "setting" if details.source else "override"  # a plugin's values may be secrets
        noun = kind if len(names) == 1 else f"{kind}s"
        text += f". The {noun} {_names_are(names)} part of it"
    if details.failing and entry.action in ("failed", "unconfirmed"):
        instances = [f"{instance} on {node}" for node, instance in details.failing]
        text += f". {_names_are(instances)} affected"
    if details.guarded_by and event == "rolled-back":
        text += f". {DURING_HOLD.format(app=app)}"
    elif not entry.is_held and entry.action in NEXT_STEPS:
        text += f". {NEXT_STEPS[entry.action].format(app=app, number=number)}"
    return _of_release(_message(context, event, text), entry, number)


async def about_change(context: PluginContext[Settings], entry: TimelineEntry) -> Message | None:
    """Return the message for a new release. It names overrides and secrets, but no values.

    Without the setting `changes`, only a `resume` gets a message.
    """
    if not (context.settings.changes or entry.application):
        return None
    details = await _details(context, entry)
    if not (context.settings.changes or details.is_resumed):
        return None
    text = f"release {entry.release} of {entry.application}".removesuffix(" of ")
    names = [name for release, name in details.overrides if release == entry.release]
    if details.commit and not (details.undoes or names):
        text += _commit_text(details)
    verb = "resumed" if details.is_resumed else "made"
    author = entry.author or "an unknown author"
    text += f" was {verb} by {author}: {entry.reason}".removesuffix(": ")
    if names:
        text += f". {_names_are(names)} changed"
    return _of_release(_message(context, "changed", text), entry, entry.release)


def _of_release(message: Message, entry: TimelineEntry, number: int) -> Message:
    return msgspec.structs.replace(
        message, time_ms=entry.time_ms, application=entry.application, release=number
    )


async def _details(context: PluginContext, entry: TimelineEntry) -> ReleaseDetails:
    with suppress(PermissionDenied):  # a message without details is better than none
        return await context.api.releases.details(entry.application, entry.release)
    return ReleaseDetails()


def _commit_text(details: ReleaseDetails) -> str:
    author = details.commit_author and f" by {details.commit_author}"
    return f" (commit {details.commit[:8]}{author})"


def about_commit(context: PluginContext, entry: TimelineEntry) -> Message:
    event: Event = "by-hand" if entry.action in ("overtaken", "overridden") else "stopped"
    where = entry.application and f" for {entry.application}"
    words = f"was {entry.action}{where}"
    if entry.action in ("stopped", "held"):
        words = "is not served" + (entry.application and f" to {entry.application}")
    message = _message(context, event, f"{entry.name} {words}: {entry.reason}")
    return msgspec.structs.replace(message, time_ms=entry.time_ms, application=entry.application)


def as_plain_line(text: str) -> str:
    """Make a text safe for a chat. It has names and reasons, which other users have written.

    It becomes one line. A zero-width space keeps `@all` and `<!here>` from notifying a channel, and
    `[text](url)` and `<url|text>` from disguising a link.
    """
    line = "".join(
        each if each.isprintable() else ascii(each)[1:-1] for each in " ".join(text.split())
    )
    return re.sub(r"(?<=[<@])|(?<=\])(?=[(\[])", "\u200b", line)


def _message(context: PluginContext, event: Event, text: str) -> Message:
    return Message(
        id=str(uuid.uuid4()),
        time_ms=int(time.time() * 1000),
        datacenter=context.datacenter,
        event=event,
        text=f"{context.datacenter}: {as_plain_line(text)}"[:TEXT_MAX],
    )


def _names_are(names: Sequence[str]) -> str:
    if len(names) == 1:
        return f"{names[0]} is"
    shown = list(names[:NAMES_SHOWN_MAX])
    last = f"{len(names) - len(shown)} more" if len(names) > len(shown) else shown.pop()
    return f"{', '.join(shown)} and {last} are"
