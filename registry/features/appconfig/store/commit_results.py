"""Works out whether the applications of a repository serve the files of a commit.

It compares files, not release numbers. So the answer is also right for a commit that made no
release, and for files that the rollout of an override or of a later commit has brought.
"""

from collections.abc import Generator, Iterator
from functools import lru_cache, partial
from typing import Annotated, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects import level_3
from registry.api_objects.commits import CommitObject, CommitStandingObject, CommitState
from registry.api_objects.reasons import hold_text, status_advice, still_held_text
from registry.api_objects.rollouts import State
from registry.appconfig.files.profile_selection import Content
from registry.appconfig.files.tree import ANY
from registry.features.appconfig.rollout import storage
from registry.features.appconfig.rollout.last_rollback import FAILURES
from registry.features.appconfig.rollout.queries import may_read_instance, shown_reason
from registry.features.appconfig.rollout.records import Instance, Rollout
from registry.features.appconfig.store.branch_heads import BY_HAND
from registry.features.appconfig.store.newest_files import directory_of, newest_files
from registry.features.appconfig.store.ownership import named_in
from registry.features.appconfig.tables import commits, releases
from registry.features.appconfig.tables.commits import COMMITS, Commit, last_commit, last_commits
from registry.features.appconfig.tables.objects import get_revision, get_tree
from registry.features.appconfig.tables.permissions import (
    folder_of,
    may_read_claims,
    may_read_folder,
    validate_reader,
)
from registry.features.appconfig.tables.releases import RELEASES, get_release, part_of
from registry.features.appconfig.tables.repositories import get_repository, owned_claims
from registry.features.appconfig.tables.served_releases import (
    SERVED_RELEASES,
    ServedRelease,
    revision_of,
    served_release_of,
)
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Listing, Query
from registry.storage.store import Reader
from registry.values.fields.levels import Advisory, Since


class ListCommits(Listing[CommitObject], tag="config-commits", frozen=True, kw_only=True):
    """The result of a commit in each repository that has it; by default of each branch's head."""

    commit: str = ""  # the id or its beginning, in lower case
    repository: str = ""

    level = 2
    waits_for = (commits.TOPIC, releases.TOPIC, storage.TOPIC)
    uses_subject_index = True
    is_slow = True
    rest_factor = 5
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    @override
    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[CommitObject, None, int]:
        heads = [each for each in last_commits(reader) if self.repository in ("", each.repository)]
        shown = [_result(permissions, reader, *each) for each in self._of_branches(reader, heads)]
        # Anybody who releases by hand can name any commit, so a branch is asked first.
        if self.commit and not any(_may_see(permissions, reader, it.repository) for it in heads):
            by_hand = self._by_hand(permissions, reader)
            shown += (_result(permissions, reader, it.id, it) for it in by_hand)
        yield from filter(None, shown)
        return 0

    def _of_branches(self, reader: Reader, heads: list[Commit]) -> list[tuple[str, Commit]]:
        """Return each matching id with the head that covers it, for each repository."""
        if not self.commit:
            return [(each.id, each) for each in heads]
        found: dict[tuple[str, str], Commit] = {}
        for head in heads:
            rows = list(COMMITS.scan(reader, head.repository))
            covered = [(it, row) for row in rows for it in row.skipped]
            covered += ((it, row) for row in rows for it in (*row.alike, row.id))
            found |= {
                (row.repository, it): row for it, row in covered if it.startswith(self.commit)
            }
        for (_, commit_id), row in list(found.items()):
            for name in () if self.repository else row.siblings:
                found.setdefault((name, commit_id), Commit(repository=name, id=""))
        return [(commit_id, row) for (_, commit_id), row in found.items()]

    def _by_hand(self, permissions: Permissions, reader: Reader) -> list[Commit]:
        """Return the matching commits that `release apply` has released from a clean clone."""
        may_see = lru_cache(partial(_may_see, permissions, reader))
        found = {
            (it.repository, it.commit): Commit(
                repository=it.repository, id=it.commit, author=it.commit_author, head=it.number
            )
            for it in RELEASES.scan(reader)
            if it.tree and it.commit.startswith(self.commit) and not it.commit.endswith("-dirty")
            if self.repository in ("", it.repository) and not it.plugin
            if may_see(it.repository)
        }
        return list(found.values())


