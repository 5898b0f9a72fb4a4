"""Removes old releases to make room, and erases the files of a release on request.

`apply` depends on the constants here, so changing any of them needs a new feature level.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final, override

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import NotFound
from registry.features.appconfig.rollout.canary_selection import grouped
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.storage import (
    ACTIVITIES,
    RESULTS,
    forget_rollout,
    get_rollout,
    newest_rollouts,
    put_rollout,
)
from registry.features.appconfig.store.needed_releases import needed_releases
from registry.features.appconfig.tables.objects import OBJECTS, discard
from registry.features.appconfig.tables.permissions import validate_writer
from registry.features.appconfig.tables.releases import (
    RELEASES,
    Release,
    get_release,
    may_see,
    note_release,
    part_of,
    put_release,
    release_of_rollout,
    touch_release,
    unknown_release,
)
from registry.features.appconfig.tables.repositories import get_repository
from registry.features.appconfig.tables.served_releases import SERVED_RELEASES, ServedRelease
from registry.state.base import Command, Refused, Transaction
from registry.state.level import state_level
from registry.state.tables import rows_under
from registry.storage.store import Reader
from registry.values.fields.bounds import Unsigned

#: The space for all stored releases: their compressed objects, and an overhead for each. That is
#: 1 KiB for the rollout of each application, but at least 64 KiB. So about 1,000 releases fit.
STORED_BYTES_MAX: Final = 64 << 20
_OVERHEAD_BYTES: Final = 64 << 10
_APPLICATION_BYTES: Final = 1 << 10
_CLAIM_BYTES: Final = 32  # besides its name

#: From this feature level, an object counts once, and needed releases go last among all teams.
_SHARING_LEVEL: Final = 8

#: `make_room` groups releases into teams by application name prefixes of up to this length.
_PREFIX_MAX: Final = 12

#: From this feature level, so many served releases of each application go last, for `rollback`.
_SERVED_LEVEL: Final = 5
_SERVED_KEPT: Final = 5


def rollouts_in(reader: Reader, release: Release) -> list[Rollout]:
    found = (get_rollout(reader, app, release.number) for app in release.applications)
    return list(filter(None, found))


def make_room(tx: Transaction) -> None:
    """Remove old releases until all fit. Keep the newest, and any with unfinished rollouts.

    A busy team must not push out the releases to which another team may roll back. Teams are told
    apart by the prefixes of their application names, since tokens change with each login. The
    prefix that takes the most space loses its oldest release. If that would be the new release, the
    limit stays exceeded until the next release.

    A release's `_weight` includes the objects that it shares, so the sum is only an upper bound.
    """
    *older, new = RELEASES.scan(tx)
    if sum(map(_weight, (*older, new))) <= STORED_BYTES_MAX:
        return
    rows = list(SERVED_RELEASES.scan(tx))
    unfinished = {each.rollout for each in rows}
    ranks = _ranks(tx, rows, older)
    unfinished.update(each.number for each in ACTIVITIES.scan(tx))
    unfinished.update(number for each in rows for number in each.queue)
    ended = [each for each in older if each.number not in unfinished]
    excess_bytes = sum(map(_weight, (*ended, new))) - STORED_BYTES_MAX
    # Remove served releases last, so that failed rollouts and other commits cannot evict them.
    ended.sort(key=lambda each: ranks.get(each.number, 0))
    if state_level(tx) >= _SHARING_LEVEL:
        _remove_needed_last(tx, rows, ended, new, excess_bytes)
        return
    for each in _fair_order([*ended, new]):
        if excess_bytes <= 0:
            return
        excess_bytes -= _weight(each)
        if each is not new:
            _remove(tx, each)


def _remove_needed_last(
    tx: Transaction,
    rows: list[ServedRelease],
    ended: list[Release],
    new: Release,
    excess_weight: int,
) -> None:
    """Remove releases until the measured size fits, or the upper bound does.

    The bound can be the lower number, because served objects may outlive their releases. Removing
    other teams' releases would not free those.
    """
    rows_bytes = (len(raw) for it in (OBJECTS, RESULTS) for _, raw in rows_under(tx, it.prefix))
    excess_bytes = sum(rows_bytes) + sum(map(_overhead, (*ended, new))) - STORED_BYTES_MAX
    if excess_bytes <= 0:
        return
    users = defaultdict[int, list[ServedRelease]](list)
    for row in rows:
        for number in needed_releases(tx, row):
            users[number].append(row)
    # Applications without a revision of their own are served from whole directories.
    heads = _last_heads([*ended, new])
    users |= {number: [] for number in heads - users.keys()}
    heads.update(row.last_head for row in rows)
    recent = sorted(release.number for release in (*ended, new))[len(ended) * 3 // 4]

    def value(release: Release) -> tuple[bool, bool, int, int]:
        own = users[release.number]
        changed = max([release.number, *(max(row.number, row.rollout) for row in own)])
        is_served = any(row.number == release.number for row in own)
        return changed >= recent, is_served, len(own), changed

    spare = [release for release in ended if release.number not in users]
    needed = sorted((release for release in ended if release.number in users), key=value)
    order = _fair_order([*spare, *needed, new])
    needed = [release for release in order if release.number in users or release is new]
    steps = (
        *(
            (release, "spare")
            for release in order
            if release.number not in users and release is not new
        ),
        *(
            (release, "directory")
            for release in needed
            if release.tree and release.number not in heads
        ),
        *((release, "needed") for release in needed),
    )
    concerned = set(new.applications)
    for release, part in steps:
        if min(excess_bytes, excess_weight) <= 0:
            return
        stored = release_of_rollout(tx, release.number)
        if part == "directory":
            excess_bytes -= _drop_directory(tx, stored)
            continue
        excess_weight -= _weight(release)
        if release is new or any(row.app in concerned for row in users.get(release.number, ())):
            excess_bytes -= _overhead(release)  # it stays, so the new release can be rolled back
        else:
            excess_bytes -= _overhead(release) + _remove(tx, stored)


def _last_heads(releases: list[Release]) -> set[int]:
    """Return the last two releases of each repository's whole directory."""
    heads = grouped((it for it in releases if it.tree), lambda release: release.repository)
    return {number for own in heads.values() for number in sorted(it.number for it in own)[-2:]}


