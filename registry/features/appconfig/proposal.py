"""What a client asks the leader to release, and the plan that it gets."""

from typing import Annotated

import msgspec

from registry.api_objects.release_plans import (
    Action,
    DriftAction,
    ReleaseFileObject,
    ReleaseStepObject,
    RollbackChoiceObject,
    StoppedObject,
)
from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.appconfig.revisions.comparison import Change
from registry.appconfig.revisions.revision import Assignment
from registry.features.appconfig.rollout.records import Gap
from registry.values.fields.levels import Since


class Proposal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A client's request for a release.

    It has one of `upload`, `assignments`, `rollback`, `resumed` and `removes`.
    """

    repository: str = ""  # the repository to upload to, or to remove
    upload: bytes = b""  # the files, as encoded by `uploads.pack`
    only: tuple[str, ...] = ()  # the applications that get the upload; empty for all
    assignments: tuple[Assignment, ...] = ()
    rollback: str = ""  # the application to roll back
    rollback_to: int = 0  # the number of a release; 0 for the previous release
    removes: bool = False
    base: str = ""  # `Plan.base` of the plan that was reviewed; "" skips this check
    prunes: bool = False  # allow empty configurations, and remove applications without files
    takes_over: bool = False  # whether the release may take applications from other repositories
    is_retry: bool = False  # unused, but a released format never loses a field
    # Whether a dry run lists an application as stopped even if the last full release already had
    # the same faulty files. If False, the plan only has a warning.
    lists_earlier_stops: bool = False
    is_immediate: bool = False  # whether it skips the rollout
    #: Overrides the section `rollout` of the manifest.
    strategy: RolloutStrategy | None = msgspec.field(default=None, name="terms")
    #: The application whose newest stored files are to be released.
    resumed: Annotated[str, Since(4)] = ""
    #: Whether it may do what is usually a mistake, such as bringing rolled-back values back.
    is_forced: Annotated[bool, Since(4)] = False
    #: Whether a profile may keep its own value in place of an assignment's.
    keeps_own: Annotated[bool, Since(7)] = False
    #: The release that `rollback` must undo; 0 for the running or served release.
    undone: Annotated[int | None, Since(7)] = None


class Drift(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a release does with an override or a secret."""

    application: str
    profile: str
    name: str
    value: str  # JSON; empty for a secret
    action: DriftAction
    file_value: bytes | None = None  # the JSON value in the files that the override hides
    all_profiles: Annotated[bool, Since(7)] = False


class PlannedApplication(msgspec.Struct, frozen=True, kw_only=True):
    application: str
    action: Action
    release: int = 0  # the rollout that continues or ends
    state: State
    reason: str = ""
    after_approval: State | None = None
    replaces: int = 0  # the number of the unfinished rollout that it replaces
    rollback_of: int = 0
    steps: list[ReleaseStepObject] = []
    bake_ms: int = 0
    gaps: list[Gap] = []
    #: Whether its files wait for a harmed instance.
    awaits_recovery: Annotated[bool | None, Since(4)] = msgspec.field(default=None, name="is_held")


class Plan(msgspec.Struct, kw_only=True):
    """What a proposal would do. If files are `missing`, the other fields are not known yet."""

    #: The files for which the client sent only a digest, but whose content the servers need.
    missing: list[str] = []
    repository: str = ""
    claims: list[str] = []  # the application names and prefixes that the proposal concerns
    base: str = ""
    has_changes: bool = False  # whether anything is written
    applications: list[PlannedApplication] = []
    stopped: list[StoppedObject] = []
    behind: list[str] = []  # applications that will have older files than their repository
    unclaimed: list[str] = []  # applications that are served, but no longer in the directory
    foreign: list[str] = []  # applications in the directory that another repository owns
    taken_over: list[str] = []
    warnings: list[str] = []
    files: list[ReleaseFileObject] = []
    overrides: list[Drift] = []
    changes: list[Change] = []
    has_more: bool = False  # whether changes are left out: too many, or hidden from the token
    #: The repository's last full release, if it has the same directory as the proposal.
    same_head: Annotated[int, Since(2)] = 0
    #: Unused. It stays because a released format never loses a field.
    forgets: Annotated[bool, Since(2)] = False
    #: A stopped application -> the release that had the same files, and went back by itself.
    failed_before: Annotated[dict[str, int], Since(4)] = {}
    #: Application -> those of `warnings` that are about its change.
    warnings_by_app: Annotated[dict[str, list[str]], Since(4)] = {}
    #: For a rollback; see `ReleasePlanObject`.
    undoes: Annotated[int, Since(7)] = 0
    also_ends: Annotated[list[int], Since(7)] = []
    choices: Annotated[list[RollbackChoiceObject], Since(7)] = []
    restart_count: Annotated[int, Since(8)] = 0
    restarts: Annotated[list[str], Since(8)] = []
    changed_profiles: Annotated[list[str], Since(8)] = []

    def warn(self, app: str, *texts: str) -> None:
        """Add warnings about the change of one application."""
        for warning in (f"{app}: {each}" for each in texts):
            self.warnings.append(warning)
            self.warnings_by_app.setdefault(app, []).append(warning)