def _claims_of(reader: Reader, repository: str) -> list[str]:
    return owned_claims(reader, get_repository(reader, repository)) or [ANY]


def _may_see(permissions: Permissions, reader: Reader, repository: str) -> bool:
    """Whether the token may read a claim or a known application of the repository."""
    if any(may_read_claims(permissions, [each]) for each in _claims_of(reader, repository)):
        return True
    apps = (each.app for each in SERVED_RELEASES.scan(reader) if each.repository == repository)
    return any(may_read_folder(permissions, app) for app in apps)


def _result(
    permissions: Permissions, reader: Reader, commit_id: str, row: Commit
) -> CommitObject | None:
    if not _may_see(permissions, reader, row.repository):
        return None
    reads_all = may_read_claims(permissions, _claims_of(reader, row.repository))
    of_repository = partial(CommitStandingObject, "")
    if not row.id:
        standings = [of_repository(CommitState.UNSEEN)]
    elif commit_id in row.skipped:
        reason = f"the later commit {row.id[:8]} has other files, and was fetched in its place"
        standings = [of_repository(CommitState.OVERTAKEN, reason)]
    elif row.refusal:
        standings = [of_repository(CommitState.STOPPED, row.refusal if reads_all else "")]
    else:
        standings = list(_standings(reader, row))
    shown = [
        _with_failed_services(permissions, reader, each)
        for each in standings
        if not each.application or may_read_claims(permissions, [each.application])
    ]
    author = row.author if commit_id == row.id else ""
    has_more = len(shown) < len(standings)
    warnings = list(row.warnings) if reads_all and commit_id not in row.skipped else []
    return CommitObject(row.repository, commit_id, author, shown, has_more, warnings)


def _standings(reader: Reader, commit: Commit) -> Iterator[CommitStandingObject]:
    repository = get_repository(reader, commit.repository)
    claims = owned_claims(reader, repository)
    tree = directory_of(reader, commit.repository, commit.head)
    if not (tree.files and claims):
        yield CommitStandingObject("", CommitState.OVERTAKEN, "other files have replaced it")
        return
    stops = {app: each.reason for each in commit.stops for app in each.applications}
    repeating = set(commit.repeating)
    known = (
        each.app for each in SERVED_RELEASES.scan(reader) if each.repository == repository.name
    )
    for app in sorted({*known, *named_in(tree), *stops}):
        current = served_release_of(reader, app)
        wanted = tree.content_of(app)
        is_own = current.repository in ("", repository.name) and tree.is_claimed(app)
        # A name without a row has no rollout that could be approved, so nothing is served to it.
        if not is_own or (wanted.approval and not current.has_row and app not in stops):
            continue
        standing = _standing(reader, commit, current, wanted)
        # Only a plugin records which files of a commit have had to wait.
        is_held = current.held_by and not (commit.plugin or wanted.errors)
        if standing is None and (app in repeating or is_held):
            standing = _kept_back(reader, commit, current, wanted, stops.get(app, ""))
        elif standing is None and (app in stops or wanted.errors):
            reason = stops.get(app) or wanted.errors[0]
            standing = CommitStandingObject(app, CommitState.STOPPED, reason)
        standing = standing or _why_not_served(reader, commit, current, wanted)
        if current.has_row or standing.state is not CommitState.SERVED:
            yield standing
    # Names that no file mentions read the shared files of the repository's newest release.
    for claim in (each for each in claims if each.endswith(ANY)):
        if tree.selectable("") == get_tree(reader, repository.tree).selectable(""):
            yield CommitStandingObject(claim, CommitState.SERVED, "", repository.head)
        else:
            yield _overtaken(reader, claim, repository.head)


def _files(reader: Reader, holder: Rollout | ServedRelease | storage.Pin) -> Content:
    return get_revision(reader, holder.revision).content


