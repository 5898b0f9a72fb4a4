"""A draft: the changes that a proposal asks for, worked out on one snapshot without parsing.

Each function that takes a reader runs in the background, and all get the same snapshot.
"""

import hashlib
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.api_objects.release_plans import DriftAction
from registry.api_objects.rollouts import State
from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.comparison import RevisionPair, needed_objects
from registry.appconfig.revisions.revision import (
    EMPTY,
    Override,
    Revision,
    label_of,
    value_bytes,
)
from registry.appconfig.validation import validate_part_count, validate_revision_size
from registry.errors import InvalidInput
from registry.features.appconfig.plan.release_splitter import Packed, packed
from registry.features.appconfig.proposal import Drift
from registry.features.appconfig.rollout.lifecycle import Continuation
from registry.features.appconfig.rollout.queue import queued_rollouts
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.storage import unfinished_rollout
from registry.features.appconfig.store.apply_release import Prepared
from registry.features.appconfig.tables.edits import Edit, Target, surviving
from registry.features.appconfig.tables.objects import (
    Stored,
    encode_object,
    get_revision,
    is_stored,
    packed_object,
)
from registry.features.appconfig.tables.releases import Release
from registry.features.appconfig.tables.repositories import Repository
from registry.features.appconfig.tables.secrets import SECRETS_MAX
from registry.features.appconfig.tables.served_releases import (
    ServedRelease,
    revision_of,
    served_release_of,
)
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.fields.levels import need_of

#: The limit for the values of an application's overrides. Names, authors and files take the rest.
OVERRIDES_BYTES_MAX: Final = 512 << 10


class Remainder(NamedTuple):
    """A `Continuation` whose revisions are not encoded yet."""

    continuation: Continuation
    revision: Revision
    pins: dict[int, Revision]


class AppDraft(msgspec.Struct):
    """The present state of one application, and the change that a release would make to it."""

    current: ServedRelease
    old: Revision  # the revision that is served now
    pending: Rollout | None  # the application's unfinished rollout
    pending_revision: Revision
    #: The revision that this release builds on: the revision being rolled out, or else `old`.
    base: Revision
    files_number: int  # the release that the wanted files come from; 0 for this release
    #: The `ServedRelease` row that the application should have after the release, or None for no
    #: row.
    row: ServedRelease | None
    new: Revision | None = None  # the wanted revision; None if the proposal leaves it alone
    is_removal: bool = False
    removal_error: str = ""  # why the removal is stopped
    rollback_of: int = 0
    needs_approval: bool = True  # False skips the approval policy
    edit: Edit = Edit()  # the parts of `new` that the proposal sets
    queue: list[Rollout] = msgspec.field(default_factory=list)  # the other queued releases
    ends_waiting: bool = False  # whether a rollback ends all releases that wait for approval
    #: The waiting releases that it ends, from feature level 7 on.
    rejected: list[Rollout] = msgspec.field(default_factory=list)

    # The outcome, which `planner.Planner` fills in
    rollout: Rollout | None = None  # the new rollout
    ends_pending: bool = False
    hold_cause: str | None = None  # the new `ServedRelease.hold_cause`, if it changes
    guarded_by: str | None = None  # likewise
    waits_for_resume: bool = False  # whether the files are kept back
    overrules_queue: bool = False
    sets_aside: bool = False  # whether `pending` goes on waiting for approval, in the queue
    remainder: Remainder | None = None

    @classmethod
    def of(cls, reader: Reader, app: str, *, is_immediate: bool) -> AppDraft:
        current = served_release_of(reader, app)
        pending = unfinished_rollout(reader, app)
        old = revision_of(reader, current)
        if old.content.errors and not current.has_row:  # only broken files so far: start from empty
            current = replace(current, number=0, files_number=0)
            old = EMPTY
        pending_revision = get_revision(reader, pending.revision) if pending else EMPTY
        base = old
        files_number = current.files_number
        if pending and pending.state is State.RUNNING and not is_immediate:
            base = pending_revision
            files_number = pending.files_number
        row = replace(current, keeps_valid_files=False)
        draft = cls(current, old, pending, pending_revision, base, files_number, row)
        draft.queue = queued_rollouts(reader, app)
        return draft

    @property
    def waiting(self) -> list[Rollout]:
        """The releases that wait for approval."""
        return [it for it in (self.pending, *self.queue) if it and it.state is State.WAITING]

    @property
    def running_edits(self) -> tuple[Edit, ...]:
        """The changes that are being rolled out."""
        if not (self.pending and self.pending.state is State.RUNNING):
            return ()
        # A rollout that began before an upgrade has no edits.
        whole = replace(Edit.between(self.old, self.pending_revision), number=self.pending.number)
        return self.pending.edits or (whole,)

    @property
    def unfinished_edits(self) -> list[Edit]:
        """The changes that are being rolled out, or are queued."""
        return [*self.running_edits, *(each.edits[0] for each in self.queue)]

    @property
    def secret_targets(self) -> set[Target]:
        """The secrets that the application has, or that an unfinished release sets."""
        overrides = *self.base.overrides, *self.pending_revision.overrides
        queued = (target for each in self.queue for target in each.edits[0].secrets)
        return {each.target for each in overrides if each.secret}.union(queued)

    @property
    def carried_edits(self) -> tuple[Edit, ...]:
        """The changes that are being rolled out, and that the proposal leaves alone."""
        return () if self.is_removal else surviving(self.running_edits, self.edit)

    @property
    def app(self) -> str:
        return self.current.app


