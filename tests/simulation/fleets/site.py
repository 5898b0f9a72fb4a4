"""What a fleet needs of the registry."""

import asyncio
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, NamedTuple

from simulation.world.process import Process

if TYPE_CHECKING:
    from simulation.fleets.programs import Program

APP = "fleet"
#: The default terms of a rollout, and the interval of checks.
BAKE_S, GRACE_S, TIMEOUT_S, CHECK_S = 120, 30, 120, 10

#: A configuration: the tag of each profile. No two releases bring the same tag.
Tags = dict[str, int]


class Answer(NamedTuple):
    release: int
    tag: int


class Site(ABC):
    #: The seconds of a fleet that pass in one second of the run.
    speed = 1

    def __init__(self, process: Process) -> None:
        self.scheduler = process.scheduler
        self.spawn = process.spawn
        #: From then on, there has been a leader that all agents reach. It may be in the future.
        self.calm_s = 0.0
        #: Until then, an answer may come from an earlier state.
        self.stale_s = 0.0
        #: When a revert of the files last became a release of its own.
        self.reverted_s = 0.0

    @property
    def now_s(self) -> float:
        return self.scheduler.now_s * self.speed

    async def sleep(self, duration_s: float) -> None:
        await asyncio.sleep(duration_s / self.speed)

    @abstractmethod
    async def attend(self, program: Program) -> None:
        """Pass on its registration, health and report, after each `program.changed`."""

    @abstractmethod
    async def fetch(self, program: Program, known: Answer | None) -> Answer:
        """Wait for another answer than the known one."""

    @abstractmethod
    def sees(self, program: Program) -> bool:
        """False if it is dead, or a fault makes the servers take it for dead or unknown."""

    @abstractmethod
    async def apply(self, tags: Tags, steps: tuple[str, ...]) -> int:
        """Return the number of the release, or 0. Without steps, it is for all at once."""

    @abstractmethod
    async def amend(self, tags: Tags, steps: tuple[str, ...]) -> None:
        """Replace a running rollout by a release with the same tags and one more value."""

    @abstractmethod
    async def steer(self, verb: str, number: int) -> bool:
        """Whether "promote", "rollback" or "revert" of a release has returned success."""

    @abstractmethod
    async def is_rolling(self) -> bool:
        """Whether a rollout may be running or watched, or instances may be returning."""