def _standing(
    reader: Reader, commit: Commit, current: ServedRelease, wanted: Content
) -> CommitStandingObject | None:
    """Return the standing if the application has these files or is about to get them, else None."""
    app = current.app
    if wanted.errors:
        return None
    is_current = revision_of(reader, current).content == wanted
    pending = storage.unfinished_rollout(reader, app)
    if is_current and pending and _keeps_older_files(reader, pending, commit, wanted):
        is_current = False
    # The revert of a running rollout has the current files, but may have to wait for its turn.
    is_leaving = (
        pending and pending.files_number < commit.head and _files(reader, pending) != wanted
    )
    if is_current and not is_leaving:
        return _served(reader, commit, current, wanted)
    for each in reversed(storage.rollouts_of(reader, app)):
        brings_files = not each.is_queued or each.edits[0].has_files
        if each.state.is_unfinished and brings_files and _files(reader, each) == wanted:
            if each.is_queued and each.state is State.RUNNING:
                reason = f"it waits for the rollout of release {pending.number}" if pending else ""
                return CommitStandingObject(
                    app, CommitState.QUEUED, each.wait_reason or reason, each.number
                )
            state = CommitState.PAUSED if each.is_paused else CommitState.RUNNING
            state = CommitState.WAITING if each.state is State.WAITING else state
            return CommitStandingObject(app, state, "", each.number)
    return _served(reader, commit, current, wanted) if is_current else None


def _kept_back(
    reader: Reader, commit: Commit, current: ServedRelease, wanted: Content, reason: str
) -> CommitStandingObject | None:
    """Return the standing of files that had to wait for `resume`; None if they have been tried."""
    app = current.app
    later = (each for each in storage.rollouts_of(reader, app) if each.files_number >= commit.head)
    if any(_files(reader, each) == wanted for each in later):
        return None
    if (newest := newest_files(current, reader)).content != wanted:
        return _overtaken(reader, app, newest.number)
    if current.held_by:
        reason = reason or f"{hold_text(app, current.held_by)}. {status_advice(app)}"
        return CommitStandingObject(app, CommitState.PAUSED, level_3.checked_advice(reason, app))
    reason = reason or "its files have values of an earlier commit, which was rolled back"
    return CommitStandingObject(app, CommitState.TAKEN_BACK, level_3.checked_advice(reason, app))


def _keeps_older_files(reader: Reader, rollout: Rollout, commit: Commit, wanted: Content) -> bool:
    """Whether the rollout has inherited canaries that still get files from before the commit."""
    activity = storage.activity_of(reader, rollout.app)
    older = (each for each in activity.pins if each.number < min(rollout.number, commit.head))
    return activity.number == rollout.number and any(_files(reader, it) != wanted for it in older)


def _served(
    reader: Reader, commit: Commit, current: ServedRelease, wanted: Content
) -> CommitStandingObject:
    """Return the standing of files that the application's current release has."""
    app = current.app
    pending = storage.unfinished_rollout(reader, app)
    if pending and current.is_open and _files(reader, pending) != wanted:
        return _overtaken(reader, app, pending.files_number)
    activity = storage.activity_of(reader, app)
    if activity.fallback and _files(reader, activity.fallback) != wanted:
        return CommitStandingObject(app, CommitState.WATCHED, "", activity.number)
    if current.held_by:
        reason = still_held_text(app, current.held_by)
        return CommitStandingObject(app, CommitState.SERVED, reason, current.number)
    published = (each for each in storage.rollouts_of(reader, app) if each.state.is_published)
    first = next((each for each in published if each.files_number == current.files_number), None)
    # An application that the commit does not change cannot make it untried.
    if first and first.state is State.UNTRIED and first.number >= commit.head:
        return CommitStandingObject(app, CommitState.UNTRIED, first.why.text(app), first.number)
    return CommitStandingObject(app, CommitState.SERVED, "", current.number)


def _with_failed_services(
    permissions: Permissions, reader: Reader, standing: CommitStandingObject
) -> CommitStandingObject:
    if standing.state is CommitState.TAKEN_BACK:
        rollout = storage.get_rollout(reader, standing.application, standing.release)
        if rollout and rollout.state in FAILURES:
            return replace(standing, reason=shown_reason(permissions, reader, rollout))
    return standing