@dataclass(slots=True)
class Draft:
    #: The repository before and after. Both are None if the proposal has only overrides.
    repository: Repository | None = None
    new_repository: Repository | None = None
    old_tree: Tree = field(default_factory=Tree)
    tree: Tree | None = None  # set if the whole directory is released, and has changed
    owned_claims: list[str] = field(default_factory=list)
    #: Claimed name or prefix -> (old, new) repository, for each claim that moves.
    claims: dict[str, tuple[str, str]] = field(default_factory=dict)
    apps: dict[str, AppDraft] = field(default_factory=dict)
    #: The uploaded files, their documents and new secrets, by id. Some may already be stored.
    objects: dict[str, Stored] = field(default_factory=dict)
    #: The values of new secrets, by id.
    secrets: dict[str, str] = field(default_factory=dict, repr=False)
    is_by_hand: bool = False  # whether these are files for a repository that a plugin follows
    source: Release | None = None  # for `resume`: the release that has stored the files

    @property
    def base(self) -> str:
        """Return a hash of the releases that the draft builds on, to detect an outdated plan."""
        concerned = (each.current for each in self.apps.values() if each.new is not None)
        numbers = [(each.app, each.number, each.rollout, *each.queue) for each in concerned]
        head = self.repository.head if self.repository and self.tree else 0
        head = self.source.number if self.source else head
        return hashlib.sha256(repr((head, numbers)).encode()).hexdigest()[:16]

    @property
    def makes_release(self) -> bool:
        moves_apps = any(
            each.row and each.row.repository != each.current.repository and each.current.has_row
            for each in self.apps.values()
        )
        has_rollout = any(each.rollout for each in self.apps.values())
        return bool(self.tree or self.claims) or moves_apps or has_rollout

    @property
    def has_changes(self) -> bool:
        return self.makes_release or any(
            each.ends_pending
            or each.overrules_queue
            or each.rejected
            or each.remainder
            or each.hold_cause is not None
            or each.guarded_by is not None
            for each in self.apps.values()
        )

    def pair(self, app: str, old: Revision, new: Revision, reader: Reader) -> RevisionPair:
        return RevisionPair(
            app, old, new, self.packed(needed_objects(old, new), reader), self.secrets
        )

    def packed(self, digests: Iterable[str], reader: Reader) -> dict[str, bytes]:
        return {
            each: self.objects[each].packed if each in self.objects else packed_object(reader, each)
            for each in digests
        }

    def prepared(self, reader: Reader) -> Packed:
        """Convert the draft for the Raft log. Raises `InvalidInput` if it is too large."""
        store = _Packer(dict(self.objects), has_level_7=state_level(reader) >= 7)
        apps = list(self.apps.values())
        rows = [
            each.row if each.current.has_row else replace(each.row, revision=store.add(each.old))
            for each in apps
            if each.row and (each.row != each.current or not each.current.has_row)
        ]
        rollouts = [
            replace(each.rollout, revision=store.add(each.new))
            for each in apps
            if each.rollout and each.new is not None
        ]
        continuations = [store.add_remainder(each.remainder) for each in apps if each.remainder]
        tree = store.add(self.tree) if self.tree else ""
        new = {it: store.objects[it] for it in sorted(store.used) if not is_stored(reader, it)}
        files = [*(self.tree or Tree()).files]
        files += (file for each in apps if each.new for file in each.new.content.files)
        sizes = (
            len(new[it].packed if it in new else packed_object(reader, it)) for it in store.used
        )
        prepared = Prepared(
            expected={each.app: each.current.modify_index for each in apps},
            expected_repository=self.repository.modify_index if self.repository else 0,
            makes_release=self.makes_release,
            repository=self.new_repository,
            tree=tree,
            owned_claims=tuple(self.owned_claims) if tree else (),
            claims=self.claims,
            rows=tuple(rows),
            freed=tuple(each.app for each in apps if each.current.has_row and not each.row),
            ended=tuple(each.app for each in apps if each.ends_pending),
            rollouts=tuple(rollouts),
            holds={it.app: it.hold_cause for it in apps if it.hold_cause is not None},
            guards={it.app: it.guarded_by for it in apps if it.guarded_by is not None},
            objects=new,
            objects_level=store.level,
            has_objects_of_level_8=store.level >= 8,
            size_bytes=sum(sizes),
            overruled={each.app: each.edit for each in apps if each.overrules_queue},
            set_aside=tuple(each.app for each in apps if each.sets_aside),
            continuations=tuple(continuations),
            is_by_hand=self.is_by_hand,
        )
        file_sizes = {each.path: each.size_bytes for each in files if each.digest in new}
        return packed(prepared, state_level(reader), file_sizes)


