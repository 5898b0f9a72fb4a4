"""A draft: the revisions that a proposal wants, beside those of one state. It runs no parser."""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import InvalidInput
from registry.features.appconfig.files.content import MANIFEST, SHARED, Content
from registry.features.appconfig.files.policy import strictest
from registry.features.appconfig.releases.applying import Prepared
from registry.features.appconfig.releases.comparing import Case, needed_objects
from registry.features.appconfig.releases.editing import restored
from registry.features.appconfig.releases.proposals import Drift, FileChange, Plan
from registry.features.appconfig.releases.uploads import BYTES_MAX, too_large, validate_packed_size
from registry.features.appconfig.store.objects import (
    Stored,
    encode_revision,
    get_revision,
    is_stored,
    packed_object,
)
from registry.features.appconfig.store.releases import (
    RELEASES,
    current_release,
    current_revision,
    get_release,
    released,
)
from registry.features.appconfig.store.revisions import EMPTY, Override, Revision, Scope
from registry.features.appconfig.store.rights import (
    folder_of,
    may_read_folder,
    prefix_of,
)
from registry.features.appconfig.store.secrets import SECRETS_MAX
from registry.storage.store import Reader

#: Each read of a configuration decodes two revisions on the event loop.
REVISION_BYTES_MAX: Final = 512 << 10
#: `apply` counts the uses of each part of the old and the new revisions, while all writes wait.
PARTS_MAX: Final = 70_000


@dataclass(slots=True)
class Draft:
    """Each method that takes a reader runs in the background, and all get the same snapshot."""

    #: The applications of the proposal. `old` also has `_shared`.
    old: dict[str, Revision] = field(default_factory=dict)
    new: dict[str, Revision] = field(default_factory=dict)
    #: The objects of `new` that may not be stored yet.
    objects: dict[str, Stored] = field(default_factory=dict)
    #: The values of new secrets, by id.
    secrets: dict[str, str] = field(default_factory=dict, repr=False)
    #: The applications that have lost overrides because their files now have the values.
    contained: set[str] = field(default_factory=set)
    #: Whether it returns to revisions that all instances once had.
    was_published: bool = False
    #: If so, the id of the revision that each application was served then.
    former_ids: dict[str, str] = field(default_factory=dict)
    #: How each file was understood.
    meanings: dict[str, str] = field(default_factory=dict)

    @property
    def changed(self) -> list[str]:
        return sorted(app for app, revision in self.new.items() if revision != self.old[app])

    def load(self, apps: Iterable[str], reader: Reader) -> None:
        """Add these applications, with their current revisions."""
        added = {app: current_revision(reader, app) for app in sorted(apps) if app not in self.new}
        self.new |= added
        self.old = {SHARED: current_revision(reader, SHARED)} | self.old | added

    def return_to(self, formers: Mapping[str, Revision], *, restores_secrets: bool) -> list[str]:
        """Want earlier revisions. Returns the applications that keep other secrets than those."""
        for app, former in formers.items():
            old, overrides = self.old[app], former.overrides
            secrets = {each.target: each for each in old.overrides if each.secret}
            if not restores_secrets and old != EMPTY:
                same = (it for it in overrides if not it.secret or it.target in secrets)
                overrides = tuple(({it.target: it for it in same} | secrets).values())
            approval = strictest(old.content.approval, former.content.approval)
            self.new[app] = Revision(
                replace(former.content, approval=approval),
                overrides,
                restored(old, former),
            )
        return [app for app, it in formers.items() if it.overrides != self.new[app].overrides]

    def shows(self, permissions: Permissions, app: str) -> bool:
        """Whether the token may see the merged values of an application."""
        has_shared = {self.old[SHARED], self.new.get(SHARED, EMPTY)} != {EMPTY}
        return all(may_read_folder(permissions, each) for each in (app, SHARED)[: 1 + has_shared])

    def validate_writer(self, permissions: Permissions, reader: Reader) -> None:
        """Raise `PermissionDenied` unless the token may change each part that differs."""
        for prefix in self.changed_prefixes():
            permissions.validate("key", prefix, "write-tree")

    def changed_prefixes(self) -> list[bytes]:
        own = (_changed_prefixes(app, self.old[app], self.new[app]) for app in self.changed)
        return sorted(prefix for each in own for prefix in each)

    def dependents(self, reader: Reader) -> list[str]:
        """The unchanged applications whose configuration changes with `_shared`."""
        if SHARED not in (changed := set(self.changed)):
            return []
        return [each.owner for each in released(reader) if each.owner not in changed]

    def judged(self, permissions: Permissions, dependents: list[str], reader: Reader) -> list[str]:
        """A schema of `_shared` could test hidden values, so only its writers hear of those."""
        prefixes = _changed_prefixes(SHARED, self.old[SHARED], self.new.get(SHARED, EMPTY))
        is_writer = self.was_published or all(
            permissions.enforced.would_allow("key", each.decode(), "write-tree")
            for each in prefixes
        )
        return [app for app in dependents if is_writer or may_read_folder(permissions, app)]

    def case(self, app: str, reader: Reader) -> Case:
        old = {SHARED: self.old[SHARED], app: self.old.get(app) or current_revision(reader, app)}
        new = {owner: self.new.get(owner, revision) for owner, revision in old.items()}
        guarded = old if self.was_published and old[app].content.approval else ()
        former = {it: get_revision(reader, self.former_ids.get(it, "")) for it in guarded}
        objects = self.packed(
            needed_objects(*old.values(), *new.values(), *former.values()), reader
        )
        # The schema of another team must not be able to test a new secret of `_shared`.
        return Case(app, old, new, objects, self.secrets if app in self.new else {}, former=former)

    def packed(self, digests: Iterable[str], reader: Reader) -> dict[str, bytes]:
        """Those of these objects that are new or still stored."""
        return {
            each: self.objects[each].packed if each in self.objects else packed_object(reader, each)
            for each in digests
            if each in self.objects or is_stored(reader, each)
        }

    def describe(self, plan: Plan, permissions: Permissions, reader: Reader) -> None:
        """Fill in all of a plan that needs no merge."""
        indexes = [(app, current_release(reader, app).modify_index) for app in self.old]
        plan.base = hashlib.sha256(repr(indexes).encode()).hexdigest()[:16]
        plan.applications, plan.changed = list(self.new), self.changed
        shown = [app for app in self.new if may_read_folder(permissions, app)]
        plan.files = file_changes([(self.old[it], self.new[it]) for it in shown], self.meanings)
        for app in shown:
            ending = "contained" if app in self.contained else "dropped"
            plan.overrides += drift(app, self.old[app], self.new[app], ending)

    def prepared(self, judged: Iterable[str], aborts: list[int], reader: Reader) -> Prepared:
        """What the log gets. Raises `InvalidInput` if that is too large."""
        if (
            sum(len(it[app].parts) for app in self.changed for it in (self.old, self.new))
            > PARTS_MAX
        ):
            raise too_large(f"{PARTS_MAX} files and documents, with those that it replaces")
        objects, revisions = dict(self.objects), {}
        for app, revision in self.new.items():
            revisions[app], raw = encode_revision(revision)
            _validate_size(app, revision, len(raw))
            objects[revisions[app]] = Stored(zlib.compress(raw))
        used = {part for each in self.new.values() for part in each.parts}
        used |= set(filter(None, revisions.values()))
        new = {each: objects[each] for each in sorted(used) if not is_stored(reader, each)}
        validate_packed_size(sum(len(each) + len(it.packed) for each, it in new.items()))
        sizes = (len(new[it].packed if it in new else packed_object(reader, it)) for it in used)
        expected = {app: current_release(reader, app).modify_index for app in (*self.old, *judged)}
        return Prepared(revisions, new, expected, tuple(aborts), sum(sizes))


