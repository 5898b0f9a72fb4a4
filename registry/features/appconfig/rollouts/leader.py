"""The leader's task that looks at each running rollout, and proposes what is due.

It measures with its own monotonic clock, and a new leader begins each wait again. So the clocks of
two servers are never compared, and time in which no failure could be recorded does not count.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from registry.errors import NotLeader, RegistryError, StorageError
from registry.features.appconfig.rollouts.commands import AdvanceRollout, EndRollout, LeaderCommand
from registry.features.appconfig.rollouts.confirmations import ConfirmChecks
from registry.features.appconfig.rollouts.deciding import Judgement, Stopwatch, Verdict, decide
from registry.features.appconfig.rollouts.fleet import (
    Candidate,
    attesting_nodes,
    gaps_of,
    read_fleet,
    services_of,
)
from registry.features.appconfig.rollouts.judging import Answers, Judges, Question
from registry.features.appconfig.rollouts.records import BAKING, Gap, Rollout, State, Trial
from registry.features.appconfig.rollouts.renewals import Renewals, lease_confirmations
from registry.features.appconfig.rollouts.storage import (
    TOPIC,
    get_rollout,
    rollout_topic,
    running_rollout,
    running_rollouts,
    trials_of,
)
from registry.features.appconfig.store.reports import reports_topic
from registry.runtime.tasks import is_set_within, task_group
from registry.runtime.wall_clock import now_ms
from registry.server.extensions import ServerParts
from registry.server.long_reads import read_on_snapshot
from registry.state.catalog.records import service_topic
from registry.state.indexes import last_indexes
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.members import Member

logger = logging.getLogger("registry.appconfig")

#: After a look at a rollout, the leader rests this many times as long, within these bounds.
_REST_FACTOR, _REST_MS_MIN, _REST_MS_MAX = 4, 20, 2000
#: A leader that wakes this much too late was stalled, so the evidence may still be on its way.
_LATE_MS_MAX: Final = 5000

_RESTORED: Final = "a snapshot was restored, so its evidence is out of date"


async def run_rollouts(server: ServerParts) -> None:
    """Run until cancelled, with one task for each running rollout."""
    machine, attended = server.state.machine, set[tuple[str, int]]()

    async def attend(app: str, number: int) -> None:
        judges = Judges(server, app, number, group)
        await _Attendant(server, app, number).run(judges, group)
        judges.ask(Question())
        attended.remove((app, number))

    async with task_group() as group:
        while True:
            with machine.topics.waiting((TOPIC,)) as changed:
                running = await read_on_snapshot(machine.snapshot(), _running)
                for key in sorted(running - attended):
                    attended.add(key)
                    group.create_task(attend(*key))
                await changed.event.wait()


def _running(reader: Reader) -> set[tuple[str, int]]:
    return {(each.app, each.number) for each in running_rollouts(reader)}


class _Look(NamedTuple):
    command: LeaderCommand | None
    topics: tuple[Topic, ...] = ()  # of its fleet
    question: Question = Question()
    confirmations: Sequence[ConfirmChecks] = ()


class _Attendant:
    def __init__(self, server: ServerParts, app: str, number: int) -> None:
        self._server, self._app, self._number, self._watch = server, app, number, Stopwatch()

    async def run(self, judges: Judges, group: asyncio.TaskGroup) -> None:
        """Run until the rollout has ended. Sleeps until it changes or something is due."""
        machine, topics = self._server.state.machine, tuple[Topic, ...]()
        renewals = Renewals(machine.topics, group, self._propose)
        while running_rollout(machine.reader, self._app, self._number):
            with machine.topics.waiting((rollout_topic(self._app), *topics)) as changed:
                began_ms = _monotonic_ms()
                members = self._server.members.pool.members()
                answers = judges.answers(changed.event)
                look = partial(self._look, members, answers, began_ms)
                found = await read_on_snapshot(machine.snapshot(), look)
                judges.ask(found.question)
                renewals.expect(found.confirmations)
                rest_ms = max(_REST_MS_MIN, (_monotonic_ms() - began_ms) * _REST_FACTOR)
                if found.command is not None:
                    await self._propose(found.command)
                await asyncio.sleep(min(rest_ms, _REST_MS_MAX) / 1000)
                if found.command is None and found.topics == topics:
                    await self._sleep(changed.event)
                topics = found.topics
        renewals.expect(())
        if (ended := get_rollout(machine.reader, self._app, self._number)) is not None:
            self._server.recorder.count("release.rollouts", result=ended.state.value)
            text = "rollout ended: application=%s release=%d state=%s reason=%r"
            logger.info(text, ended.app, ended.number, ended.state, ended.reason)

    async def _sleep(self, changed: asyncio.Event) -> None:
        due_ms, began_ms = self._watch.due_ms, _monotonic_ms()
        await is_set_within(changed, None if due_ms is None else (due_ms - began_ms) / 1000)
        if due_ms is not None and _monotonic_ms() > max(due_ms, began_ms) + _LATE_MS_MAX:
            self._watch = Stopwatch()

    async def _propose(self, command: LeaderCommand | ConfirmChecks) -> None:
        try:
            await self._server.state.propose(command)
        except (NotLeader, StorageError):
            raise
        except RegistryError as error:
            logger.warning("could not advance a rollout: release=%d error=%s", self._number, error)
            await asyncio.sleep(_REST_MS_MAX / 1000)

    def _look(
        self, members: Sequence[Member], answers: Answers, at_ms: int, reader: Reader
    ) -> _Look:
        """Runs in the background."""
        app, number = self._app, self._number
        if (rollout := running_rollout(reader, app, number)) is None:
            return _Look(None)
        if rollout.began_index < last_indexes(reader).restore_index:
            return _Look(EndRollout(app=app, number=number, state=State.ABORTED, reason=_RESTORED))
        fleet = list(read_fleet(reader, rollout, attesting_nodes(members), now_ms()))
        topics = (*map(service_topic, services_of(rollout)), reports_topic(app))
        trials = trials_of(reader, app)
        command = next_command(
            rollout, trials, fleet, answers.judgement(rollout), self._watch, at_ms
        )
        return _Look(
            command, topics, Question.of(rollout, self._watch), lease_confirmations(trials)
        )


def next_command(
    rollout: Rollout,
    trials: list[Trial],
    fleet: list[Candidate],
    judgement: Judgement,
    watch: Stopwatch,
    at_ms: int,
) -> LeaderCommand | None:
    """The command for what `decide` finds. Only going back holds whatever has happened since."""
    app, number, index = rollout.app, rollout.number, rollout.modify_index
    if (due := decide(rollout, trials, fleet, judgement, watch, at_ms)) is None:
        return None
    if isinstance(due, Verdict):
        index = index if due.state.is_published else 0
        return EndRollout(
            app=app, number=number, judged_index=index, state=due.state, reason=due.reason
        )
    opens = due.phase == BAKING and rollout.is_last_step and not rollout.is_open
    return AdvanceRollout(
        app=app,
        number=number,
        judged_index=index,
        step=due.step,
        phase=due.phase,
        taken=tuple(due.taken),
        reason=due.held,
        gaps=_final_gaps(rollout, trials, fleet) if opens else None,
    )


def _final_gaps(rollout: Rollout, trials: list[Trial], fleet: list[Candidate]) -> tuple[Gap, ...]:
    """The gaps when all have got the release. Those of the plan about whole profiles stay."""
    taken = (Candidate(each.instance) for each in trials if not each.has_left)
    known = {each.instance.place: each for each in (*fleet, *taken)}
    return (*(each for each in rollout.gaps if not each.count), *gaps_of(known.values()))


def _monotonic_ms() -> int:
    return round(asyncio.get_running_loop().time() * 1000)
