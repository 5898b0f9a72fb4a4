"""The stored records of a rollout (`Rollout`) and of each instance in it (`Canary`).

Each release has one rollout per application, even if the release is served at once.

Each step has three phases. While it is *starting*, its instances get the release, a few at a time.
Then it is *baking*: the instances are watched for a set time. Finally it is *confirming*: each
instance that has served for a whole bake has to pass a check once more. A rollout in a final state
can still have a phase: *baking* while a release without canaries is monitored, and *returning*
while instances switch back after a rollback.
"""

from typing import Annotated, Final, Literal

import msgspec
from msgspec.structs import replace

from registry.api_objects import level_3
from registry.api_objects.reasons import Cause, Reason
from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.appconfig.revisions.revision import Profiles
from registry.enums import OpenEnum
from registry.features.appconfig.tables.edits import Edit
from registry.values.catalog import PASSING, WARNING, fold
from registry.values.fields.levels import Since
from registry.values.health.capacity import MAINTENANCE

Phase = OpenEnum[Literal["", "starting", "baking", "confirming", "returning"]]

#: The health of an instance that is no longer registered, or whose agent has failed.
GONE: Final = "gone"
#: The health values of an instance that is serving, and of an instance that has left. All other
#: values count as critical.
SERVING, LEFT = (PASSING, WARNING), (GONE, MAINTENANCE)

STARTING: Final = "starting"
BAKING: Final = "baking"
CONFIRMING: Final = "confirming"
RETURNING: Final = "returning"

#: The node and the id of an instance, in lower case.
Place = tuple[str, str]


