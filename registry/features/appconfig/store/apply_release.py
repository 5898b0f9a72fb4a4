"""The command that makes a release."""

import zlib
from typing import Annotated, Final, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects import level_3
from registry.api_objects.reasons import Reason
from registry.api_objects.rollouts import State
from registry.features.appconfig.proposal import Plan, Proposal
from registry.features.appconfig.rollout import queue
from registry.features.appconfig.rollout.lifecycle import (
    Continuation,
    announce,
    begin_rollout,
    continue_rollout,
    end_activity,
    end_rollout,
    replaced_by,
)
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.storage import (
    activity_of,
    get_rollout,
    put_rollout,
    unfinished_rollout,
)
from registry.features.appconfig.store.branch_heads import BY_HAND, note_files
from registry.features.appconfig.store.chunks import take_chunks
from registry.features.appconfig.store.retention import make_room
from registry.features.appconfig.tables.commits import forget_commits
from registry.features.appconfig.tables.edits import Edit
from registry.features.appconfig.tables.exemption import end_exemption
from registry.features.appconfig.tables.objects import Stored, discard, retain
from registry.features.appconfig.tables.permissions import validate_any, validate_proposer
from registry.features.appconfig.tables.releases import (
    MESSAGE_CHARACTERS_MAX,
    Release,
    Source,
    get_release,
    last_number,
    note_release,
    put_release,
    release_of_rollout,
)
from registry.features.appconfig.tables.repositories import (
    Repository,
    get_repository,
    holder_of,
    put_claim,
    put_repository,
)
from registry.features.appconfig.tables.served_releases import (
    SERVED_RELEASES,
    ServedRelease,
    delete_served_release,
    put_hold,
    put_resumed_hold,
    put_served_release,
    served_release_of,
)
from registry.state.authors import author_of
from registry.state.base import Command, NeededStep, Refused, Transaction
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound
from registry.values.fields.levels import Since

MOVED: Final = Refused(
    "the configuration has changed since the plan; nothing was released: plan it again",
    "conflict",
)


#: The fields of `Prepared` that grow with the number of applications. The log depends on the list.
BULK_FIELDS: Final = ("expected", "owned_claims", "claims", "rows", "rollouts", "objects")


class Rejection(msgspec.Struct, frozen=True):
    """The releases that wait for approval, and that a rollback ends. It leaves the others."""

    app: str
    numbers: tuple[int, ...]
    name: str  # of the person who rejects them