def _validate_size(app: str, revision: Revision, size_bytes: int) -> None:
    secrets = sum(bool(each.secret) for each in revision.overrides)
    if max(secrets, len(revision.overrides) - secrets) > SECRETS_MAX:
        raise InvalidInput(
            f"{app} can have {SECRETS_MAX} overrides, and as many secrets: drop some"
        )
    if size_bytes > REVISION_BYTES_MAX:
        limit = f"{REVISION_BYTES_MAX >> 10} KiB"
        raise InvalidInput(f"the overrides of {app} take over {limit}: move them into its files")


def _changed_prefixes(app: str, old: Revision, new: Revision) -> set[bytes]:
    before, after = _by_prefix(app, old), _by_prefix(app, new)
    found = {prefix for prefix in before | after if before.get(prefix) != after.get(prefix)}
    return found or {prefix_of(Scope(app))}  # only comments or the order differ


def _by_prefix(app: str, revision: Revision) -> dict[bytes, list[object]]:
    """The parts of a revision, by the prefix on which changing them needs write."""
    content, folder = revision.content, folder_of(app)
    parts: dict[bytes, list[object]] = {folder: [replace(content, files=(), layers=())]}
    with_profile = {each.path for each in content.layers if each.profile}
    for file in content.files:
        is_general = file.role in ("schema", "manifest")
        prefix = folder if is_general else prefix_of(Scope(app, file.profile))
        # A file with values may have those of several profiles. Its layers tell which differ.
        is_split = file.path in with_profile and not file.profile
        parts.setdefault(prefix, []).append((file.path, file.name) if is_split else file)
    for layer in content.layers:
        parts.setdefault(prefix_of(Scope(app, layer.profile)), []).append(layer)
    for override in revision.overrides:
        parts.setdefault(prefix_of(override.scope(app)), []).append(override)
        for group in content.activators(override.profile):
            parts.setdefault(prefix_of(Scope(app, group)), []).append(override)
    return parts


