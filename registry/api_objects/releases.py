"""Stored releases, with their applications and repositories.

Servers send some of these to other agents, so a change may need a feature level.
"""

from typing import Annotated, Any

import msgspec
from msgspec import UNSET

from registry.api_objects.base import ApiObject, AuthorObject
from registry.api_objects.rollouts import State
from registry.values.fields.levels import Since


class ReleaseStandingObject(ApiObject, frozen=True):
    """The outcome of a release for one application, which has been in `State` since `Time`.

    `Withdrawn`: the release was rolled back, during its rollout or later. `Removed`: the release
    removes the application. `MayApprove`: it waits for an approval that this token can give.
    `Rejected`: it is `aborted`, and was never served. `ApprovedBy` and `RejectedBy` name people.
    """

    application: str
    state: State
    reason: str
    time: str
    paused: bool
    withdrawn: bool
    removed: bool
    may_approve: bool
    rejected: Annotated[bool, Since(7)] = False
    approved_by: Annotated[str, Since(7)] = ""
    rejected_by: Annotated[str, Since(7)] = ""


class ReleaseObject(ApiObject, frozen=True):
    """A stored release, with the known `Applications` that it concerns.

    `Head` means that it has the whole directory of its `Repository`, from which all other claimed
    names are served. `Purged` means that its files were erased.
    """

    number: int
    index: int
    time: str
    message: str
    commit: str
    commit_author: str
    author: AuthorObject | None
    repository: str
    head: bool
    purged: bool
    applications: list[ReleaseStandingObject]


class OverrideObject(ApiObject, frozen=True):
    """An override: a value that is set on top of the files. A `Secret` has no `Value` here.

    In the list of overrides, `FileValue` is the value in the files that the override replaces.
    """

    application: str
    profile: str
    name: str
    secret: bool
    time: str
    message: str
    author: AuthorObject | None
    value: Any = UNSET
    file_value: Any = UNSET


class ReleaseContentObject(ApiObject, frozen=True):
    """A release with its files. `Files`, `Binary` and `Digests` are as in `apply`.

    `More` means that the token may not read all files, or that the servers have kept only those of
    the applications that the release has changed.
    """

    release: ReleaseObject
    files: dict[str, str]
    binary: dict[str, bytes]
    digests: dict[str, str]
    overrides: list[OverrideObject]
    more: bool


class UnfinishedObject(ApiObject, frozen=True):
    """A release that is `waiting` for approval, or `running`."""

    release: int
    state: State
    paused: bool
    may_approve: bool


class ApplicationObject(ApiObject, frozen=True):
    """An application, with the release that it is served.

    `Time` and `Message` describe that `Release`. Without `HasDefault`, a reader must name one of
    the `Profiles`. `Behind` means that the repository has newer files, and `Unclaimed` that it no
    longer has the application. `Overrides` does not count secrets. `PausedBy` says what holds its
    files. After `resume`, `GuardedBy` has that text until the resumed files are served. The files
    are held while either is set.
    """

    name: str
    profiles: list[str]
    has_default: bool
    known: bool
    repository: str
    release: int
    time: str
    message: str
    behind: bool
    unclaimed: bool
    overrides: int
    rollout: UnfinishedObject | None
    hold_cause: Annotated[str, Since(3)] = msgspec.field(default="", name="PausedBy")
    guarded_by: Annotated[str, Since(4)] = ""

    @property
    def held_by(self) -> str:
        return self.hold_cause or self.guarded_by


class RepositoryObject(ApiObject, frozen=True):
    """A repository. `Time`, `Message` and `Commit` describe `Head`, its last full release."""

    name: str
    claims: list[str]
    head: int
    time: str
    message: str
    commit: str
