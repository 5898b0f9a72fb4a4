"""A fleet on one real state machine, with the real decisions of a leader.

Agents, elections and the preparation of a release are models, which makes a run cheap.
"""

import asyncio
import math
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.appconfig.rollout import leader_task, storage
from registry.features.appconfig.rollout.check_confirmations import AskedChecks, ConfirmChecks
from registry.features.appconfig.rollout.commands import LeaderCommand, PromoteRollout
from registry.features.appconfig.rollout.decisions import Judgement, Stopwatch
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.step_plan import with_first_state
from registry.features.appconfig.serve.sources_query import ReadSources, Served
from registry.features.appconfig.store import retention
from registry.features.appconfig.store.apply_release import ApplyRelease, Prepared
from registry.features.appconfig.store.history import served_releases
from registry.features.appconfig.tables.served_releases import served_release_of
from registry.runtime.tasks import is_set_within
from registry.state.base import Command, Refused
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.records import get_check
from registry.values.catalog import CRITICAL, PASSING, WARNING, Check, Service
from simulation.fleets.fleet import ORDINARY_SIZE_MAX, SIZE_MAX, Fleet
from simulation.fleets.programs import EXITS, FAILS, REPORTS, SILENT, WARNS, Program
from simulation.fleets.site import APP, CHECK_S, Answer, Site, Tags
from simulation.world.process import Process
from support.agents.state import START_MS, newest_replica
from support.inputs.releases import release_of, report_of, values_of
from support.invariants import assert_state

#: After an election, each agent finds the leader within this time.
_RECONNECT_S = 5
_MAINTENANCE = "_node_maintenance"
#: Room for about twenty releases.
_STORED_BYTES_MAX = 20 * (66 << 10)