def with_profiles(old: Content, new: Content, profiles: Collection[str]) -> Content:
    """`old` with the files that `new` has for these profiles. Raises `InvalidInput`."""
    differing = set(old.layers) ^ set(new.layers)
    paths = {each.path for each in (*old.files, *new.files) if each.profile in profiles}
    paths |= {each.path for each in differing if each.profile in profiles}
    if mixed := {it.path for it in differing if it.path in paths and it.profile not in profiles}:
        raise InvalidInput(f"{min(mixed)} also changes other profiles: name those too")
    # The order is that of `new`, so that a later release of all files finds no difference.
    order = {each.path: at for at, each in enumerate(new.files)}
    files = [it for it in old.files if it.path not in paths] + [
        it for it in new.files if it.path in paths
    ]
    layers = [it for it in old.layers if it.path not in paths] + [
        it for it in new.layers if it.path in paths
    ]
    files.sort(key=lambda each: order.get(each.path, -1))
    layers.sort(key=lambda each: order.get(each.path, -1))
    return replace(old, files=tuple(files), layers=tuple(layers))


def drift(app: str, old: Revision, new: Revision, ending: str = "dropped") -> Iterator[Drift]:
    """What becomes of each override, and of each secret that changes."""

    def row(each: Override, action: str) -> Drift:
        return Drift(app, each.scope(app).label, each.name, each.value, action)

    before = {each.target: each for each in old.overrides}
    for each in new.overrides:
        if before.pop(each.target, None) != each:
            yield row(each, "set")
        elif not each.secret:
            yield row(each, "kept")
    for each in before.values():
        yield row(each, ending)


def file_changes(
    pairs: Iterable[tuple[Revision, Revision]], meanings: Mapping[str, str]
) -> list[FileChange]:
    """The files that differ between old and new revisions, and those with a meaning, by path."""
    actions, meanings = dict.fromkeys(meanings, ""), dict(meanings)
    for pair in pairs:
        old, new = (each.content.digests for each in pair)
        for path in old | new:
            if old.get(path) != new.get(path):
                actions[path] = (
                    "added" if path not in old else "changed" if path in new else "removed"
                )
        before, after = (", ".join(sorted(each.content.approval)) for each in pair)
        if before != after:  # perhaps with the same file, if a rollback had kept the policy
            actions[MANIFEST] = actions.get(MANIFEST) or "changed"
            meanings[MANIFEST] = f"approval: [{before}] -> [{after}]"
    return [FileChange(path, actions[path], meanings.get(path, "")) for path in sorted(actions)]


def current_until(number: int, apps: set[str], reader: Reader) -> int:
    """The last release after which these applications are known to have been as in `number`."""
    while (later := get_release(reader, number + 1)) is not None:
        if later.is_published and not apps.isdisjoint(later.changed):
            break
        number += 1
    return number


def served_at(number: int, reader: Reader) -> dict[str, str]:
    """The id of each revision that was served after this release, as far as it is still stored."""
    earlier = (it for it in RELEASES.scan(reader) if it.number <= number and it.is_published)
    found = {
        app: "" if it.is_purged else it.revisions[app] for it in earlier for app in it.revisions
    }
    return found | {it.owner: it.revision for it in released(reader) if it.number <= number}


def neighbours(permissions: Permissions, app: str, reader: Reader) -> dict[str, Revision]:
    """The other readable applications that share a file with it."""
    own = current_revision(reader, app)
    others = (it for it in released(reader) if may_read_folder(permissions, it.owner))
    found = ((it.owner, get_revision(reader, it.revision)) for it in others)
    return {name: other for name, other in found if name != app and shared_paths(own, other)}


def shared_paths(one: Revision, other: Revision) -> set[str]:
    """The files that are equal in both, or were before an edit."""
    now = one.content.digests.items() & other.content.digests.items()
    before = one.directory_digests.items() & other.directory_digests.items()
    return {path for path, _ in now | before}


def stored_files(permissions: Permissions, digests: set[str], reader: Reader) -> dict[str, bytes]:
    """Those of these files that an application has which the token may read, compressed.

    Others do not count: a digest must not fetch a file, nor confirm a guess of one.
    """
    sizes: dict[str, int] = {}
    for current in released(reader):
        if len(sizes) < len(digests) and may_read_folder(permissions, current.owner):
            files = get_revision(reader, current.revision).content.files
            sizes |= {each.digest: each.size_bytes for each in files if each.digest in digests}
    if sum(sizes.values()) > BYTES_MAX:
        raise too_large(f"{BYTES_MAX >> 20} MiB")
    return {each: packed_object(reader, each) for each in sizes}