def _why_not_served(
    reader: Reader, commit: Commit, current: ServedRelease, wanted: Content
) -> CommitStandingObject:
    app = current.app
    rollouts = storage.rollouts_of(reader, app)
    last = next((each for each in reversed(rollouts) if _files(reader, each) == wanted), None)
    own = [each for each in rollouts if last and each.files_number == last.files_number]
    # A secret that had joined these files is "replaced" when it goes on without them.
    last = next((each for each in reversed(own) if each.is_withdrawn), last)
    has_stayed = any(each.state.is_published and not each.is_withdrawn for each in own)
    if last and not has_stayed and last.state is not State.REPLACED:
        reason = last.why.text(app)
        if last.state.is_published:
            reason = "it was served, and later rolled back"
        return CommitStandingObject(app, CommitState.TAKEN_BACK, reason, last.number)
    newest = max([current.files_number, *(each.files_number for each in rollouts)])
    if newest > commit.head:
        is_served = current.files_number > commit.head
        return _overtaken(reader, app, current.files_number if is_served else newest)
    if last and last.state is State.REPLACED:  # by the files that were already served
        head = get_repository(reader, commit.repository).head
        if head > commit.head:
            return _overtaken(reader, app, head)
        return CommitStandingObject(app, CommitState.OVERTAKEN, last.why.text(app), last.number)
    state = CommitState.TAKEN_BACK if any(it.rollback_of for it in rollouts[-1:]) else None
    reason = "it has older files: `registry release plan` shows why"
    return CommitStandingObject(app, state or CommitState.STOPPED, reason)


def _overtaken(reader: Reader, app: str, number: int) -> CommitStandingObject:
    release = get_release(reader, number)
    files = "other files"
    if release and not release.plugin and last_commit(reader, release.repository):
        files = BY_HAND
    elif release and release.commit:
        files = f"the files of commit {release.commit[:8]}"
    return CommitStandingObject(app, CommitState.OVERTAKEN, f"release {number} has {files}", number)


class ReleaseOrigin(msgspec.Struct, frozen=True):
    """See `registry.plugin_api.ReleaseDetails`."""

    commit: str = ""
    commit_author: str = ""
    undoes: int = 0
    failing: tuple[Instance, ...] = ()
    overrides: tuple[tuple[int, str], ...] = ()
    source: Annotated[str, Since(3)] = ""  # a plugin and its message
    is_resumed: Annotated[bool, Since(4)] = False
    guarded_by: Annotated[str, Since(4)] = ""
    message: Annotated[str, Advisory] = ""


class GetReleaseOrigin(
    Query[ReleaseOrigin], tag="config-release-origin", frozen=True, kw_only=True
):
    """The commit whose files a release brings to an application. It does not block."""

    app: str
    number: int

    level = 2
    filtered_by = ("node", "service")
    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_reader(permissions, folder_of(self.app))

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, ReleaseOrigin]:
        own = get_release(reader, self.number)
        if own and not self.app and releases.may_see(permissions, own):
            return 0, ReleaseOrigin(own.commit, own.commit_author)
        if (rollout := storage.get_rollout(reader, self.app, self.number)) is None:
            return 0, ReleaseOrigin()
        former = storage.get_rollout(reader, self.app, rollout.former)
        old_files = former.files_number if former else rollout.former
        # An override brings a commit's files only if it has joined that commit's rollout.
        changes_files = rollout.files_number != old_files
        release = get_release(reader, old_files if rollout.rollback_of else rollout.files_number)
        evidence = storage.RESULTS.get(reader, self.app, part_of(self.number))
        canaries = evidence.canaries if evidence else ()
        failing = [
            each.instance
            for each in canaries
            if not each.runs_release or (each.failures and not each.has_only_restarted)
        ]
        edits = () if rollout.rollback_of else rollout.edits
        overrides = {(each.number, name) for each in edits for _, name in each.targets}
        # Only `resume` sets files that an earlier release has stored.
        is_resumed = (
            rollout.files_number != self.number
            and not rollout.is_removal
            and any(each.has_files and each.number == self.number for each in edits)
        )
        source = _source_of(own) if own and not is_resumed else ""
        return 0, ReleaseOrigin(
            source=source,
            is_resumed=is_resumed,
            message=own.message if own else "",
            guarded_by=served_release_of(reader, self.app).held_by,
            overrides=tuple(sorted(overrides)),
            commit=release.commit if release and changes_files else "",
            commit_author=release.commit_author if release and changes_files else "",
            undoes=rollout.former if rollout.rollback_of else 0,
            failing=tuple(each for each in failing if may_read_instance(permissions, each)),
        )


def _source_of(release: releases.Release) -> str:
    if release.commit or not release.plugin:
        return ""
    return f"the plugin {release.plugin.removeprefix('plugin:')} ({release.message})"
