"""The record of recent changes."""

from collections.abc import (
    Sequence,
)
from typing import Protocol

import msgspec

from registry.enums import TimelineKind
from registry.plugin_api.reads import Read


class TimelineEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of `/v1/timeline`. If `count` changes were merged into it, it shows the last.

    An entry of the kind "release" has `release` and `application`. Its `action` is one of:

    - the release's new state for the application: waiting, running, applied, promoted, untried,
      failed, unconfirmed, aborted or replaced;
    - an event in its rollout: approved, step, held, paused or resumed;
    - an event of the whole release: made or purged. If the release concerns several applications,
      `application` is then empty.

    An entry of the kind "commit" says that the head of a followed branch is not served: it was
    refused, stopped (also by a hold), held until `resume`, overridden in part, or
    overtaken by files that were applied by hand. `name` has the commit and its author, and
    `application` may name the only application that it concerns.
    """

    id: str
    time_ms: int
    kind: TimelineKind
    action: str
    name: str = ""
    key: str = ""
    node: str = ""
    service: str = ""
    service_id: str = ""
    reason: str = ""
    output: str = ""
    previous: str = ""  # the former status of a check; "" if the check is new
    author: str = ""  # shown only with "read" on "acl"
    count: int = 1
    release: int = 0
    application: str = ""
    is_held: bool = False  # for a release: whether its files wait, so that no instance has got them


class TimelineEntries(msgspec.Struct, frozen=True):
    """A part of the timeline."""

    entries: Sequence[TimelineEntry]  # oldest first
    cursor: str  # pass it as `after` to read on; it also skips entries that were filtered out


class Timeline(Protocol):
    """The changes of the last week. Reading an entry needs "read" on each object that it names."""

    def read(
        self, *, after: str = "", kinds: Sequence[str] = (), limit: int = 100
    ) -> Read[TimelineEntries]:
        """Up to `limit` entries that follow `after`, a cursor or entry id. Without it, the newest.

        Cursors and ids are the same on all servers. So a leader task that keeps its cursor in
        `context.store` sees each entry at least once, even across elections.
        """
        ...

    async def add(self, service: str, text: str) -> None:
        """Add an entry of the kind "note", with up to 256 characters as its `reason`. It needs
        "write" on the service."""
        ...