class Prepared(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A proposal that the leader has checked and turned into changes of the state."""

    #: The `modify_index` of each affected application, and of the repository, when the leader
    #: prepared the release. `apply` refuses the release if any has changed.
    expected: dict[str, int] = {}
    expected_repository: int = 0
    makes_release: bool = True  # False if the proposal only ends rollouts
    is_rollback: bool = False
    person: str = ""  # the author's identity, because the token may be deleted before `apply`
    requester: Annotated[str, Since(6)] = ""  # the name of `person`
    # Whether the instances of an aborted rollout all switch back at once.
    is_immediate: bool = False

    name: str = ""  # the repository's name
    repository: Repository | None = None  # the repository with its new claims
    tree: str = ""  # the id of the new `Tree`, if the whole directory is released
    owned_claims: tuple[str, ...] = msgspec.field(default=(), name="held_claims")
    claims: dict[str, tuple[str, str]] = {}  # claimed name or prefix -> (old, new) repository

    # New `ServedRelease` rows, for applications that get their own revision, stay on old files
    # because the new ones are broken, or move to another repository.
    rows: tuple[ServedRelease, ...] = ()
    # Applications that were pinned to old files, and now get the repository's latest files again.
    freed: tuple[str, ...] = ()
    ended: tuple[str, ...] = ()  # the applications whose unfinished rollout is aborted
    rollouts: tuple[Rollout, ...] = ()
    # (application, release) of each rollout that loses its `changes`. Only old entries have it.
    repeated: tuple[tuple[str, int], ...] = ()

    objects: dict[str, Stored] = {}  # the files, documents and revisions not stored yet, by id
    size_bytes: int = 0

    # Overlapping releases
    #: Application -> what this release sets, if its queued releases set some of that too.
    overruled: Annotated[dict[str, Edit], Since(2)] = {}
    #: The applications whose release that waits for approval moves to the queue.
    set_aside: Annotated[tuple[str, ...], Since(2)] = ()
    continuations: Annotated[tuple[Continuation, ...], Since(2)] = ()
    #: The queued release whose turn has come. `rollouts` has its rollout, planned afresh.
    dequeued: Annotated[int, Since(2)] = 0
    #: Whether files are applied by hand over a followed branch, whose commit they then overtake.
    is_by_hand: Annotated[bool, Since(2)] = False
    #: Application -> its new `ServedRelease.hold_cause`.
    holds: Annotated[dict[str, str], Since(3)] = msgspec.field(default={}, name="pauses")
    #: Application -> its new `ServedRelease.guarded_by`.
    guards: Annotated[dict[str, str], Since(4)] = {}
    #: Without it, a rollback ends all releases that wait for approval.
    rejection: Annotated[Rejection | None, Since(7)] = None
    #: The feature level that a tree or a revision needs, if any. Servers do not look into the
    #: bytes of `objects`, so each later level needs a field like this.
    objects_level: Annotated[int, Since(7)] = 0
    #: If not empty, the digest of the stored chunks that have the `BULK_FIELDS`. See
    #: `plan/release_splitter.py`.
    chunks: Annotated[str, Since(7)] = msgspec.field(default="", name="pieces")
    has_objects_of_level_8: Annotated[bool, Since(8)] = False  # see `objects_level`

    def completed(self, tx: Transaction) -> Prepared | None:
        """Take the fields that are in the chunks. Return None if others have replaced them."""
        if not self.chunks:
            return self
        if (data := take_chunks(tx, self.chunks)) is None:
            return None
        bulk = msgspec.msgpack.decode(zlib.decompress(data), type=Prepared)
        return replace(self, chunks="", **{name: getattr(bulk, name) for name in BULK_FIELDS})


class Outcome(msgspec.Struct, frozen=True):
    number: int = 0  # of the new release; 0 if none was made
    plan: Plan | None = None  # added by the leader for the client; not in the log


class ApplyRelease(Command[Outcome], tag="config-release", frozen=True, kw_only=True):
    """Store the next release, and serve it to each of its applications or begin their rollouts.

    A client sends a `proposal`. The leader checks the permissions, and replaces it by `prepared`.
    A dry run returns the plan, and needs only read access.
    """

    proposal: Proposal | None = None
    prepared: Prepared | None = None
    message: Annotated[str, Bound(max_length=MESSAGE_CHARACTERS_MAX)] = ""
    commit: Annotated[str, Bound(max_length=128)] = ""
    commit_author: Annotated[str, Bound(max_length=256)] = ""
    secrets: Annotated[tuple[str, str] | None, Since(4)] = None  # see `Source.secrets`

    takes_s = 60.0
    is_slow = has_dry_run = True

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        # Only a rough check. The leader checks each application once it has parsed the files.
        is_rollback = (
            self.proposal.rollback if self.proposal else self.prepared and self.prepared.is_rollback
        )
        (validate_proposer if is_rollback else validate_any)(permissions)

    @override
    def apply(self, tx: Transaction) -> Outcome | Refused:
        prepared = self.prepared and self.prepared.completed(tx)
        if prepared is None or _has_moved(tx, prepared):
            return MOVED
        _end_rollouts(tx, prepared, self.message)
        if not all(retain(tx, each, prepared.objects) for each in _used_objects(prepared)):
            return MOVED  # The last release that used one of these objects was removed meanwhile.
        number = 0
        if prepared.makes_release:
            release = self._release(tx, prepared)
            number = release.number
            put_release(tx, release)
            end_exemption(tx, number)
            note_release(tx, release, "made", release.message)
            _move_names(tx, prepared, number)
            if prepared.repository and not prepared.repository.claims:
                forget_commits(tx, prepared.name)
            elif prepared.tree or any(
                not (it.files_number or it.is_removal) for it in prepared.rollouts
            ):
                note_files(tx, release)
        elif prepared.is_by_hand and (apps := (*prepared.ended, *prepared.overruled)):
            note_files(tx, replace(self._release(tx, prepared), number=0, applications=apps))
        for app, repeated in prepared.repeated:
            if (withdrawn := get_rollout(tx, app, repeated)) is not None:
                put_rollout(tx, replace(withdrawn, changes=()))
        for app, guarded_by in prepared.guards.items():  # files that are served at once end it
            put_resumed_hold(tx, app, guarded_by)
        _begin_rollouts(tx, prepared, number or prepared.dequeued)
        for app, hold_cause in prepared.holds.items():
            put_hold(tx, app, hold_cause)
        if number or prepared.continuations:
            make_room(tx)
        return Outcome(number)

    def _release(self, tx: Transaction, prepared: Prepared) -> Release:
        return Release(
            number=last_number(tx) + 1,
            create_index=tx.index,
            time_ms=tx.now_ms,
            author=author_of(tx),
            person=prepared.person,
            message=self.message,
            commit=self.commit,
            commit_author=self.commit_author,
            repository=prepared.name,
            tree=prepared.tree,
            claims=prepared.owned_claims,
            applications=tuple(each.app for each in prepared.rollouts),
            size_bytes=prepared.size_bytes,
            source=self._source(tx, prepared),
        )

    def _source(self, tx: Transaction, prepared: Prepared) -> Source | None:
        if state_level(tx) < level_3.FIELDS_LEVEL:
            return None
        plugin = tx.origin.identity[:128] if tx.origin else ""
        return Source(plugin=plugin, secrets=self.secrets, requester=prepared.requester)


def _has_moved(reader: Reader, prepared: Prepared) -> bool:
    repository = prepared.repository and get_repository(reader, prepared.repository.name)
    if repository and repository.modify_index != prepared.expected_repository:
        return True
    if any(holder_of(reader, claim) != old for claim, (old, _) in prepared.claims.items()):
        return True
    for app, index in prepared.expected.items():
        if (SERVED_RELEASES.get(reader, app) or ServedRelease(app=app)).modify_index != index:
            return True
    # An application's first row copies its files from the repository's last full release (the
    # head). The row is outdated if there has been another full release since it was prepared.
    new_rows = (each for each in prepared.rows if not each.modify_index)
    return any(served_release_of(reader, each.app).last_head != each.last_head for each in new_rows)


def _end_rollouts(tx: Transaction, prepared: Prepared, message: str) -> None:
    is_rollback = prepared.is_rollback
    reason = Reason(detail="the change was reverted")
    if is_rollback:
        reason = Reason("rolled-back", message)
    state = State.ABORTED
    if prepared.is_by_hand:
        state = State.REPLACED
        reason = Reason(detail=f"it gave way to {BY_HAND}")
    if rejection := prepared.rejection:
        found = [get_rollout(tx, rejection.app, number) for number in rejection.numbers]
        for each in filter(None, found):
            queue.reject(tx, each, rejection.name, message)
    ends_waiting = is_rollback and not rejection
    for app, edit in prepared.overruled.items():
        queue.overrule(tx, app, edit, is_rollback=is_rollback, ends_waiting=ends_waiting)
    for app in prepared.set_aside:
        queue.set_aside(tx, app)
    for app in prepared.ended:
        if (rollout := unfinished_rollout(tx, app)) is not None:
            end_rollout(tx, rollout, state, reason, withdraws=is_rollback)
            if prepared.is_immediate:
                end_activity(tx, app)


def _begin_rollouts(tx: Transaction, prepared: Prepared, number: int) -> None:
    urgent: dict[str, Rollout | None] = {it.rollout.app: None for it in prepared.continuations}
    for each in prepared.rollouts:
        rollout = _numbered(each, number)
        if prepared.dequeued:
            rollout = _leave_queue(tx, rollout)
        if rollout.state is State.ABORTED:
            announce(tx, rollout)
        elif rollout.is_queued:
            queue.enqueue(tx, rollout)
        elif rollout.app in urgent:
            urgent[rollout.app] = rollout
        else:
            begin_rollout(tx, rollout)
    for rest in prepared.continuations:
        current = served_release_of(tx, rest.rollout.app)
        beneath = urgent[current.app] or current
        first = get_release(tx, rest.rollout.edits[0].number)
        rollout = replace(
            rest.rollout,
            number=_copy_release(tx, first.number if first else current.rollout, current.app),
            files_number=rest.rollout.files_number or beneath.files_number,
            former=beneath.number,
        )
        continue_rollout(tx, replace(rest, rollout=rollout), urgent[current.app])
        for revision in rest.pins.values():
            discard(tx, revision)  # each pin has its own reference by now


def _numbered(rollout: Rollout, number: int) -> Rollout:
    edits = tuple(replace(each, number=each.number or number) for each in rollout.edits)
    return replace(rollout, number=number, files_number=rollout.files_number or number, edits=edits)


def _leave_queue(tx: Transaction, rollout: Rollout) -> Rollout:
    """Return the rollout that replaces the queued one: under a new number if it was overtaken."""
    app = rollout.app
    queued = get_rollout(tx, app, rollout.number)
    assert queued is not None, "a release is refused if the queue has changed since it was prepared"
    rollout = replace(rollout, approved_by=queued.approved_by)
    current = served_release_of(tx, app)
    is_overtaken = rollout.number < max(
        current.number, current.rollout, activity_of(tx, app).number
    )
    if is_overtaken and not rollout.is_queued and rollout.state is not State.ABORTED:
        number = _copy_release(tx, rollout.number, app)
        reason = replaced_by(number)
        queue.end_queued(tx, replace(queued, carried_by=number), State.REPLACED, reason)
        return replace(rollout, number=number)
    queue.dequeue(tx, queued)
    discard(tx, queued.revision)
    return rollout


def _copy_release(tx: Transaction, number: int, app: str) -> int:
    """Store a release again for one application, with its author and commit. Return its number.

    An application's history is ordered by number, so an overtaken change needs a higher one.
    """
    original = release_of_rollout(tx, number)
    copy = replace(
        original,
        number=last_number(tx) + 1,
        create_index=tx.index,
        time_ms=tx.now_ms,
        tree="",
        claims=(),
        applications=(app,),
        is_purged=False,
    )
    put_release(tx, copy)
    return copy.number


def _used_objects(prepared: Prepared) -> list[str]:
    """Return the ids of the objects whose reference count must rise, once for each reference.

    A new tree appears twice, because both the release and the repository refer to it.
    """
    revisions = [each.revision for each in prepared.rollouts]
    for rest in prepared.continuations:
        revisions += rest.rollout.revision, *rest.pins.values()
    if not prepared.makes_release:
        return revisions
    tree = prepared.tree or (prepared.repository.tree if prepared.repository else "")
    is_kept = prepared.repository is not None and bool(prepared.repository.claims)
    return [
        prepared.tree,
        tree if is_kept else "",
        *(each.revision for each in prepared.rows if not each.modify_index),
        *revisions,
    ]


def _move_names(tx: Transaction, prepared: Prepared, number: int) -> None:
    """Store the repository, its claims, and the served releases that change without a rollout."""
    moved = {
        it.app for it in prepared.rows if served_release_of(tx, it.app).repository != it.repository
    }
    for claim, (_, holder) in prepared.claims.items():
        put_claim(tx, claim, holder)
    if (repository := prepared.repository) is not None:
        if prepared.tree:
            repository = replace(repository, head=number, tree=prepared.tree)
        put_repository(tx, repository)
    for row in prepared.rows:
        old = SERVED_RELEASES.get(tx, row.app) or row  # this command may just have changed the row
        if row.app in moved:  # `last_head` refers to a release of the previous repository
            old = replace(old, last_head=0)
        put_served_release(
            tx, replace(old, repository=row.repository, keeps_valid_files=row.keeps_valid_files)
        )
    for app in prepared.freed:
        delete_served_release(tx, app)


PREPARE: Final = NeededStep("prepare release", "appconfig", (ApplyRelease,))
