"""The plugin `rollout-webhook`: sends the events of releases, from the timeline.

It is a second plugin, because a chat wants these without the changes of the whole state.
"""

from __future__ import annotations

import re
from string import Template
from typing import Annotated
from urllib.parse import urlsplit

import msgspec

from registry.hooks import LeaderTask, PluginContext, Secret, hookimpl
from registry.plugin_api import Rule, TimelineEntry

from .settings import Receiver

CHAT = '{"text": "$Text"}'

WORDS = {
    "waiting": "waits for approval",
    "approved": "was approved",
    "running": "began its rollout",
    "step": "moved on",
    "held": "is held",
    "paused": "was paused",
    "resumed": "was resumed",
    "applied": "was applied",
    "promoted": "was rolled out",
    "untried": "is served untried",
    "failed": "failed and was rolled back",
    "unconfirmed": "could not be confirmed and was rolled back",
    "aborted": "was rolled back",
    "replaced": "was replaced",
    "purged": "was purged",
}

_CURSOR, _KINDS = "cursor", ("release",)
#: With these statuses, a retry would fail too, and hold up the events of all other applications.
_BAD_CONTENT = (400, 413, 422)


class Settings(Receiver, frozen=True, kw_only=True):
    url: Annotated[str, Secret]  # that of a chat has its key in the path
    template: str = ""  # "chat", or JSON
    actions: tuple[str, ...] = tuple(WORDS)

    def __post_init__(self) -> None:
        super().__post_init__()
        if not set(self.actions) <= set(WORDS):
            raise ValueError(f"actions must be some of {', '.join(WORDS)}")
        sample = TimelineEntry(id="", time_ms=0, kind="release", action="step")
        event = event_of(sample, "")
        try:
            self.body(event)
        except (KeyError, ValueError, msgspec.DecodeError):
            names = ", $".join(event)
            raise ValueError(f'a template is "chat", or JSON that can use ${names}') from None

    @property
    def safe_url(self) -> str:
        return urlsplit(self.url).hostname or ""

    def body(self, event: dict[str, object]) -> bytes:
        if not self.template:
            return msgspec.json.encode(event)
        texts = {name: re.sub("(?<=[<@])", "\u200b", str(it)) for name, it in event.items()}
        template = msgspec.json.decode(CHAT if self.template == "chat" else self.template)
        return msgspec.json.encode(_filled(template, texts))


def _filled(template: object, texts: dict[str, str]) -> object:
    if isinstance(template, dict):
        return {name: _filled(each, texts) for name, each in template.items()}
    if isinstance(template, list):
        return [_filled(each, texts) for each in template]
    return Template(template).substitute(texts) if isinstance(template, str) else template


def event_of(entry: TimelineEntry, datacenter: str) -> dict[str, object]:
    app = entry.application or "several applications"
    what = f"release {entry.release} of {app} {WORDS[entry.action]}"
    return {
        "ID": entry.id,
        "TimeMs": entry.time_ms,
        "Datacenter": datacenter,
        "Release": entry.release,
        "Application": entry.application,
        "Action": entry.action,
        "Reason": entry.reason,
        "Text": ": ".join(filter(None, (datacenter, what, entry.reason))),
    }


async def _follow(context: PluginContext, term: int) -> None:
    """After a failure or an election, it starts again behind the last event that was accepted."""
    timeline, index = context.api.timeline, 0
    if (stored := await context.store.get(_CURSOR)) is not None:
        cursor = stored.value.decode()
    else:
        cursor = (await timeline.read(kinds=_KINDS, limit=1)).cursor
        await context.store.put(_CURSOR, cursor.encode())
    while True:
        found = await timeline.read(kinds=_KINDS, after=cursor).fetch(index=index)
        for entry in found.value.entries:
            if entry.action in context.settings.actions:
                await _send(context, event_of(entry, context.datacenter))
            await context.store.put(_CURSOR, entry.id.encode())
        index = found.index if found.value.cursor == cursor else 0
        cursor = found.value.cursor


async def _send(context: PluginContext, event: dict[str, object]) -> None:
    from .sending import DeliveryFailed, Poster  # late: only a leader with settings loads httpx

    poster = Poster(context.settings)
    try:
        await poster.post(context.settings.body(event))
    except DeliveryFailed as error:
        if error.status not in _BAD_CONTENT:
            raise
        context.logger.error("skipping a refused event: id=%s error=%s", event["ID"], error)
    finally:
        await poster.close()


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("key", "read", prefix="config/")]


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="rollout-webhook", run=_follow)]