class StateSite(Site):
    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self._rng = self.scheduler.rng("site")
        self._replica = newest_replica()
        self._machine = self._replica.machine
        self._has_leader, self._written, self._news = (asyncio.Event() for _ in range(3))
        self._attesting: set[str] = set()
        self._served: dict[int, tuple[Served, Tags]] = {}
        self._reported: dict[Program, Answer] = {}
        self._tags: dict[int, Tags] = {}
        self._backup = b""
        self._current = 0  # the served release, when it was last looked at
        self._has_neighbours = self._rng.random() < 0.3
        self._is_ordinary = self._rng.random() < 0.5
        size_max = ORDINARY_SIZE_MAX if self._is_ordinary else SIZE_MAX
        self._fleet = Fleet(self, size_max, is_ordinary=self._is_ordinary)

    async def run(self) -> None:
        self.spawn(self._elect())
        await self._fleet.start()
        fates = ["good"] * (4 if self._is_ordinary else 1)
        fates += ["fatal", self._rng.choice(("hurried", "withdrawn"))]
        with patch.object(retention, "STORED_BYTES_MAX", _STORED_BYTES_MAX):
            for fate in self._rng.sample(fates, len(fates)):
                self._release_neighbours()
                await self._fleet.release(fate)
                assert_state(self._machine.reader)
        self.scheduler.has_ended = True

    def _write[T](self, command: Command[T]) -> T | Refused:
        self._replica.now_ms = START_MS + round(self.now_s * 1000)
        self._written.set()
        result = self._replica.apply(command)
        if self.scheduler.show:
            self.scheduler.show(f"{self.now_s:10.4f} {self._replica.log[-1].index} {command}")
        return result

    def _announce(self) -> None:
        self._verify_previous_release()
        self._served.clear()
        self._news.set()
        self._news = asyncio.Event()

    def _verify_previous_release(self) -> None:
        """Once a new release is served, a rollback can return to the release before it."""
        reader = self._machine.reader
        current = served_release_of(reader, APP)
        previous, self._current = self._current, current.number
        if 0 < previous < current.number:
            self.scheduler.note("previous releases kept")
            stored = (
                it for it in served_releases(reader, current, previous) if it.revision.content.files
            )
            if previous not in (earlier.number for earlier in stored):
                self.scheduler.fail("previous release lost", f"{previous} after {current.number}")

    def _release_neighbours(self) -> None:
        """Commit changes of other applications, each of which brings along a large directory."""
        for _ in range(self._rng.randint(4, 12) * self._has_neighbours):
            command = release_of({f"{APP}{self._rng.randrange(8)}": {"a": self._machine.index}})
            assert command.prepared is not None
            prepared = replace(command.prepared, size_bytes=_STORED_BYTES_MAX // 3)
            self._write(replace(command, prepared=prepared))

    async def _connect(self) -> None:
        while not self._has_leader.is_set():
            await self._has_leader.wait()
            await self.sleep(self._rng.uniform(0, _RECONNECT_S))

    # Servers

    async def _elect(self) -> None:
        rng = self._rng
        term_s = rng.choice((200, 600, 1e9))
        while True:
            leading = self.spawn(self._lead())
            self._has_leader.set()
            self.calm_s = self.now_s + _RECONNECT_S
            await self.sleep(rng.expovariate(1 / term_s))
            leading.cancel()
            self._has_leader.clear()
            self.calm_s = math.inf
            self.scheduler.note("leaders lost")
            await self.sleep(rng.uniform(0, rng.choice((2, 10, 200))))
            if self._backup and not self._is_ordinary and self._running():
                self._restore()

    def _restore(self) -> None:
        self.scheduler.note("restores during a rollout")
        self._replica.restore(self._backup)
        self.stale_s = self.now_s + _RECONNECT_S
        self._backup = b""
        self._reported.clear()
        self._announce()
        for each in self._fleet.programs:
            each.changed.set()

    async def _lead(self) -> None:
        watch = Stopwatch()
        number = 0
        while True:
            self._written.clear()
            rollout = storage.attended_rollout(self._machine.reader, APP)
            if rollout is None or rollout.number != number:
                watch = Stopwatch()
                number = rollout.number if rollout else 0
            if rollout and (command := self._decide(rollout, watch)):
                await self.sleep(self._rng.choice((0.005, 0.5)))  # evidence may overtake it
                self._write(command)
                self._announce()
                if self._rng.random() < 0.025 and self._running():
                    self._backup = self._replica.dump()
            await self.sleep(min(2, 0.05 * len(self._fleet.programs)))
            await is_set_within(self._written, watch.due_ms and watch.due_ms / 1000 - self.now_s)

    def _decide(self, rollout: Rollout, watch: Stopwatch) -> LeaderCommand | None:
        reader = self._machine.reader
        at_ms = round(self.now_s * 1000)
        return leader_task.next_command(reader, rollout, self._attesting, Judgement(), watch, at_ms)

    # Agents. Each program has a node, and a check, of its own name.

    def sees(self, program: Program) -> bool:
        return not program.is_dead

    async def attend(self, program: Program) -> None:
        name = program.name
        due_s = math.inf
        asked = 0
        if program.habits.has_agent:
            self._attesting.add(name)
        while True:
            await self._connect()
            self._register(program)
            if self.now_s >= due_s:
                self._run_check(program, asked)
                due_s = math.inf
            if due_s == math.inf:
                asked = max((it for _, it in self._replica.ask(AskedChecks(node=name))), default=0)
                if asked and program.looks in ("", WARNS):
                    due_s = self.now_s + self._rng.uniform(0, program.heartbeat_s)
            if self._new_status(program):
                due_s = min(due_s, self.now_s + self._rng.uniform(0, CHECK_S - 1))
            with self._machine.topics.waiting((storage.asked_topic(name),)) as waiter:
                program.changed = waiter.event
                await is_set_within(waiter.event, None if due_s == math.inf else due_s - self.now_s)

    def _status(self, program: Program) -> str:
        check = get_check(self._machine.reader, program.name, program.name)
        return check.status if check else ""

    def _new_status(self, program: Program) -> str:
        working = WARNING if program.has_warning else PASSING
        status = {"": working, WARNS: WARNING, FAILS: CRITICAL}.get(program.looks, "")
        return "" if status == self._status(program) else status

    def _register(self, program: Program) -> None:
        name = program.name
        kind = program.habits.kind
        is_registered = bool(self._status(program))
        if program.looks == EXITS:
            if is_registered:
                self._write(Deregister(node=name, service_id=name))
                self._reported.pop(program, None)
            return
        if not is_registered:
            self._put_check(name, CRITICAL, Service(id=name, name=program.habits.service))
        self._show_maintenance(program)
        if kind != SILENT and self._reported.get(program) != program.got:
            self._reported[program] = program.got
            fields = {"profiles": program.profile, "release": program.runs.release}
            fields |= {"is_fetch": kind != REPORTS, "follows": program.follows}
            if program.got != program.runs:
                fields |= {"error": "it does not fit", "rejected": program.got.release}
            self._write(report_of(APP, name, name, **fields))

    def _show_maintenance(self, program: Program) -> None:
        name = program.name
        is_shown = get_check(self._machine.reader, name, _MAINTENANCE) is not None
        if program.is_in_maintenance and not is_shown:
            check = Check(check_id=_MAINTENANCE, name="maintenance", status=CRITICAL)
            self._write(Register(node=name, address="10.1.0.1", checks=(check,)))
        elif is_shown and not program.is_in_maintenance:
            self._write(Deregister(node=name, check_id=_MAINTENANCE))

    def _put_check(self, name: str, status: str, service: Service | None = None) -> None:
        check = Check(check_id=name, name=name, service_id=name, status=status)
        self._write(Register(node=name, address="10.1.0.1", service=service, checks=(check,)))

    def _run_check(self, program: Program, asked: int) -> None:
        name = program.name
        if status := self._new_status(program):
            self._put_check(name, status)
        if asked and program.looks in ("", WARNS):
            self._write(
                ConfirmChecks(node=name, service=program.habits.service, instances=((name, asked),))
            )

    async def fetch(self, program: Program, known: Answer | None) -> Answer:
        own = storage.place_hash(program.name, program.name)
        while True:
            await self._connect()
            served, tags = self._read()
            for number, hashes in served.pinned.items():
                if program.habits.kind != SILENT and own in hashes:
                    served, tags = self._read(number)
            if (answer := Answer(served.release, tags[program.profile])) != known:
                return answer
            await self._news.wait()

    def _read(self, pin: int = 0) -> tuple[Served, Tags]:
        if pin not in self._served:
            served = self._replica.ask(ReadSources(app=APP, pin=pin))
            self._served[pin] = served, values_of(served)
        return self._served[pin]

    # Operators

    def _running(self) -> bool:
        return storage.unfinished_rollout(self._machine.reader, APP) is not None

    def _release(self, tags: Tags, steps: tuple[str, ...], **fields: Any) -> int:
        reader = self._machine.reader
        command = release_of(
            {APP: tags}, strategy=RolloutStrategy(steps=steps), state=State.APPLIED
        )
        assert command.prepared is not None
        rollout = replace(command.prepared.rollouts[0], salt=str(self._rng.random()), **fields)
        if number := served_release_of(reader, APP).number:
            before = self._tags[number]
            same = tuple((each,) for each in before if tags.get(each) == before[each])
            rollout = replace(rollout, unchanged=same, former=number)
        if steps:
            rollout = with_first_state(reader, rollout)
        prepared = replace(command.prepared, rollouts=(rollout,))
        outcome = self._write(replace(command, prepared=prepared))
        assert not isinstance(outcome, Refused), outcome
        number = outcome.number
        self._backup = b""
        self._tags[number] = tags
        self._announce()
        return int(number)

    async def apply(self, tags: Tags, steps: tuple[str, ...]) -> int:
        # Right after an outage, the catalog may lack serving programs. Then a release is untried.
        while steps and self.now_s < self.calm_s + CHECK_S:
            await self.sleep(CHECK_S)
        await self._connect()
        return self._release(tags, steps, is_immediate=not steps)

    async def amend(self, tags: Tags, steps: tuple[str, ...]) -> None:
        await self._connect()
        if self._running():
            self.scheduler.note("fatal releases replaced")
            self._release(tags | {"edition": len(self._tags)}, steps)

    async def steer(self, verb: str, number: int) -> bool:
        await self._connect()
        reader = self._machine.reader
        command: Command = PromoteRollout(app=APP)
        if verb != "promote" and self._running():
            prepared = Prepared(makes_release=False, ended=(APP,), is_rollback=verb == "rollback")
            command = ApplyRelease(prepared=prepared)
        elif verb == "rollback" and served_release_of(reader, APP).number == number:
            rollout = storage.get_rollout(reader, APP, number)
            assert rollout is not None
            return bool(self._release(self._tags[rollout.former], (), rollback_of=rollout.former))
        result = self._write(command)
        self._announce()
        return not isinstance(result, Refused)

    async def is_rolling(self) -> bool:
        return storage.attended_rollout(self._machine.reader, APP) is not None