def _drop_directory(tx: Transaction, release: Release) -> int:
    """Keep only the files of the applications that a release concerns. Return the bytes freed."""
    if release.is_purged:
        return 0
    put_release(tx, replace(release, tree=""))
    return discard(tx, release.tree)


def _overhead(release: Release) -> int:
    claims_bytes = sum(map(len, release.claims)) + len(release.claims) * _CLAIM_BYTES
    return max(_OVERHEAD_BYTES, len(release.applications) * _APPLICATION_BYTES + claims_bytes)


def _fair_order(releases: list[Release]) -> list[Release]:
    order = _largest_share_first(releases, _first_name)
    for length in range(_PREFIX_MAX, 0, -1):
        order = _largest_share_first(order, partial(_prefix_of, length))
    return order


def _ranks(reader: Reader, rows: list[ServedRelease], older: list[Release]) -> dict[int, int]:
    """Rank the releases that are worth keeping, by number. The highest rank is removed last.

    The last served releases of many applications can fill the store. So the newest quarter of all
    releases ranks above them, as does what it has replaced: a failure must not be forgotten at the
    next commit, and a rollback usually follows a recent release.
    """
    current = {each.number: _SERVED_KEPT + 1 for each in rows}
    if state_level(reader) < _SERVED_LEVEL:
        return current
    recent = {each.number: _SERVED_KEPT for each in older[len(older) * 3 // 4 :]}
    oldest_recent = min(recent, default=0)
    ranks = recent | current
    for row in rows:
        served = (it.number for it in newest_rollouts(reader, row.app) if it.state.is_published)
        for age, number in enumerate((*islice(served, _SERVED_KEPT), row.last_head)):
            was_just_replaced = age == 1 and row.number >= oldest_recent
            rank = _SERVED_KEPT if was_just_replaced else _SERVED_KEPT - age
            ranks[number] = max(ranks.get(number, 0), rank)
    return ranks


def _weight(release: Release) -> int:
    named = max(len(release.applications), len(release.claims))
    return release.size_bytes + max(_OVERHEAD_BYTES, named * _APPLICATION_BYTES)


def _first_name(release: Release) -> str:
    return min((*release.applications, *release.claims), default="")


def _prefix_of(length: int, release: Release) -> str:
    return f"{_first_name(release)}/"[:length]


def _largest_share_first(
    releases: list[Release], share_of: Callable[[Release], object]
) -> list[Release]:
    """Order releases for removal, always taking next from the group that uses the most space."""
    shares = Counter[object]()
    remaining = {}
    for each in reversed(releases):
        shares[share := share_of(each)] += _weight(each)
        remaining[each.number] = shares[share]
    return sorted(releases, key=lambda each: -remaining[each.number])


def _remove(tx: Transaction, release: Release) -> int:
    """Delete a release, and return the bytes of the objects and results that this frees."""
    freed_bytes = sum(forget_rollout(tx, rollout) for rollout in rollouts_in(tx, release))
    if not release.is_purged:
        freed_bytes += discard(tx, release.tree)
    RELEASES.delete(tx, part_of(release.number))
    touch_release(tx, release.number)
    return freed_bytes


class PurgeRelease(Command[None], tag="config-release-purge", frozen=True, kw_only=True):
    """Erase the files of a release, for example if they contain a password.

    The release stays in the list. A file is kept while it is served or another release contains it.
    """

    number: Unsigned

    is_slow = True

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        release = get_release(reader, self.number)
        # Refuse a release that does not exist yet. Before `apply` runs, another team could create a
        # release with that number, for which no permission was checked.
        if release is None or not may_see(permissions, release):
            raise NotFound(unknown_release(self.number).reason)
        validate_writer(permissions, (*release.applications, *release.claims))

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        if (release := get_release(tx, self.number)) is None:
            return unknown_release(self.number)
        rollouts = rollouts_in(tx, release)
        if any(each.state.is_unfinished for each in rollouts):
            return Refused(f"release {self.number} has not ended: roll it back first", "conflict")
        if release.is_purged:
            return None
        if _is_served(tx, release, rollouts):
            text = f"the files of release {self.number} are still served: release others first"
            return Refused(text, "conflict")
        discard(tx, release.tree)
        for each in rollouts:
            discard(tx, each.revision)
            put_rollout(tx, replace(each, revision="", changes=()))
        put_release(tx, replace(release, is_purged=True, size_bytes=0))
        note_release(tx, release, "purged", self.origin.reason if self.origin else "")
        return None


def _is_served(reader: Reader, release: Release, rollouts: list[Rollout]) -> bool:
    """Whether the release's files are still served, so that a purge would erase nothing."""
    if release.tree:
        return get_repository(reader, release.repository).tree == release.tree
    rows = ((SERVED_RELEASES.get(reader, each.app), each.revision) for each in rollouts)
    return all(row is not None and row.revision == revision for row, revision in rows)
