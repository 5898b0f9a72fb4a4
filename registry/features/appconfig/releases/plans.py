"""Shows changes: what a release would do to merged configurations, and how two releases differ."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.features.appconfig.canaries.starting import obstacle
from registry.features.appconfig.layers.judging import Comparison
from registry.features.appconfig.layers.keys import StateKeys
from registry.features.appconfig.layers.layout import Selection, folder_of, schema_key
from registry.features.appconfig.layers.merging import Setting, Step
from registry.features.appconfig.layers.prefix_schemas import schema_refusal
from registry.features.appconfig.layers.resolving import Resolver
from registry.features.appconfig.releases.drafts import draft_of
from registry.features.appconfig.releases.queries import (
    ReleaseQuery,
    unknown_release,
    validate_folder,
)
from registry.features.appconfig.releases.storage import RELEASES, get_release, packed_tree
from registry.features.appconfig.releases.trees import DEFAULT, SCHEMA, unpack
from registry.state.acl.declarations import unfiltered
from registry.state.base import Query, Refused
from registry.storage.store import Reader
from registry.storage.throttled import step_of

#: The size of the listed changes. A change of `_shared` appears once for each configuration.
_BYTES_MAX: Final = 2 << 20
_ROW_BYTES: Final = 64
_ERRORS_MAX: Final = 10

#: Values as JSON by name. A secret is empty.
Values = Mapping[str, bytes]

_json = msgspec.json.Encoder(order="sorted").encode


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One name. Its values are JSON, empty for a secret, and None if it does not exist."""

    application: str
    profile: str  # or "default", or "schema"
    name: str
    old: bytes | None
    new: bytes | None


class Difference(msgspec.Struct, frozen=True):
    changes: list[Change]
    has_more: bool  # some may be missing: too many, or hidden from the token


class Plan(msgspec.Struct, frozen=True):
    """The fields of a `Draft`, and the changes of merged configurations."""

    base: str
    changed: list[str]
    written: int
    deleted: int
    errors: list[str]
    difference: Difference


@dataclass(slots=True)
class _Collector:
    step: Step
    changes: list[Change] = field(default_factory=list)
    room_bytes: int = _BYTES_MAX
    has_hidden: bool = False

    def compare(self, app: str, profile: str, old: Values, new: Values) -> None:
        for name in sorted({*old, *new}):
            self.step()
            if (before := old.get(name)) != (after := new.get(name)):
                self.room_bytes -= _ROW_BYTES + len(name) + len(before or b"") + len(after or b"")
                if self.room_bytes < 0:
                    return
                self.changes.append(
                    Change(_valid(app), _valid(profile), _valid(name), before, after)
                )

    def difference(self) -> Difference:
        return Difference(self.changes, self.has_hidden or self.room_bytes < 0)


def _valid(text: str) -> str:
    """Keys need not be UTF-8."""
    return text if text.isascii() else text.encode(errors="replace").decode()


class PlanRelease(Query, tag="release-plan", frozen=True, kw_only=True):
    """What `ApplyRelease` with the same fields would do. It needs only read access."""

    trees: dict[str, bytes]
    allows_deletes: bool = False

    is_slow = True
    filtered_by = ("key",)
    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        for app in self.trees:
            validate_folder(permissions, app)

    def listed_prefixes(self) -> list[bytes]:
        return list(map(folder_of, self.trees))

    def run(self, reader: Reader) -> tuple[int, Plan | Refused]:
        return self.run_as(ALL_PERMISSIONS, reader)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Plan | Refused]:
        step = step_of(reader)
        draft = draft_of(reader, self.trees, allows_deletes=self.allows_deletes)
        if isinstance(draft, Refused):
            return 0, draft
        comparison = Comparison(StateKeys(reader), draft.changes, step)
        errors = draft.errors[:_ERRORS_MAX]
        if text := obstacle(reader, draft.changed, is_canary=False):
            errors.append(text)
        refused = schema_refusal(reader, draft.changes, permissions)
        if refused := refused or comparison.refusal(permissions):
            errors.append(refused.reason)
        found = _Collector(step)
        for app in draft.changed:
            old, new = (_schema(each, app) for each in (comparison.before, comparison.after))
            found.compare(app, "schema", old, new)
        _compare_configurations(found, comparison, permissions)
        counts = draft.written, draft.deleted
        return 0, Plan(draft.base, draft.changed, *counts, errors, found.difference())


def _schema(resolver: Resolver, app: str) -> Values:
    if (stored := resolver.keys.get(schema_key(app))) is None:
        return {}
    try:
        return {SCHEMA: _json(msgspec.json.decode(stored.value))}
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return {SCHEMA: _json(stored.value.decode(errors="replace"))}


def _compare_configurations(
    found: _Collector, comparison: Comparison, permissions: Permissions
) -> None:
    for selection in comparison.affected():
        old, new = (
            _merged(each, selection, permissions) for each in (comparison.before, comparison.after)
        )
        if old is None or new is None:
            found.has_hidden = True
        else:
            found.compare(selection.app, "".join(selection.profiles) or DEFAULT, old, new)
        if found.room_bytes < 0:
            return


def _merged(resolver: Resolver, selection: Selection, permissions: Permissions) -> Values | None:
    """None unless the token may read all of it: else a plan would confirm guesses of a value."""
    if any(permissions.hides_some("key", layer.prefix) for layer in selection.layers):
        return None
    if resolver.unknown(selection):
        return {}
    configuration = resolver.configuration(selection)
    keys = configuration.referred_by(configuration.settings)
    if not all(permissions.allows("key", key, "read") for key in keys):
        return None
    return {name: _shown(each) for name, each in configuration.settings.items()}


def _shown(setting: Setting) -> bytes:
    if setting.is_secret:
        return b""
    return _json(setting.value if setting.is_known else "<unresolved>")


class DiffReleases(ReleaseQuery, tag="release-diff", frozen=True, kw_only=True):
    """How the files of release `number` differ from those of release `first`: a `Difference`.

    For an application that `first` lacks, and with 0 as `first`, the last release before counts
    whose keys were written.
    """

    first: int = 0

    def run(self, reader: Reader) -> tuple[int, Difference | Refused]:
        return self.run_as(ALL_PERMISSIONS, reader)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Difference | Refused]:
        stored = self.find_release(permissions, reader)
        if isinstance(stored, Refused):
            return 0, stored
        first = get_release(reader, self.first)
        if self.first and (first is None or first.is_purged):
            return 0, unknown_release(self.first)
        until = self.first or self.number - 1
        earlier = {
            app: each.number
            for each in RELEASES.scan(reader)
            if each.number <= until and not each.is_purged
            if (each.is_published or each.number == self.first)
            for app in each.applications
        }
        found = _Collector(step_of(reader), has_hidden=stored.is_partial)
        for app, packed in stored.trees.items():
            old = _files(app, packed_tree(reader, earlier.get(app, 0), app), found.step)
            new = _files(app, packed, found.step)
            for stem in sorted({*old, *new}):
                found.compare(app, stem, old.get(stem, {}), new.get(stem, {}))
        return 0, found.difference()


def _files(app: str, packed: bytes | None, step: Step) -> dict[str, dict[str, bytes]]:
    files: dict[str, dict[str, bytes]] = {}
    for leaf in unpack({app: packed}, step)[app] if packed else ():
        step()
        stem, words = leaf.place
        if words or leaf.path == SCHEMA:
            files.setdefault(stem, {})[".".join(words) or SCHEMA] = _json(leaf.value)
    return files
