"""Decides whether changes of keys may be stored, by the configurations that they affect.

Each affected application is judged alone and in each of its profiles. The profile of an instance is
not known, so its layer has to work with one of them.

Only new problems count. So a tree that is already broken can be repaired step by step, and one
broken application does not stop writes for the others.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from registry.acl.permissions import Permissions
from registry.errors import PermissionDenied
from registry.features.appconfig.layers.keys import ChangedKeys, Changes, Keys
from registry.features.appconfig.layers.layout import (
    ROOT,
    SHARED,
    Layer,
    Selection,
    as_key,
    as_text,
    folder_of,
    layer_of,
    schema_key,
    schema_owner,
)
from registry.features.appconfig.layers.merging import Problem, Step
from registry.features.appconfig.layers.references import referred_keys
from registry.features.appconfig.layers.resolving import Configuration, Resolver
from registry.state.acl.declarations import has_permission, validate_stored
from registry.state.base import Refused
from registry.values.documents import INVALID_CONFIGURATION

#: Problems in the text of a refusal.
SHOWN_MAX: Final = 5

#: The work for one application, in calls of `Step`; several seconds. Other writes wait meanwhile.
STEPS_MAX: Final = 3_000_000

_TOO_LARGE: Final = (
    "an application has too many values, profiles and instances to judge this write: "
    "delete some of its layers"
)
_HIDDEN: Final = "it would break a configuration that this token may not read"


def affects_layers(changes: Changes) -> bool:
    """Whether the changes may reach a layer or its schema. This reads no keys."""
    return any(layer_of(key) or schema_owner(key) for key in changes.keys) or any(
        ROOT.startswith(tree) or tree.startswith(ROOT) for tree in changes.trees
    )


def judge(
    keys: Keys, changes: Changes, writer: Permissions, step: Step = lambda: None
) -> Refused | None:
    """Return the refusal of the changes, or None.

    Raises `PermissionDenied` if a new reference leads to a key that the writer may not read.
    """
    return Comparison(keys, changes, step).refusal(writer)


class _TooLarge(Exception):
    pass


class Comparison:
    """The configurations `before` and `after` changes."""

    def __init__(self, keys: Keys, changes: Changes, step: Step = lambda: None) -> None:
        self._step = step
        self._steps_left: float = math.inf  # limited while `refusal` runs
        self.before = Resolver(keys, self._counted_step)
        self.after = Resolver(ChangedKeys(keys, changes), self._counted_step)
        changed = [*changes.keys, *(key for tree in changes.trees for key in _in(keys, tree))]
        self._layers = dict.fromkeys(filter(None, map(layer_of, changed)))
        self._schemas = dict.fromkeys(filter(None, map(schema_owner, changed)))
        self._written = changes.keys
        for owner in dict.fromkeys(layer.owner for layer in self._layers):
            if self.before.ignores(owner) and not self.after.ignores(owner):
                self._layers |= dict.fromkeys(self.after.layers_of(owner))

    def _counted_step(self) -> None:
        self._step()
        self._steps_left -= 1
        if self._steps_left < 0:
            raise _TooLarge

    def affected(self) -> Iterator[Selection]:
        """The selections that exist before or after, and have a changed layer or schema.

        Each has at most one profile, and no instance.
        """
        for app in self._applications():
            both = {*self.before.selections(app), *self.after.selections(app)}
            yield from filter(self._is_affected, sorted(both))

    def _applications(self) -> list[str]:
        owners = {*self._schemas, *(layer.owner for layer in self._layers)}
        return self.after.applications() if SHARED in owners else sorted(owners)

    def _is_affected(self, selection: Selection) -> bool:
        self._counted_step()
        return (
            SHARED in self._schemas
            or selection.app in self._schemas
            or any(layer in self._layers for layer in selection.layers)
        )

    def refusal(self, writer: Permissions) -> Refused | None:
        """Like `judge`."""
        self._steps_left = STEPS_MAX
        try:
            return self._refusal(writer)
        except _TooLarge:
            return Refused(_TOO_LARGE, "bad-request")
        finally:
            self._steps_left = math.inf

    def _refusal(self, writer: Permissions) -> Refused | None:
        for layer in self._layers:
            self._validate_keys(layer, writer)
        for owner in self._schemas:
            if self._written.get(schema_key(owner)):
                self._validate_schema(owner, writer)
        texts: dict[str, str] = {}
        for selection, problem in self._new_problems(writer):
            if not _may_see(writer, selection, problem):
                texts[_HIDDEN] = _HIDDEN
            elif problem.text not in texts:
                texts[problem.text] = f"{selection}: {problem.text}" if selection else problem.text
            if len(texts) > SHOWN_MAX:
                break
        if not texts:
            return None
        shown = [*islice(texts.values(), SHOWN_MAX), *["and more"] * (len(texts) > SHOWN_MAX)]
        text = INVALID_CONFIGURATION + "; ".join(shown)
        return Refused(as_key(text).decode(errors="replace"), "bad-request")

    def _new_problems(self, writer: Permissions) -> Iterator[tuple[Selection | None, Problem]]:
        # First what is wrong in itself, also if no application uses it yet.
        for layer in self._layers:
            if problems := self.after.layer(layer).problems:
                old = set(self.before.layer(layer).problems)
                yield from ((None, each) for each in problems if each not in old)
        for owner in self._schemas:
            schema = self.after.schema(owner)
            if isinstance(schema, Problem) and schema != self.before.schema(owner):
                yield None, schema
        for app in self._applications():
            self._steps_left = STEPS_MAX
            yield from self._of_application(app, writer)

    def _of_application(self, app: str, writer: Permissions) -> Iterator[tuple[Selection, Problem]]:
        selections = list(self.after.selections(app))
        for selection in filter(self._is_affected, selections):
            yield from ((selection, each) for each in self._added(selection, writer))
        for instance in self.after.instances(app):
            choices = [each._replace(instance=instance) for each in selections or [Selection(app)]]
            if list(filter(self._is_affected, choices)):  # each counts as a step
                added = (self._added(choice, writer) for choice in choices)
                first = next(added)
                # One good profile is enough, but permissions have to hold in each.
                others = added if writer.allows_all("key", "read") else list(added)
                if first and all(others):
                    yield from ((choices[0], each) for each in first)

    def _added(self, selection: Selection, writer: Permissions) -> list[Problem]:
        """The problems that a selection did not have before."""
        configuration = self.after.configuration(selection)
        self._validate_names(selection, configuration, writer)
        problems = self.after.problems(selection, configuration)
        if not problems or not self._existed(selection.app):
            return problems
        old = set(self.before.problems(selection, self.before.configuration(selection)))
        return [each for each in problems if each not in old]

    def _existed(self, app: str) -> bool:
        return any(self.before.selections(app)) or bool(self.before.instances(app))

    # What the writer may read

    def _new_references(self, layer: Layer) -> Iterator[tuple[str, Any]]:
        """The names and the new values in a layer that may have references."""
        for (key, name), value in self.after.layer(layer).referring.items():
            if self.before.layer(layer).referring.get((key, name)) != value:
                yield name, value

    def _validate_keys(self, layer: Layer, writer: Permissions) -> None:
        """A missing key and an overridden value count too: both can take effect later."""
        for _, value in self._new_references(layer):
            for key in referred_keys(value):
                writer.validate("key", key, "read")
                if (stored := self.after.keys.get(key)) is not None and stored.is_secret:
                    writer.enforced.validate("key", key, "read-secret")

    def _validate_names(
        self, selection: Selection, configuration: Configuration, writer: Permissions
    ) -> None:
        """Removing an override can give an old reference a new target, so that counts too."""
        if writer.allows_all("key", "read") or not (links := set(configuration.links())):
            return
        layers = [layer for layer in selection.layers if layer in self._layers]
        names = {name for layer in layers for name, _ in self._new_references(layer)}
        for name, key, _ in links.difference(self.before.configuration(selection).links()):
            if has_permission(writer, "key", as_text(key), "write"):
                names.add(name)
        for key in dict.fromkeys(configuration.referred_by(sorted(names))):
            validate_stored(writer, "key", as_text(key), "read")

    def _validate_schema(self, owner: str, writer: Permissions) -> None:
        """Each later refusal tells something about the values, also about those that come later."""
        if writer.allows_all("key", "read"):
            return
        for folder in (ROOT,) if owner == SHARED else (folder_of(SHARED), folder_of(owner)):
            if writer.hides_some("key", folder):
                text = f"the writer of this schema needs read on all keys under {as_text(folder)}"
                raise PermissionDenied(f"Permission denied: {text}")
        for app in (SHARED, *(self.after.applications() if owner == SHARED else [owner])):
            for layer in self.after.layers_of(app):
                for key in referred_keys(list(self.after.layer(layer).referring.values())):
                    validate_stored(writer, "key", as_text(key), "read")


def _in(keys: Keys, tree: bytes) -> Iterator[bytes]:
    """The keys of a deleted tree that matter. No configuration is left if it has all of them."""
    if tree.startswith(ROOT) and tree != ROOT:
        yield from (key for key, _ in keys.under(tree))


def _may_see(writer: Permissions, selection: Selection | None, problem: Problem) -> bool:
    """Whether a problem may be told: it is in a key of the writer, or in one that it may read."""
    if selection is not None and writer.hides_all("key", folder_of(selection.app)):
        return False
    return has_permission(writer, "key", as_text(problem.key), "read")
