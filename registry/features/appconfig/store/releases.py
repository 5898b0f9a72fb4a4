"""The stored releases, and the current release of each application.

    config-releases  number      -> Release
    config-current   application -> Current

The constants here are a part of `apply`. A change of one needs a feature level.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.store.objects import discard, get_revision, retain
from registry.features.appconfig.store.revisions import Revision
from registry.features.appconfig.store.rights import ROOT, folder_of, may_list
from registry.state.authors import Author, shown_author
from registry.state.base import Event, Refused, Transaction
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader, prefix_stop

#: The room for all releases. Each counts as its packed size plus `_OVERHEAD_BYTES`, so there are
#: about 1,024. One with many applications counts more, since `apply` decodes all their names.
STORED_BYTES_MAX: Final = 64 << 20
_OVERHEAD_BYTES: Final = 64 << 10
_APPLICATION_BYTES: Final = 1 << 10

#: The letters of a name that tell teams apart.
_PREFIX_MAX: Final = 12

MESSAGE_CHARACTERS_MAX: Final = 1024

#: Touched by each release.
TOPIC: Final = table_topic("config-releases")

#: The states of a release. A rollout ends in one of the last two.
APPLIED, RUNNING, PROMOTED, ABORTED = "applied", "running", "promoted", "aborted"


class Release(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    number: int
    modify_index: int  # at which it got its state
    time_ms: int
    author: Author | None = None
    message: str = ""
    commit: str = ""  # of git
    revisions: dict[str, str]  # the id for each of its applications; "" removes one
    changed: tuple[str, ...]  # those whose current release it became
    rollback_of: int = 0  # the release whose content it repeats
    size_bytes: int = 0
    state: str = APPLIED
    reason: str = ""  # why it was promoted or aborted
    failed_ms: int = 0  # when the leader, and no person, has rolled it back
    is_purged: bool = False  # whether its files were erased
    #: By application, the fingerprints of some of the changes of its merged configurations.
    changes: dict[str, tuple[int, ...]] = {}
    withdrawn: tuple[str, ...] = ()  # the applications whose changes were rolled back

    @property
    def applications(self) -> tuple[str, ...]:
        return tuple(self.revisions)

    @property
    def is_published(self) -> bool:
        """Whether all instances got it."""
        return self.state in (APPLIED, PROMOTED)


class Current(msgspec.Struct, frozen=True):
    """The last release that has changed an application. It outlasts the stored release."""

    number: int = 0
    modify_index: int = 0  # also rises when a rollout begins or ends
    revision: str = ""  # its id; "" without a release, and after a removal
    rollout: int = 0  # the number of the running rollout that changes the application
    rollout_revision: str = ""
    is_open: bool = False  # whether all readers get that revision
    owner: str = ""
    time_ms: int = 0  # of `modify_index`


RELEASES: Final = Table("config-releases", Release)
CURRENT: Final = Table("config-current", Current)


def part_of(number: int) -> str:
    return f"{number:020}"


def _current_topic(app: str) -> Topic:
    return ("config-current", app)


def get_release(reader: Reader, number: int) -> Release | None:
    return RELEASES.get(reader, part_of(number))


def shown_release(permissions: Permissions, release: Release) -> Release:
    """The release with those applications that the token may see, perhaps none.

    The ids of its revisions are left out: they would confirm a guess of a file.
    """
    revisions = {app: "" for app in release.revisions if may_list(permissions, app)}
    changed = tuple(app for app in release.changed if app in revisions)
    changes = {app: tuple[int, ...]() for app in changed if app in release.changes}
    author = shown_author(permissions, release.author)
    return replace(
        release, revisions=revisions, changed=changed, author=author, changes=changes, withdrawn=()
    )


def unknown_release(number: int) -> Refused:
    text = f"release {number} is not stored, or the token may not read it: see the list of releases"
    return Refused(text, "not-found")


def last_number(reader: Reader) -> int:
    """The number of the newest release, which is always stored; 0 before the first."""
    rows = reader.scan(RELEASES.prefix, prefix_stop(RELEASES.prefix), reverse=True, limit=1)
    return next((RELEASES.decode(raw).number for _, raw in rows), 0)


def current_release(reader: Reader, app: str) -> Current:
    # A name in a request need not be UTF-8, but no release has such an application.
    return (CURRENT.get(reader, app) if app.isascii() else None) or Current(owner=app)


def current_revision(reader: Reader, owner: str) -> Revision:
    return get_revision(reader, current_release(reader, owner).revision)


def revision_as_of(reader: Reader, owner: str, number: int) -> Revision | None:
    """The revision in a release, or else the last published one before it. None if it is gone."""
    if (release := get_release(reader, number)) is None or release.is_purged:
        return None
    is_present = release.state == RUNNING or current_release(reader, owner).number <= number
    if is_present and owner not in release.revisions:
        return current_revision(reader, owner)
    for earlier in range(number, 0, -1):
        if (each := get_release(reader, earlier)) is None:  # it may have changed the owner
            return None
        if owner in each.revisions and (each.is_published or earlier == number):
            return None if each.is_purged else get_revision(reader, each.revisions[owner])
    return get_revision(reader, "")


def released(reader: Reader) -> Iterator[Current]:
    """Yield each application that has a configuration, and `_shared`, by name."""
    return (each for each in CURRENT.scan(reader) if each.revision)


def served_revisions(reader: Reader, app: str, *, is_canary: bool = False) -> dict[str, Revision]:
    """The revisions of `_shared` and of the application, for `sources_of`. They may be `EMPTY`."""
    return {
        each.owner: get_revision(
            reader, each.rollout_revision if is_canary and each.rollout else each.revision
        )
        for each in (current_release(reader, SHARED), current_release(reader, app))
    }


def served_release(reader: Reader, app: str) -> Current:
    """The last release that has changed the application or `_shared`. Its number may be 0."""
    own, shared = current_release(reader, app), current_release(reader, SHARED)
    number, index = max(own.number, shared.number), max(own.modify_index, shared.modify_index)
    return Current(
        number, index, rollout=own.rollout or shared.rollout, is_open=own.is_open or shared.is_open
    )


def served_topics(app: str) -> tuple[Topic, ...]:
    """The topics of `served_release`."""
    return _current_topic(app), _current_topic(SHARED)


def publish(tx: Transaction, release: Release) -> None:
    """Serve a stored release to all instances."""
    for app in release.changed:
        retain(tx, release.revisions[app], {})
        discard(tx, current_release(tx, app).revision)
        _put_current(tx, Current(release.number, revision=release.revisions[app], owner=app))


def mark_rollout(tx: Transaction, app: str, number: int = 0, revision: str = "") -> None:
    """Set the running rollout of an application; by default none."""
    _put_current(
        tx,
        replace(current_release(tx, app), rollout=number, rollout_revision=revision, is_open=False),
    )


def open_rollout(tx: Transaction, app: str) -> None:
    _put_current(tx, replace(current_release(tx, app), is_open=True))


def _put_current(tx: Transaction, current: Current) -> None:
    CURRENT.put(tx, replace(current, modify_index=tx.index, time_ms=tx.now_ms), current.owner)
    tx.touch(_current_topic(current.owner))


def put_release(tx: Transaction, release: Release) -> None:
    RELEASES.put(tx, release, part_of(release.number))
    tx.touch(TOPIC)


def note_release(tx: Transaction, release: Release, reason: str, action: str = "") -> None:
    """Tell the timeline of an action; by default, of the new state or of the purge."""
    prefix = folder_of(release.changed[0]) if len(release.changed) == 1 else ROOT
    name = f"release {release.number}"
    action = action or ("purged" if release.is_purged else release.state)
    tx.events.append(Event("release", action, name, reason=reason, prefix=prefix))


def discard_files(tx: Transaction, release: Release) -> None:
    for revision in () if release.is_purged else release.revisions.values():
        discard(tx, revision)


def _weight(release: Release) -> int:
    named = max(len(release.revisions), len(release.changes))
    return release.size_bytes + max(_OVERHEAD_BYTES, named * _APPLICATION_BYTES)


def _prefix_of(length: int, release: Release) -> str:
    return f"{min(release.changed)}/"[:length]


def make_room(tx: Transaction, new: Release) -> Iterator[int]:
    """Remove releases until a new one fits, and yield their numbers. Running rollouts stay.

    Rules give a team a prefix of names, while its tokens may change with each login. So letter by
    letter, the prefix that takes the most room loses its oldest release. If that is the new one,
    the room is exceeded until the next. A team never pushes out what another may return to.
    """
    ended = [each for each in RELEASES.scan(tx) if each.state != RUNNING]
    excess_bytes = sum(map(_weight, (*ended, new))) - STORED_BYTES_MAX
    if excess_bytes <= 0:
        return
    # A burst of aborted rollouts must not push out the release that they have left in place.
    ended.sort(key=lambda each: current_release(tx, min(each.changed)).number == each.number)
    order = _largest_share_first([*ended, new], lambda each: min(each.changed))
    for length in range(_PREFIX_MAX, 0, -1):
        order = _largest_share_first(order, partial(_prefix_of, length))
    for each in order:
        if excess_bytes <= 0:
            return
        excess_bytes -= _weight(each)
        if each is not new:
            RELEASES.delete(tx, part_of(each.number))
            discard_files(tx, each)
            yield each.number


def _largest_share_first(
    releases: list[Release], share_of: Callable[[Release], object]
) -> list[Release]:
    """The order in which they go, if the share that is the largest by then loses its first."""
    shares, remaining = Counter[object](), {}
    for each in reversed(releases):
        shares[share := share_of(each)] += _weight(each)
        remaining[each.number] = shares[share]
    return sorted(releases, key=lambda each: -remaining[each.number])
