"""A rollout, and the trial of each instance that has got its release.

A rollout is what became of one release for one application, also if it was served at once.

Each step has three phases. While it is *starting*, its instances get the release, a few at a time.
Then it is *baking*. At last it is *confirming*: each of their checks has to run and pass once more.
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.store.revisions import Profiles
from registry.values.capacity import MAINTENANCE
from registry.values.catalog import PASSING, fold

#: The health of an instance that is no longer registered.
GONE: Final = "gone"

#: The phases of a step.
STARTING, BAKING, CONFIRMING = "starting", "baking", "confirming"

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


def is_failure(health: str) -> bool:
    return health not in (PASSING, MAINTENANCE, GONE)


class Instance(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A service instance that uses the configuration of an application."""

    app: str
    node: str
    id: str
    service: str
    profiles: Profiles | None = None  # None if it reports nothing
    follows: bool = False  # whether it reports, and takes a new configuration while it runs
    has_checks: bool = False  # of its own
    is_attested: bool = False  # whether its agent or its lease can confirm that these have run
    is_flapping: bool = False

    @property
    def place(self) -> Place:
        return fold(self.node), fold(self.id)

    @property
    def group(self) -> tuple[str, Profiles | None, bool]:
        """Instances of one group are alike, so one is evidence for the others."""
        return fold(self.service), self.profiles, self.follows


class Trial(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The evidence about one instance. One that does not follow is only watched."""

    instance: Instance
    number: int  # of the release
    step: int  # that has taken it
    restart_until_ms: int = 0  # its first failure before this time is a restart
    has_release: bool = False  # by its last report
    has_applied: bool = False  # whether that report says more than that it has fetched it
    health: str = PASSING
    #: While not 0, each of its checks has to begin a run after this index, and pass.
    asked_index: int = 0
    was_ready: bool = False
    is_recovering: bool = False  # it was down when it was taken, and has not passed since
    has_joined: bool = False  # it has registered when each reader got the release already
    has_restarted: bool = False
    failures: int = 0  # without that restart
    problem: str = ""  # its last failure
    error: str = ""  # why it has rejected the release
    changed_index: int = 0  # of the last change of its health or its release
    unready_index: int = 0  # since which it is not ready

    @property
    def awaits_report(self) -> bool:
        return self.instance.follows and not self.has_release

    @property
    def is_ready(self) -> bool:
        return self.health == PASSING and not (self.awaits_report or self.asked_index or self.error)

    @property
    def has_left(self) -> bool:
        return self.health in (GONE, MAINTENANCE)


class Gap(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Instances on which a release cannot be tried, or only with weaker evidence."""

    count: int
    reason: str  # it follows "2 instances" or, without any, the name of the application


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A step that takes instances, as it was planned."""

    position: int  # in `Terms.steps`
    name: str  # such as "25%"
    count: int  # of the instances that it adds


class Rollout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    app: str
    number: int = 0  # of its release
    state: State = State.APPLIED
    reason: str = ""  # for its state. It names no instance, because all readers see it
    state_ms: int = 0  # the time of day at which it got its state
    #: Rises with each decision and each new failure, which makes earlier decisions void.
    modify_index: int = 0

    # What the release does to the application
    revision: str = ""  # its id; "" after a purge
    files_number: int = 0  # the release from which the files of the revision come
    former: int = 0  # the release that was current when this one was made
    is_removal: bool = False
    rollback_of: int = 0  # the release to which it returns
    #: A sample of the fingerprints of its changes. A rollback has those of the changes it undoes.
    changes: tuple[int, ...] = ()
    is_withdrawn: bool = False  # whether it was taken back, in its rollout or later

    # The plan
    after_approval: State = State.APPLIED  # the state in which it begins, if it has to wait first
    terms: Terms = Terms()
    unchanged: tuple[
        Profiles, ...
    ] = ()  # any others count as changed, also those that appear later
    salt: str = ""  # for the order of instances
    planned_steps: tuple[Step, ...] = ()
    gaps: tuple[Gap, ...] = ()
    judges: tuple[str, ...] = ()  # those that the leader had when the release was made

    # The progress
    began_index: int = 0  # at which its first step began
    began_ms: int = 0
    step: int = 0
    phase: str = STARTING
    phase_index: int = 0  # at which the phase began
    phase_ms: int = 0  # the time of day at that index; it is only shown
    is_open: bool = False  # whether each reader gets the release, at the end of the last step
    is_paused: bool = False
    ready_ms: int = 0  # the time of day at which the step began to bake, for the judges
    held: str = ""  # why a judge holds it

    @property
    def steps(self) -> int:
        return len(self.terms.steps)

    @property
    def is_last_step(self) -> bool:
        return self.step >= self.steps - 1