class _Packer(msgspec.Struct):
    objects: dict[str, Stored]
    has_level_7: bool
    used: set[str] = msgspec.field(default_factory=set)
    parts: int = 0
    level: int = 0  # see `Prepared.objects_level`

    def add(self, value: Revision | Tree) -> str:
        """Encode a revision or tree, add it to `objects`, and return its id.

        Raises `InvalidInput` if it, or the release so far, is too large.
        """
        object_id, raw = encode_object(value)
        if (level := need_of(value).level) > 1:
            self.level = max(self.level, level)
        if isinstance(value, Revision):
            _validate_size(value, len(raw), has_level_7=self.has_level_7)
        self.parts += len(parts := value.parts)
        validate_part_count(self.parts)
        if object_id:
            self.objects[object_id] = Stored(zlib.compress(raw))
            self.used.update(parts, [object_id])
        return object_id

    def add_remainder(self, remainder: Remainder) -> Continuation:
        rollout = replace(remainder.continuation.rollout, revision=self.add(remainder.revision))
        pins = {number: self.add(each) for number, each in remainder.pins.items()}
        return replace(remainder.continuation, rollout=rollout, pins=pins)


def _validate_size(revision: Revision, size_bytes: int, *, has_level_7: bool) -> None:
    secrets = sum(bool(each.secret) for each in revision.overrides)
    if max(secrets, len(revision.overrides) - secrets) > SECRETS_MAX:
        text = f"an application can have {SECRETS_MAX} overrides, and as many secrets: drop some"
        raise InvalidInput(text)
    values_bytes = sum(value_bytes(each.value) for each in revision.overrides)
    # A leader of level 6 counts the whole revision, and must be able to release the application.
    if (values_bytes if has_level_7 else size_bytes) > OVERRIDES_BYTES_MAX:
        limit = f"{OVERRIDES_BYTES_MAX >> 10} KiB"
        raise InvalidInput(f"the overrides of an application take over {limit}: move them to files")
    validate_revision_size(size_bytes)


def drift(app: str, old: Revision, new: Revision, ending: DriftAction) -> Iterator[Drift]:
    """Report what the release does to each override, and to each secret that changes."""

    def row(each: Override, action: DriftAction) -> Drift:
        return Drift(
            app, label_of(each.profile), each.name, each.value, action, None, not each.profile
        )

    before = {each.target: each for each in old.overrides}
    for each in new.overrides:
        if before.pop(each.target, None) != each:
            yield row(each, "set")
        elif not each.secret:
            yield row(each, "kept")
    for each in before.values():
        yield row(each, ending)
