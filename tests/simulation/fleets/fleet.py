"""Generates the programs of one application, scales them, and makes releases."""

import asyncio
import itertools
from dataclasses import replace

from simulation.fleets.oracle import SLACK_S, Oracle
from simulation.fleets.programs import (
    EXITS,
    FAILS,
    HANGS,
    KINDS,
    SILENT,
    SYMPTOMS,
    WARNS,
    Habits,
    Poison,
    Program,
)
from simulation.fleets.site import APP, BAKE_S, CHECK_S, GRACE_S, Site, Tags
from simulation.fleets.week import EVENTS, end_events

SIZE_MAX = 200
ORDINARY_SIZE_MAX = 20
_FLAPPING_SHARE = 0.02
_STEPS = {("1", "25%", "all"): 6, ("2", "all"): 1, ("10%", "50%", "all"): 2, ("all",): 1}
#: No rollout takes this long under one leader.
_ROLLOUT_S_MAX = 2400


class Fleet:
    """An ordinary fleet has the default steps, and no program that flaps."""

    def __init__(self, site: Site, size_max: int, *, is_ordinary: bool = False) -> None:
        self._is_ordinary = is_ordinary
        self.site = site
        self._note = site.scheduler.note
        self.rng = rng = site.scheduler.rng("fleet")
        self.programs: list[Program] = []
        self.poisons: dict[int, Poison] = {}
        self.oracle = Oracle(site, self.programs)
        least, most = (1, 30) if rng.random() < 0.85 else (30, 1.1 * SIZE_MAX)  # large ones cost
        self._size = min(size_max, int(least * (most / least) ** rng.random()))
        self._habits = [self._new_habits() for _ in range(rng.choice((1, 1, 2, 3)))]
        self._next_tag = itertools.count(1).__next__
        self._tags = dict.fromkeys(("us", "eu", "staging")[: rng.randint(1, 3)], 0)
        self._scales = rng.random() < 0.4
        self._is_overloaded = False

    # Programs

    def _new_habits(self) -> Habits:
        """A restart has to fit into the grace time, together with the next run of the check."""
        rng = self.rng
        start_s = rng.choice((0, 0, 3, GRACE_S - CHECK_S - 2))
        has_agent = rng.random() < 0.9
        look = rng.choice((FAILS, FAILS, WARNS, EXITS, HANGS if has_agent else FAILS))
        (kind,) = rng.choices(KINDS, (8, 6, 4, 1))
        service = APP if kind == SILENT else rng.choice((APP, APP, APP, "mailer", "indexer"))
        return Habits(kind, start_s, look, has_agent, service)

    def use_only_own_service(self) -> None:
        """Give all programs the application's name. Call it before `start`."""
        self._habits = [replace(each, service=APP) for each in self._habits]

    async def start(self) -> None:
        await self.reset()
        self._note(
            f"fleets of {10 ** (len(str(self._size)) - 1)} or more", (self._size, self._habits)
        )
        for profile in self.rng.choices(
            list(self._tags), (6, 3, 1)[: len(self._tags)], k=self._size
        ):
            self.add(profile, self.rng.choice(self._habits))

    def stop(self) -> None:
        for each in self.living:
            each.remove()

    async def reset(self) -> None:
        """Give a good configuration to all at once."""
        while True:
            self._tags = dict.fromkeys(self._tags, self._next_tag())
            if await self.site.apply(self._tags, ()):
                return
            await self.site.sleep(CHECK_S)

    def add(self, profile: str, habits: Habits) -> Program:
        flaps = self.rng.random() < _FLAPPING_SHARE and not self._is_ordinary
        self.programs.append(new := Program(self, f"p{len(self.programs)}", profile, habits, flaps))
        self.site.spawn(self.site.attend(new))
        return new

    @property
    def living(self) -> list[Program]:
        return [each for each in self.programs if not each.is_removed]

    def like(self, one: Program) -> list[Program]:
        return [it for it in self.living if (it.profile, it.habits) == (one.profile, one.habits)]

    def scale(self) -> None:
        """It never removes the last working program of a sort."""
        alike = self.like(one := self.rng.choice(self.living))
        count = self.rng.randint(1, 1 + len(alike) // 10)
        if self.rng.random() < 0.5:
            self._note("scaled out", one)
            for _ in range(count):
                self.add(one.profile, one.habits)
        elif sum(not each.looks for each in alike) > count:
            for each in self.rng.sample(alike, count):
                self._note("scaled in", each)
                each.remove()

    async def _autoscale(self) -> None:
        while self._scales and not self._is_ordinary:
            await self.site.sleep(self.rng.expovariate(1 / 120))
            self.scale()

    def poison_for(self, program: Program, tag: int) -> Poison | None:
        poison = self.poisons.get(tag)
        return poison if poison and poison.profile in ("", program.profile) else None

    def overloads(self, program: Program) -> bool:
        poison = self.oracle.poison if self._is_overloaded else None
        return poison is not None and (poison.harms_all or program.runs.tag == self.oracle.tag)

    def note_answer(self, program: Program) -> None:
        self._note("answers to programs", f"{program} {program.got}")
        self.oracle.answered(program)
        if (poison := self.oracle.poison) and poison.holders_max:
            self._set_overloaded(len(self.oracle.holders) > poison.holders_max)

    def _set_overloaded(self, is_overloaded: bool) -> None:
        if is_overloaded != self._is_overloaded:
            self._is_overloaded = is_overloaded
            for each in self.living:
                self.oracle.harmed(each)
                each.changed.set()

    # Releases

    def _new_poison(self, profiles: list[str]) -> Poison:
        rng = self.rng
        if rng.random() < 0.2:
            count = max(1, int(rng.random() * sum(it.profile in profiles for it in self.living)))
            return Poison(FAILS, holders_max=count, harms_all=rng.random() < 0.5)
        # Without an agent, nothing tells a check that passes from one that no longer runs.
        may_hang = all(each.has_agent for each in self._habits)
        symptom = rng.choice([each for each in (FAILS, *SYMPTOMS) if may_hang or each != HANGS])
        delay_s = rng.choice((0, rng.uniform(0, BAKE_S - GRACE_S - CHECK_S)))
        return Poison(symptom, delay_s, rng.choice(("", rng.choice(profiles))))

    async def release(self, fate: str) -> None:
        """Make a release that is "good", "fatal", "hurried" or "withdrawn", and judge it.

        A hurried one is fatal. It may replace a good one, and further ones with its value follow.
        """
        rng = self.rng
        site = self.site
        tag = self._next_tag()
        profiles = list(self._tags) if rng.random() < 0.7 else [rng.choice(self.living).profile]
        (steps,) = rng.choices(list(_STEPS), list(_STEPS.values()))
        steps = next(iter(_STEPS)) if self._is_ordinary else steps
        if fate in ("fatal", "hurried"):
            self.poisons[tag] = self._new_poison(profiles)
        await site.sleep(GRACE_S + SLACK_S)  # all have started
        tags = self._tags
        if fate == "hurried" and rng.random() < 0.5:
            await site.apply(tags := dict.fromkeys(tags, self._next_tag()), steps)
            await site.sleep(rng.uniform(0, len(steps) * BAKE_S))
        event = rng.choice(list(EVENTS)) if self._is_ordinary and fate == "good" else ""
        poison = self.poisons.get(tag)
        self.oracle = Oracle(site, self.programs, tag, profiles, steps[0], poison, event)
        self._note("releases to a fleet", (fate, tag, profiles, steps, poison, event))
        tags = tags | dict.fromkeys(profiles, tag)
        number = self.oracle.number = await site.apply(tags, steps)
        async with asyncio.TaskGroup() as group:
            if number and fate == "withdrawn":
                group.create_task(self._withdraw(number, len(steps) * BAKE_S))
            if number and fate == "hurried":
                group.create_task(self._amend(tags, steps))
            if event:
                group.create_task(self._disturb(event, len(steps) * BAKE_S))
            scaling = group.create_task(self._autoscale())
            await self._await_end()
            scaling.cancel()
        await self._await_answers()
        self.oracle.close()
        has_stayed = bool(self.oracle.holders)
        self.oracle = Oracle(site, self.programs)
        self._set_overloaded(False)
        end_events(self)
        if has_stayed and fate == "good":
            self._tags = tags
        else:
            await self.reset()

    async def _disturb(self, event: str, within_s: float) -> None:
        await self.site.sleep(self.rng.uniform(0, self.rng.choice((10, within_s, within_s))))
        self._note("events of an ordinary week", event)
        await EVENTS[event](self)

    async def _amend(self, tags: Tags, steps: tuple[str, ...]) -> None:
        for _ in range(self.rng.randint(0, 5)):
            await self.site.sleep(self.rng.uniform(1, GRACE_S + CHECK_S))
            await self.site.amend(tags, steps)
            self.oracle.amended_s = self.site.now_s

    async def _withdraw(self, number: int, within_s: float) -> None:
        await self.site.sleep(self.rng.uniform(0, self.rng.choice((2, within_s, 1.5 * within_s))))
        verb = self.rng.choice(("rollback", "revert"))
        if await self.site.steer(verb, number):
            self._note(f"withdrawals by {verb}")
            self.oracle.withdrawn_s = self.site.now_s
            await self.site.steer("promote", number)  # by a colleague who has not heard of it

    async def _await_end(self) -> None:
        site = self.site
        began_s = self.site.now_s
        while await site.is_rolling():
            if site.now_s > max(began_s, site.calm_s) + _ROLLOUT_S_MAX:
                site.scheduler.fail("endless rollout", f"tag {self.oracle.tag}")
            await site.sleep(5)
            self.oracle.look()

    async def _await_answers(self) -> None:
        """A restore may bring the rollout back."""
        site = self.site
        ended_s = self.site.now_s
        while site.now_s < max(ended_s, site.calm_s) + SLACK_S:
            await site.sleep(5)
            self.oracle.look()
            if await site.is_rolling():
                await self._await_end()
                ended_s = site.now_s
