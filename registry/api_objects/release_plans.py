"""What a release changes: the responses of `init`, `plan`, `apply` and `diff`.

Servers send some of these to other agents, so a change may need a feature level.
"""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET

from registry.api_objects.base import ApiObject
from registry.api_objects.rollouts import RolloutGapObject, State
from registry.values.fields.levels import Since

FileAction = Literal["", "added", "changed", "removed"]


class ReleaseFileObject(ApiObject, frozen=True):
    """A file of a release. `Meaning` describes its role, such as "web, profile prod: yaml"."""

    path: str
    action: FileAction
    meaning: str


#: What a release does to an override. "hides": the override stays, and hides a change in the files.
#: "contained": the override is dropped, because the files now have its value.
DriftAction = Literal["set", "kept", "hides", "dropped", "contained"]


StopKind = Literal["broken", "invalid", "withdrawn", "empty"]


class StoppedObject(ApiObject, frozen=True):
    """An application that stays on its present release.

    `Kind` gives the cause: one of its files is `broken`, its configuration would be `invalid` or
    `empty`, or its files wait for `Resume` (`withdrawn`), as they are held (`Paused`) or failed.
    """

    application: str
    kind: StopKind
    reason: str
    paused: Annotated[bool, Since(3)] = False


class ReleaseStepObject(ApiObject, frozen=True):
    """A planned step of a rollout. It adds `Count` instances, and `Instances` has the first few."""

    step: int
    name: str
    count: int
    instances: list[str]


#: What a release does to an application. "continues": an unfinished rollout is already delivering
#: the same change. "ends": the unfinished rollout is aborted, and no new one starts.
Action = Literal["releases", "removes", "continues", "ends"]


class ManifestObject(ApiObject, frozen=True):
    """A proposed manifest. If files are `Missing`, ask again with their content."""

    manifest: str
    missing: list[str]
    summary: list[str] = msgspec.field(default_factory=list)


class ReleaseChangeObject(ApiObject, frozen=True):
    """A changed setting, in the configuration of an `Application` or in the file at `Path`.

    `Profile` can also be `default`, or a list such as `prod,eu`. `Old` or `New` is omitted if the
    setting does not exist on that side, or contains a secret.
    """

    application: str
    path: str
    profile: str
    name: str
    action: Literal["added", "changed", "removed"]
    old: Any = UNSET
    new: Any = UNSET


class ReleaseDriftObject(ApiObject, frozen=True):
    """What a release does to an override.

    The `Action` is `contained` if the override is dropped because the files now have its value. It
    is `hides` if the override masks a change in the files, whose new value is `FileValue`. A secret
    has no `Value`. `AllProfiles` tells an override for all profiles from one for `default`.
    """

    application: str
    profile: str
    name: str
    action: DriftAction
    value: Any = UNSET
    file_value: Any = UNSET
    all_profiles: bool = False


class ReleaseComparisonObject(ApiObject, frozen=True):
    """How a release differs from what was served before. `Lines` is a unified diff of the files.

    `More`: changes may be missing, because they are too many or the token may not read them.
    """

    files: list[ReleaseFileObject]
    changes: list[ReleaseChangeObject]
    overrides: list[ReleaseDriftObject]
    more: bool
    lines: list[str]
    warnings: list[str]


class PlannedApplicationObject(ApiObject, frozen=True):
    """What a release does to one application.

    The `Action` `releases` or `removes` makes a new release, whose number is 0 in a plan.
    `Replaces` is the unfinished rollout that the new release replaces. `continues` means that an
    unfinished rollout already delivers this content. `ends` means that the content is already
    served, so the unfinished rollout is aborted. In these two cases, `Release` is that rollout's
    number.

    `State` is the release's state for this application. If there are no `Steps`, `Reason` says why
    the release is served at once. A release that is `waiting` for approval enters the state
    `AfterApproval` once it is approved.
    """

    application: str
    action: Action
    release: int
    state: State
    reason: str
    after_approval: State | None
    replaces: int
    rollback_of: int
    steps: list[ReleaseStepObject]
    bake: str
    gaps: list[RolloutGapObject]


class RollbackChoiceObject(ApiObject, frozen=True):
    """A release that a rollback can name in `Release`."""

    release: int
    state: Literal["served", "running", "waiting"]


class ReleaseOutcomeObject(ApiObject, frozen=True):
    """The result of `apply`. `Number` is the new release, or 0 if none was made.

    `Changed` says whether anything is written. Applications in `Behind` are left with older files
    than their repository. `Unclaimed` applications are no longer in the directory. `Foreign`
    applications are in it, but belong to another repository and are left alone.

    A rollback `Undoes` one release, and `AlsoEnds` lists the releases that must end with it.
    `RestartCount` instances may have such a release, and are not known to reload their
    configuration. `Restarts` names up to 20 of them that the token may read.
    """

    number: int
    repository: str
    changed: bool
    applications: list[PlannedApplicationObject]
    stopped: list[StoppedObject]
    behind: list[str]
    unclaimed: list[str]
    foreign: list[str]
    taken_over: list[str]
    warnings: list[str]
    undoes: int = 0
    also_ends: list[int] = msgspec.field(default_factory=list)
    restart_count: int = 0
    restarts: list[str] = msgspec.field(default_factory=list)


class ReleasePlanObject(ReleaseOutcomeObject, frozen=True, kw_only=True):
    """What `apply` would answer, with the changes. Pass `Base` to `apply` to detect a stale plan.

    `More`: changes may be missing, because they are too many or the token may not read them. If
    files are `Missing`, nothing else is known yet: ask again with their content. A rollback has
    `Choices` if a release waits for approval, and the request names neither `Release` nor `To`.
    Its `ChangedProfiles` are the reported sets of profiles whose values or whole files change.

    `MessageIsOptional` tells a client not to ask for a reason, as on a developer's own agent.
    """

    missing: list[str]
    base: str
    files: list[ReleaseFileObject]
    changes: list[ReleaseChangeObject]
    overrides: list[ReleaseDriftObject]
    more: bool
    choices: list[RollbackChoiceObject] = msgspec.field(default_factory=list)
    changed_profiles: list[str] = msgspec.field(default_factory=list)
    message_is_optional: bool = False
