"""A rollout, and the trial of each instance that has got its release.

A rollout is what became of one release for one application, also if it was served at once.

Each step has three phases. While it is *starting*, its instances get the release, a few at a time.
Then it is *baking*: the instances are watched for a set time. Finally it is *confirming*: each
instance that has served for a whole bake has to pass a check once more. Two phases outlast the
verdict: an untried release is still *baking*, and the instances of a release that was taken back
are *returning*.
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.store.revisions import Profiles
from registry.values.capacity import MAINTENANCE
from registry.values.catalog import PASSING, WARNING, fold

#: The health of an instance that is no longer registered, or whose agent has failed.
GONE: Final = "gone"
#: The health values of an instance that serves, and of one that has left. All other values count as
#: critical.
SERVING, LEFT = (PASSING, WARNING), (GONE, MAINTENANCE)

STARTING, BAKING, CONFIRMING, RETURNING = "starting", "baking", "confirming", "returning"

#: The node and the id of an instance, in lower case.
Place = tuple[str, str]


class State(enum.StrEnum):
    WAITING = "waiting"  # for approval
    RUNNING = "running"
    APPLIED = "applied"  # served at once
    PROMOTED = "promoted"  # rolled out
    UNTRIED = "untried"  # served at once, because no instance could try it
    FAILED = "failed"  # it has harmed an instance, or a judge has failed it
    UNCONFIRMED = "unconfirmed"  # taken back, because a step gave no evidence in time
    ABORTED = "aborted"  # by a person, a revert or a restore
    REPLACED = "replaced"  # by a later release

    @property
    def is_unfinished(self) -> bool:
        return self in (State.WAITING, State.RUNNING)

    @property
    def is_published(self) -> bool:
        """Whether it became the current release of its application."""
        return self in (State.APPLIED, State.PROMOTED, State.UNTRIED)


class Instance(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A service instance that uses the configuration of an application."""

    app: str
    node: str
    id: str
    service: str
    profiles: Profiles | None = None  # None if it reports nothing
    follows: bool = False  # whether it reports, and takes a new configuration while it runs
    has_checks: bool = False  # whether it has checks of its own
    is_attested: bool = False  # whether its agent or its lease can confirm that a check has run
    is_new: bool = False  # whether it has registered since the rollout began

    @property
    def place(self) -> Place:
        return fold(self.node), fold(self.id)

    @property
    def group(self) -> tuple[str, Profiles | None]:
        """Return the key of its group. Instances of a group are alike, so one can test for all."""
        return fold(self.service), self.profiles


class Trial(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The release that one instance is served, and what has become of the instance since."""

    instance: Instance
    number: int  # of the release
    step: int = 0  # the step that has taken the instance
    taken_index: int = 0
    has_release: bool = False  # according to its last report
    has_applied: bool = False  # whether it has reported "applied", and not only fetched the release
    error: str = ""  # why it has rejected the release
    health: str = PASSING
    is_starting: bool = False  # it has not served since it has registered, or left maintenance
    # Whether it has served in this step. Only then does the rollout lose evidence if it leaves.
    has_served: bool = True
    failures: int = 0  # how often it has turned critical
    problem: str = ""  # its last failure
    changed_index: int = 0  # the index at which it got the release, or began or ceased to serve
    #: While not 0, one of its checks has to begin a run after this index, and pass.
    asked_index: int = 0
    baked_index: int = 0  # the `phase_index` in which it has completed a bake

    @property
    def is_serving(self) -> bool:
        return self.health in SERVING

    @property
    def has_left(self) -> bool:
        return self.health in LEFT

    @property
    def is_critical(self) -> bool:
        return not (self.is_serving or self.has_left)

    @property
    def runs_release(self) -> bool:
        """Whether it serves with the release.

        An instance that does not reload counts as having it.
        """
        has_release = self.has_release or not self.instance.follows
        return self.is_serving and has_release and not self.error

    @property
    def is_ready(self) -> bool:
        return self.runs_release and not self.asked_index


class Gap(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Instances on which a release cannot be tried, or only with weaker evidence."""

    count: int
    reason: str  # completes "2 instances ...", or "APP ..." if the count is 0


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A planned step of a rollout. Steps without instances are left out, except for the last."""

    position: int  # in `Terms.steps`
    name: str  # such as "25%"
    count: int  # how many instances the step adds


class Rollout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    app: str
    number: int = 0  # the number of its release
    state: State = State.APPLIED
    reason: str = ""  # explains the state; names no instance, since all readers see it
    state_ms: int = 0  # the time of day at which it got its state
    #: Rises with each decision and each new failure, which makes earlier decisions void.
    modify_index: int = 0

    # What the release does to the application
    revision: str = ""  # the revision's id; "" after a purge
    files_number: int = 0  # the release from which the files of the revision come
    former: int = 0  # the release that was current when this one was made
    is_removal: bool = False
    rollback_of: int = 0  # for a rollback: the release to which it returns
    #: A sample of the fingerprints of the values that it changes. A rollback has the fingerprints
    #: of the changes that it undoes.
    changes: tuple[int, ...] = ()
    is_withdrawn: bool = False  # whether it was taken back, in its rollout or later
    is_immediate: bool = False  # all instances get it together, as with `-now`

    # The plan
    after_approval: State = State.APPLIED  # the state in which it begins once approved
    terms: Terms = Terms()  # has no steps if the release skips the rollout
    #: The sets of profiles whose configuration does not change. All other sets count as changed.
    unchanged: tuple[Profiles, ...] = ()
    salt: str = ""  # shuffles the order in which instances are taken
    planned_steps: tuple[Step, ...] = ()  # the leader keeps these and the gaps up to date
    gaps: tuple[Gap, ...] = ()
    judges: tuple[str, ...] = ()  # the judges that the leader had when the release was made

    # The progress
    began_index: int = 0  # the index at which the first step began
    began_ms: int = 0
    step: int = 0
    phase: str = ""  # "" while the leader has nothing to do for it
    phase_index: int = 0  # the index at which the phase began
    phase_ms: int = 0  # the time of day at that index; it is only shown
    open_index: int = 0  # the index since which all readers get the release; 0 until then
    returns_to: int = 0  # the current release, while instances return to it
    is_paused: bool = False
    ready_ms: int = 0  # the time of day at which the step began to bake, for the judges
    held: str = ""  # why a judge holds it

    @property
    def steps(self) -> int:
        return len(self.terms.steps)

    @property
    def is_last_step(self) -> bool:
        return self.step >= self.steps - 1

    @property
    def is_open(self) -> bool:
        return self.open_index > 0
