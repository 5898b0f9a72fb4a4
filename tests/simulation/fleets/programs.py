"""What a program does with a configuration, and the values that harm it."""

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING

from simulation.fleets.site import APP, CHECK_S, Answer

if TYPE_CHECKING:
    from simulation.fleets.fleet import Fleet

#: A program says what it has applied, only names itself in its reads, does neither, or reads its
#: configuration only at the start.
REPORTS, FETCHES, SILENT, ONCE = KINDS = "reports", "fetches", "silent", "once"

#: A harmed program fails its check, deregisters, stops the heartbeats of a long TTL, fails and
#: recovers in turns, or refuses the value. One that cannot report a refusal fails instead.
FAILS, EXITS, HANGS, LOOPS, REJECTS = SYMPTOMS = "fails", "exits", "hangs", "loops", "rejects"
#: A script check that exits with 1 while its program starts gives a warning.
WARNS = "warns"


@dataclass(frozen=True)
class Poison:
    symptom: str
    delay_s: float = 0  # after the program has started with it
    profile: str = ""  # it harms only this one
    holders_max: int = 0  # it harms only while more programs have it
    harms_all: bool = False  # then also those without it, as an overloaded database does


@dataclass(frozen=True)
class Habits:
    kind: str
    start_s: float  # at most; 0 if it takes a configuration without a restart
    while_starting: str  # it looks like this symptom
    has_agent: bool
    service: str = APP  # under another name, only its reports make it a part of the application


class Program:
    def __init__(self, fleet: Fleet, name: str, profile: str, habits: Habits, flaps: bool) -> None:
        self._fleet = fleet
        self._site = fleet.site
        self._rng = fleet.rng
        self.name = name
        self.profile = profile
        self.habits = habits
        self.flaps = flaps
        self.follows = habits.kind in (REPORTS, FETCHES)
        #: What it has got last, and what it runs. They differ after a refusal.
        self.got = self.runs = Answer(0, 0)
        self.is_starting = True
        self.is_removed = False
        self.symptom = ""
        self.is_stopped = self.is_dead = False
        #: Only `on_state` shows these three.
        self.is_in_maintenance = self.has_warning = False
        self.heartbeat_s = CHECK_S - 1
        self.changed = asyncio.Event()
        self._is_flapped = False
        self._life: asyncio.Task[None] | None = None
        self._tasks = [self._site.spawn(each()) for each in (self._follow, self._flap)]

    def __repr__(self) -> str:
        sort = f"{self.habits.service}, {self.profile}, {self.habits.kind}"
        return f"{self.name} ({sort}{', flaps' * self.flaps})"

    @property
    def group(self) -> tuple[str, str]:
        return self.habits.service, self.profile

    @property
    def is_worker(self) -> bool:
        return self.habits.service != APP

    @property
    def looks(self) -> str:
        """`FAILS`, `EXITS`, `HANGS`, `WARNS`, or "" while it works."""
        if self.is_removed or not self.got.tag:
            return EXITS
        if self.is_starting:
            return self.habits.while_starting
        is_down = self._is_flapped or self.is_stopped or self._fleet.overloads(self)
        return self.symptom or FAILS * is_down

    async def restart(self, down_s: float) -> None:
        self.is_stopped = True
        self.changed.set()
        await self._site.sleep(down_s)
        self.is_stopped = False
        self.changed.set()

    def remove(self) -> None:
        self.is_removed = True
        self.stop()

    def stop(self) -> None:
        """End it for good. Unless it is removed, it stays registered."""
        self.is_stopped = True
        self.is_dead = True
        self.is_starting = False
        for task in filter(None, (*self._tasks, self._life)):
            task.cancel()
        self.changed.set()

    async def _follow(self) -> None:
        self._take(await self._site.fetch(self, None))
        while self.habits.kind != ONCE:
            self._take(await self._site.fetch(self, self.got))
        while self.got.tag in self._fleet.poisons:  # its supervisor starts it again and again
            await self._site.sleep(CHECK_S)
            self._take(await self._site.fetch(self, None))

    def _take(self, answer: Answer) -> None:
        poison = self._fleet.poison_for(self, answer.tag)
        before = self.runs
        self._fleet.oracle.will_get(self, answer)
        self.got = answer
        if poison and poison.symptom == REJECTS and self.habits.kind == REPORTS and before.tag:
            self._fleet.oracle.harmed(self)
        else:
            self.runs = answer
        if self.runs.tag != before.tag:
            if self._life:
                self._life.cancel()
            self.is_starting = bool(self.habits.start_s)
            self.symptom = ""
            self._life = self._site.spawn(self._live(poison))
        self._fleet.note_answer(self)
        self.changed.set()

    async def _live(self, poison: Poison | None) -> None:
        await self._site.sleep(self.habits.start_s * self._rng.uniform(0.5, 1))
        self.is_starting = False
        self.changed.set()
        if poison is None or poison.holders_max:
            return
        if poison.delay_s:
            await self._site.sleep(poison.delay_s)
        self._fleet.oracle.harmed(self)
        while poison.symptom == LOOPS:
            self._show("" if self.symptom else FAILS)
            await self._site.sleep(self._rng.uniform(1.2, 2) * CHECK_S)
        self._show(FAILS if poison.symptom == REJECTS else poison.symptom)

    def _show(self, symptom: str) -> None:
        self.symptom = symptom
        self.changed.set()

    async def _flap(self) -> None:
        """Some flap so rarely that the catalog does not call it flapping."""
        up_s = self._rng.choice((30, 100, 400))
        down_s = self._rng.choice((15, 30, 60))
        while self.flaps:
            await self._site.sleep(self._rng.uniform(5, down_s if self._is_flapped else up_s))
            self._is_flapped = not self._is_flapped
            self.changed.set()
