"""`api.timeline`: the timeline for plugins."""

from collections.abc import Sequence
from functools import partial

import msgspec

from registry.agent.api.actor import Actor
from registry.agent.api.arguments import strings
from registry.errors import InvalidInput
from registry.features.timeline.commands import TEXT_MAX, AddNote
from registry.features.timeline.endpoints import KINDS, LIMIT, meaning_of, parse_id
from registry.features.timeline.queries import (
    KEY_KINDS,
    LIMIT_MAX,
    ReadTimeline,
    TimelinePage,
    shown_entry,
)
from registry.features.timeline.storage import Entry
from registry.plugin_api import Read, TimelineEntries, TimelineEntry


class AgentTimeline(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Timeline`."""

    _actor: Actor

    def read(
        self, *, after: str = "", kinds: Sequence[str] = (), limit: int = LIMIT
    ) -> Read[TimelineEntries]:
        kinds = tuple(strings("kinds", kinds))
        if not set(kinds) <= set(KINDS):
            raise InvalidInput(f"invalid kinds: use some of {', '.join(KINDS)}")
        if not 1 <= limit <= LIMIT_MAX:
            raise InvalidInput(f"invalid limit: use 1 to {LIMIT_MAX}")
        try:
            query = ReadTimeline(limit=limit, after=parse_id(after) if after else None, kinds=kinds)
        except ValueError:
            raise InvalidInput("invalid after: use a cursor, or the id of an entry") from None
        validate = partial(self._actor.reaches, "path", "/v1/timeline")
        return self._actor.read(query, validate, partial(self._entries, after or "0-0"))

    async def add(self, service: str, text: str) -> None:
        if not all(type(it) is str and 0 < len(it) <= TEXT_MAX for it in (service, text)):
            raise InvalidInput(f"a note needs a service and a text of 1 to {TEXT_MAX} characters")
        self._actor.reaches("service", service)
        self._actor.require("service", service, "write")
        await self._actor.write(AddNote(service=service, text=text))

    def _entries(self, after: str, page: TimelinePage) -> TimelineEntries:
        shown = filter(None, map(partial(shown_entry, self._actor.declared()), page.entries))
        cursor = _id(page.entries[-1]) if page.entries else after
        return TimelineEntries(tuple(map(self._entry, shown)), cursor)

    def _entry(self, entry: Entry) -> TimelineEntry:
        key = entry.key.decode("utf-8", "surrogateescape")
        reaches = self._actor.reaches
        if entry.kind in KEY_KINDS:
            reaches("key", key)
        if entry.kind == "acl":
            reaches("path", "/v1/acl/")
        if entry.service:
            reaches("service", entry.service)
        if entry.node:
            reaches("node", entry.node)
        is_release = entry.kind == "release"
        meaning = meaning_of(entry)
        return TimelineEntry(
            id=_id(entry),
            time_ms=entry.time_ms,
            kind=entry.kind,
            action=meaning.action,
            name=entry.name,
            key=key,
            node=entry.node,
            service=entry.service,
            service_id=entry.service_id,
            reason=meaning.reason,
            output=entry.output,
            previous=entry.previous,
            author=entry.author.description if entry.author else "",
            count=entry.count or 1,
            release=int(entry.name.removeprefix("release ")) if is_release else 0,
            application=meaning.application,
            is_held=meaning.is_held,
        )


def _id(entry: Entry) -> str:
    return f"{entry.index}-{entry.sequence}"
