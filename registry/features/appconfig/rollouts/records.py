"""A rollout, and the trial of each instance that has got its release.

Each step has three phases. While it is *starting*, its instances get the release, a few at a time.
Then it is *baking*. At last it is *confirming*: each of their checks has to run and pass once more.
"""

from __future__ import annotations

from typing import Final

import msgspec

from registry.features.appconfig.files.policy import Terms
from registry.values.capacity import MAINTENANCE
from registry.values.catalog import PASSING, fold

#: The health of an instance that is no longer registered.
GONE: Final = "gone"

#: The phases. A rollout that needs approval waits for that before its first step.
APPROVAL, STARTING, BAKING, CONFIRMING = "approval", "starting", "baking", "confirming"

#: The node and the id of an instance, in lower case.
Place = tuple[str, str]


def is_failure(health: str) -> bool:
    return health not in (PASSING, MAINTENANCE, GONE)


class Variant(msgspec.Struct, frozen=True, array_like=True, gc=False, order=True):
    """All that selects the configuration of an instance within its application."""

    profiles: tuple[str, ...] = ()
    instance: str = ""  # only if it has an override


class Target(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An application of which some configuration changes."""

    app: str
    terms: Terms
    overridden: tuple[str, ...] = ()  # the ids of the instances with an override, before or after
    unchanged: tuple[Variant, ...] = ()  # any other counts as changed, also one that appears later


class Instance(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A service instance that uses the configuration of an application."""

    app: str
    node: str
    id: str
    service: str
    variant: Variant | None = None  # None if it reports nothing
    follows: bool = False  # whether it reports, and takes a new configuration while it runs
    has_checks: bool = False  # of its own
    is_attested: bool = False  # whether its agent or its lease can confirm that these have run
    is_flapping: bool = False

    @property
    def place(self) -> Place:
        return fold(self.node), fold(self.id)

    @property
    def group(self) -> tuple[str, str, Variant | None, bool]:
        """Instances of one group are alike, so one is evidence for the others."""
        return self.app, fold(self.service), self.variant, self.follows


class Trial(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The evidence about one instance. One that does not follow is only watched."""

    instance: Instance
    number: int  # of the release
    step: int  # that has taken it
    restart_until_ms: int = 0  # its first failure before this time is a restart
    has_release: bool = False  # by its last report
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

    app: str
    count: int
    reason: str  # it follows "2 instances" or, without any, the name of the application


class Rollout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    number: int = 0  # of its release
    create_index: int = 0
    #: Rises with each decision and each new failure, which makes earlier decisions void.
    modify_index: int = 0
    accessor: str = ""  # of the token that has made the release
    owners: tuple[str, ...]  # the applications, and `_shared`, whose revision it changes
    prefixes: tuple[str, ...]  # on which the release has needed write
    targets: tuple[Target, ...]  # none if it only waits for approval
    salt: str = ""  # for the order of instances
    gaps: tuple[Gap, ...] = ()
    unapproved: tuple[str, ...] = ()  # the applications whose approval is still missing
    began_ms: int = 0  # when its first step began
    step: int = 0
    phase: str = STARTING
    phase_index: int = 0  # at which the phase began
    phase_ms: int = 0  # the time of day at that index; it is only shown
    is_open: bool = False  # whether each reader gets the release, at the end of the last step
    is_paused: bool = False
    judges: tuple[str, ...] = ()  # those that the leader had when the release was made
    ready_ms: int = 0  # the time of day at which the step began to bake, for the judges
    held: str = ""  # why a judge holds it

    @property
    def steps(self) -> int:
        return max((len(each.terms.steps) for each in self.targets), default=0)

    @property
    def is_last_step(self) -> bool:
        return self.step >= self.steps - 1

    @property
    def bake_ms(self) -> int:
        return max((each.terms.bake_ms for each in self.targets), default=0)

    def step_of(self, target: Target) -> str:
        """An application with fewer steps takes its last one together with the others."""
        own = target.terms.steps[:-1]
        return "all" if self.is_last_step else own[min(self.step, len(own) - 1)] if own else ""
