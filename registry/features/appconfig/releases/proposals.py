"""What a client asks the leader to release, and the plan that it gets."""

from __future__ import annotations

import msgspec

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.records import Gap
from registry.features.appconfig.store.revisions import Scope


class Assignment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Sets an override or a secret. Without a `value`, it drops one."""

    application: str
    profile: str = ""
    instance: str = ""
    name: str
    value: str | None = None
    type: str = ""  # "text", "json", or "" for the type that the name has
    is_secret: bool = False

    def __repr__(self) -> str:
        return f"Assignment({self.name!r})"

    @property
    def scope(self) -> Scope:
        return Scope(self.application, self.profile, self.instance)


class Edit(msgspec.Struct, frozen=True):
    application: str
    before: dict[str, str]  # the digest of each file that it changes or deletes; "" for a new one


class Proposal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Either `upload` and `assignments`, or `rollback`, or `removed` says what is wanted."""

    upload: bytes = b""  # from `uploads.pack`
    edit: Edit | None = None  # with it, the upload is no directory, but the changed files
    rollback: int = 0  # the number of a stored release
    only: tuple[str, ...] = ()  # the applications to take of either; none for all
    profiles: tuple[str, ...] = ()  # the profiles to take of the upload; none for all files
    assignments: tuple[Assignment, ...] = ()
    removed: tuple[str, ...] = ()  # applications
    base: str = ""  # of the plan that was reviewed; "" for any
    allows_deletes: bool = False
    drops_overrides: bool = False
    is_forced: bool = False  # a rollback or `_shared` may break configurations
    restores_secrets: bool = False  # in a rollback
    is_retry: bool = False  # whether it may have changes that were rolled back
    is_immediate: bool = False  # whether it skips the rollout
    terms: Terms | None = None  # over those of the manifest


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One name. Its values are JSON, empty for a secret, and None if it does not exist."""

    application: str
    profile: str  # or "default", or "instance ID"
    name: str
    old: bytes | None
    new: bytes | None


class FileChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    path: str
    action: str  # "added", "changed", "removed", or "" for none
    meaning: str = ""  # how it was understood


class Drift(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a release does with an override or a secret."""

    application: str
    profile: str
    name: str
    value: str  # JSON; empty for a secret
    action: str  # "set", "kept", "dropped", or "contained" if the files now have its value


class PlannedStep(msgspec.Struct, frozen=True):
    application: str
    step: int  # from 1
    name: str  # such as "25%"
    count: int  # of the instances that it adds
    instances: list[str]  # the first few


class Plan(msgspec.Struct, kw_only=True):
    """What a proposal would do. With `errors` or `missing`, it would be refused."""

    #: The files that were named by a digest, and have to be sent.
    missing: list[str] = []
    base: str = ""
    applications: list[str] = []
    changed: list[str] = []
    #: The running rollouts that it aborts, and those that already have what it wants.
    aborts: list[int] = []
    running: list[int] = []
    steps: list[PlannedStep] = []
    bake_ms: int = 0
    gaps: list[Gap] = []
    unapproved: list[str] = []  # the applications whose approval it needs
    errors: list[str] = []
    warnings: list[str] = []
    files: list[FileChange] = []
    overrides: list[Drift] = []
    changes: list[Change] = []
    has_more: bool = False  # whether changes are left out: too many, or hidden from the token