class Instance(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A service instance that uses the configuration of an application."""

    app: str
    node: str
    id: str
    service: str
    profiles: Profiles | None = None  # None if the instance has sent no report
    follows: bool = False  # whether the instance sends reports and reloads its configuration
    has_checks: bool = False  # whether it has checks of its own
    is_attested: bool = False  # whether its agent or its lease can confirm that a check has run
    is_new: bool = False  # whether it has registered since the rollout began
    #: Whether `Canary.problem` is the output of the restart check; None if that was not recorded.
    #: It is stored here because `Canary` has no room for a field.
    is_restart_problem: Annotated[bool | None, Since(4)] = None
    #: Whether it was passing when it got the release, or a release that this one has replaced.
    was_passing: Annotated[bool, Since(5)] = False

    @property
    def place(self) -> Place:
        return fold(self.node), fold(self.id)

    @property
    def group(self) -> tuple[str, Profiles | None]:
        """The instance's service and profiles.

        A canary represents the instances that share both.
        """
        return fold(self.service), self.profiles


class Canary(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """One instance in a rollout: the release that it is given, its reports and its health."""

    instance: Instance
    number: int  # of the release
    step: int = 0  # the step in which the instance got the release
    taken_index: int = 0
    has_release: bool = False  # whether the instance's last report names this release
    has_applied: bool = False  # whether it has reported "applied", and not only fetched the release
    error: str = ""  # why the instance has rejected the release
    health: str = PASSING
    is_starting: bool = False  # not yet healthy since it registered or left maintenance
    # Whether the instance has been healthy during this step. Only then does the rollout count it as
    # lost if it leaves.
    has_served: bool = True
    failures: int = 0  # how often it has turned critical
    problem: str = ""  # a description of the instance's last failure
    # The index at which the instance got the release, or became healthy or unhealthy.
    changed_index: int = 0
    #: If not 0, the rollout waits for a check of the instance that starts after this index and
    #: passes.
    asked_index: int = 0
    baked_index: int = 0  # the rollout's `phase_index` when the instance completed its bake time
    # A 16th field would change the bytes of all stored canaries: msgpack's map header would grow.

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
    def has_new_warning(self) -> bool:
        return self.health == WARNING and self.instance.was_passing

    @property
    def has_only_restarted(self) -> bool:
        """Whether the instance's last failure is just its restart by `appconfig exec`."""
        is_restart = self.instance.is_restart_problem
        return level_3.is_restart_problem(self.problem) if is_restart is None else is_restart

    @property
    def runs_release(self) -> bool:
        """Whether the instance is healthy and has the release.

        An instance that never reloads its configuration counts as having the release.
        """
        has_release = self.has_release or not self.instance.follows
        return self.is_serving and has_release and not self.error

    @property
    def is_ready(self) -> bool:
        return self.runs_release and not self.asked_index


class Gap(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A warning that a rollout cannot fully test the release on `count` instances."""

    count: int
    reason: str  # shown as in "not fully tested for 2 instances: REASON"


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A planned step of a rollout. Steps without instances are left out."""

    position: int  # in `RolloutStrategy.steps`
    name: str  # such as "25%"
    count: int  # how many instances the step adds


class Rollout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What one release does to one application, and how far it has come.

    A rollout is in one of four situations, and each field says in which it counts:

        situation   state               phase
        queued      waiting, running    none
        waiting     waiting             none
        running     running             starting, baking, confirming; returning, with `switches`
        ended       any other           none, or returning; baking while it is untried

    An ended rollout keeps the progress that it had. These invariants hold after each command, and
    `tests/support/invariants/appconfig.py` asserts them, also in the simulator:

    1. The state and the phase are those of one row above.
    2. A queued rollout has exactly one edit.
    3. A running rollout has begun, and a queued or waiting rollout has not.
    4. A rollout with a phase has a `phase_index`, which is at least its `began_index`.
    5. `began_index <= open_index` once it is open, and only an open rollout has `down`.
    6. No index is above `modify_index`.
    7. Only an ended rollout has `is_withdrawn`, `returns_to` or `carried_by`.
    8. `first_number < number < carried_by`, for those that are set.
    9. A rollout with `rejected_by` is aborted and withdrawn.

    An application has at most one rollout that is waiting or running. `ServedRelease` names it.
    """

    # In every situation
    app: str
    number: int = 0  # the number of its release; 0 until `apply` assigns it
    state: State = State.APPLIED  # `transitions.py` says which state may follow
    # The two parts of `why`. They name no instance, because tokens that may not read instances see
    # them.
    reason: str = ""
    cause: Annotated[Cause, Since(4)] = ""
    state_ms: int = 0  # the wall-clock time of the last change of state
    #: Rises with each change of the rollout and each failure of an instance. The leader's commands
    #: are refused if they are based on an older value.
    modify_index: int = 0

    # What the release does to the application. A queued rollout gets these afresh at its turn.
    revision: str = ""  # the revision's id; "" after a purge
    files_number: int = 0  # the release from which the files of the revision come
    former: int = 0  # the release that was current when this one was made
    is_removal: bool = False  # whether the application loses its own revision
    rollback_of: int = 0  # for a rollback: the release to which it returns
    changes: tuple[int, ...] = ()  # only earlier versions set and read it
    is_withdrawn: bool = False  # ended: whether it was rolled back, during the rollout or later
    is_immediate: bool = False  # all instances get the release at once, as with `-now`

    # The plan
    after_approval: State = State.APPLIED  # waiting: the state that the plan has predicted
    #: Its steps and durations. It has no steps if the release is served at once.
    strategy: RolloutStrategy = msgspec.field(default=RolloutStrategy(), name="terms")
    #: The sets of profiles whose configuration does not change. All other sets count as changed.
    unchanged: tuple[Profiles, ...] = ()
    salt: str = ""  # shuffles the order in which instances get the release
    # While it is running, the leader updates the steps and gaps as instances come and go.
    planned_steps: tuple[Step, ...] = ()
    gaps: tuple[Gap, ...] = ()
    judges: tuple[str, ...] = ()  # the plugin judges on the leader when the release was made

    # The progress
    began_index: int = 0  # the index at which it began to run, or to be monitored; else 0
    began_ms: int = 0  # the wall-clock time at `began_index`
    step: int = 0  # running: the position of the present step in `strategy.steps`
    phase: Phase = ""  # "" while the rollout needs no work from the leader
    phase_index: int = 0  # with a phase: the index at which the phase began
    phase_ms: int = 0  # the wall-clock time at `phase_index`, only for display
    open_index: int = 0  # the index since which all readers get the release; 0 until then
    returns_to: int = 0  # ended and returning: the release to which the instances return
    is_paused: bool = False  # running: no further instance gets the release
    ready_ms: int = 0  # from the first bake: the wall-clock time at which the last bake began
    #: Running: why it waits for a judge. Queued: why it waits for harmed instances.
    wait_reason: str = msgspec.field(default="", name="held")

    # Overlapping releases
    #: What the release sets, after what it carries on from the rollouts that it has replaced.
    edits: Annotated[tuple[Edit, ...], Since(2)] = ()
    #: Ended: the later release that carries this change on, and whose result counts for both.
    carried_by: Annotated[int, Since(2)] = 0
    #: At its beginning: it brings instances nothing new, and takes over the running rollout's step.
    keeps_step: Annotated[bool, Since(2)] = False
    #: At its beginning: it takes over that rollout's pause. Earlier versions did not always set it.
    keeps_pause: Annotated[bool, Since(2)] = False
    #: After `keeps_step`: the releases from this one up to `number` are the same for instances.
    first_number: Annotated[int, Since(2)] = 0
    #: Running, during a rollback beneath it: release -> the release that its instances switch to.
    switches: Annotated[dict[int, int], Since(2)] = {}
    is_queued: Annotated[bool, Since(2)] = False  # whether it is in `ServedRelease.queue`
    is_approved: Annotated[bool, Since(2)] = False  # queued: whether it was approved in the queue

    #: Once it is open: the instances that were critical then. They get the release, but no vote.
    down: Annotated[tuple[Place, ...], Since(4)] = ()

    #: After waiting: the person who has approved or rejected it. See `permissions.signature_of`.
    approved_by: Annotated[str, Since(7)] = ""
    rejected_by: Annotated[str, Since(7)] = ""

    @property
    def why(self) -> Reason:
        """Why the rollout has its state."""
        if self.cause:
            return Reason(self.cause, self.reason)
        return level_3.reason_of(
            self.state, self.reason, self.app, is_rolled_back=self.is_withdrawn
        )

    def in_state(self, state: State, why: Reason) -> Rollout:
        return replace(self, state=state, cause=why.cause, reason=why.detail)

    @property
    def is_rejected(self) -> bool:
        """Whether the release was ended before any instance could get it, as by a revert."""
        endings = "", "rejected", "rolled-back"  # the other causes mean held or served files
        return self.state is State.ABORTED and self.why.cause in endings and not self.began_index

    @property
    def awaits_recovery(self) -> bool:
        """Whether its files wait in the queue for a harmed instance."""
        return self.state is State.RUNNING and self.why.holds_files(self.state)

    @property
    def named_services(self) -> set[str]:
        """The services whose instances take part even without a report, in lower case."""
        return set(map(fold, (self.app, *self.strategy.services)))

    @property
    def excluded_services(self) -> set[str]:
        return set(map(fold, self.strategy.exclude))

    @property
    def steps(self) -> int:
        return len(self.strategy.steps)

    @property
    def step_number(self) -> int:
        """The number of the present step as users see it. Steps without instances do not count."""
        return max(1, sum(step.position <= self.step for step in self.planned_steps))

    @property
    def is_last_step(self) -> bool:
        return self.step >= self.steps - 1

    @property
    def is_open(self) -> bool:
        return self.open_index > 0

    def target_of(self, canary: Canary) -> int:
        """Return the release that an instance will have once any rollback is complete."""
        return self.returns_to or self.switches.get(canary.number, canary.number)
