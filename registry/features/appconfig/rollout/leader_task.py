"""The leader's task that drives rollouts: it examines each, and proposes the next action.

All waiting times are measured on the leader's monotonic clock, and a new leader restarts them. So
the clocks of two servers are never compared. Time without a leader, in which no failure could be
recorded, does not count.
"""

import asyncio
import logging
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.api_objects.rollouts import State
from registry.errors import NotLeader, RegistryError, StorageError
from registry.features.appconfig.rollout.check_confirmations import ConfirmChecks
from registry.features.appconfig.rollout.commands import (
    AbandonRollout,
    AdvanceRollout,
    EndRollout,
    LeaderCommand,
)
from registry.features.appconfig.rollout.decisions import Ending, Judgement, Stopwatch, decide
from registry.features.appconfig.rollout.fleet import (
    Candidate,
    attesting_nodes,
    read_fleet,
    services_of,
)
from registry.features.appconfig.rollout.judges import Answers, Judges, Question
from registry.features.appconfig.rollout.lease_renewals import Renewals, lease_confirmations
from registry.features.appconfig.rollout.records import RETURNING, Canary, Place, Rollout
from registry.features.appconfig.rollout.rollback_wait import Excuse, Excuses, undone_rollouts
from registry.features.appconfig.rollout.step_plan import forecast, gaps_of
from registry.features.appconfig.rollout.storage import (
    ACTIVITIES,
    TOPIC,
    activity_of,
    attended_rollout,
    canaries_of,
    get_rollout,
    rollout_topic,
)
from registry.features.appconfig.tables.reports import reports_topic
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import is_set_within, task_group
from registry.server.extensions import ServerParts
from registry.server.long_reads import read_on_snapshot
from registry.state.catalog.records import service_topic
from registry.state.indexes import last_indexes
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.members import Member

logger = logging.getLogger("registry.appconfig")

#: After examining a rollout, the leader pauses for `_REST_FACTOR` times as long as that took,
#: within these bounds.
_REST_FACTOR, _REST_MS_MIN, _REST_MS_MAX = 4, 20, 2000
#: The most rollouts that are examined at once, so that a thousand of them delay no other write.
_LOOKS_MAX: Final = 4
#: If a timer fires this much too late, the leader was stalled and may have missed check results. It
#: then restarts the rollout's waiting times.
_LATE_MS_MAX: Final = 5000

_RESTORED: Final = "a snapshot was restored, so its evidence is out of date"


async def run_rollouts(server: ServerParts) -> None:
    """Drive all rollouts until cancelled, with one task for each application with an `Activity`."""
    machine = server.state.machine
    attended = set[str]()
    turn = asyncio.Semaphore(_LOOKS_MAX)

    async def attend(app: str) -> None:
        watch = Stopwatch()  # a rollout that takes over a step also takes over its waiting times
        while rollout := attended_rollout(machine.reader, app):
            async with task_group() as helpers:
                judges = Judges(server, app, rollout.number, helpers)
                await _Attendant(server, app, rollout.number, turn, watch).run(judges, helpers)
                judges.ask(Question())
        attended.remove(app)

    async with task_group() as group:
        while True:
            with machine.topics.waiting((TOPIC,)) as changed:
                began_ms = _monotonic_ms()
                active = await read_on_snapshot(machine.snapshot(), _active_applications)
                for app in sorted(active - attended):
                    attended.add(app)
                    # A failure must not restart the waiting times of other applications.
                    group.create_task(supervise(partial(attend, app)))
                await _rest(_monotonic_ms() - began_ms)
                await changed.event.wait()


def _active_applications(reader: Reader) -> set[str]:
    return {each.app for each in ACTIVITIES.scan(reader)}


async def _rest(worked_ms: int) -> None:
    await asyncio.sleep(min(max(_REST_MS_MIN, worked_ms * _REST_FACTOR), _REST_MS_MAX) / 1000)


class _Look(NamedTuple):
    command: LeaderCommand | None
    topics: tuple[Topic, ...] = ()  # touched when the application's instances change
    question: Question = Question()
    confirmations: Sequence[ConfirmChecks] = ()


class _Attendant:
    def __init__(
        self, server: ServerParts, app: str, number: int, turn: asyncio.Semaphore, watch: Stopwatch
    ) -> None:
        self._server = server
        self._app = app
        self._number = number
        self._watch = watch
        self._turn = turn

    async def run(self, judges: Judges, group: asyncio.TaskGroup) -> None:
        """Drive the rollout until it needs no more work, waking at each change and deadline."""
        machine = self._server.state.machine
        topics = tuple[Topic, ...]()
        renewals = Renewals(machine.topics, group, self._propose)
        while activity_of(machine.reader, self._app).number == self._number:
            with machine.topics.waiting((rollout_topic(self._app), *topics)) as changed:
                async with self._turn:
                    began_ms = _monotonic_ms()
                    members = self._server.members.pool.members()
                    look = partial(self._look, members, judges.answers(changed.event), began_ms)
                    found = await read_on_snapshot(machine.snapshot(), look)
                    worked_ms = _monotonic_ms() - began_ms
                    judges.ask(found.question)
                    renewals.expect(found.confirmations)
                    if found.command is not None:
                        await self._propose(found.command)
                await _rest(worked_ms)
                if found.command is None and found.topics == topics:
                    await self._sleep(changed.event)
                topics = found.topics
        renewals.expect(())
        ended = get_rollout(machine.reader, self._app, self._number)
        if ended is not None and ended.began_index:
            self._server.recorder.count("release.rollouts", result=ended.state.value)
            text = "rollout ended: application=%s release=%d state=%s reason=%r"
            logger.info(text, ended.app, ended.number, ended.state, ended.why.text(ended.app))

    async def _sleep(self, changed: asyncio.Event) -> None:
        due_ms = self._watch.due_ms
        began_ms = _monotonic_ms()
        await is_set_within(changed, None if due_ms is None else (due_ms - began_ms) / 1000)
        if due_ms is not None and _monotonic_ms() > max(due_ms, began_ms) + _LATE_MS_MAX:
            self._watch.begin(_monotonic_ms(), ())

    async def _propose(self, command: LeaderCommand | ConfirmChecks) -> None:
        try:
            await self._server.state.propose(command)
        except NotLeader, StorageError:
            raise
        except RegistryError as error:
            logger.warning("could not advance a rollout: release=%d error=%s", self._number, error)
            await asyncio.sleep(_REST_MS_MAX / 1000)

    def _look(
        self, members: Sequence[Member], answers: Answers, at_ms: int, reader: Reader
    ) -> _Look:
        """Examine the rollout, and find the next command. Runs in the background."""
        rollout = attended_rollout(reader, self._app)
        if rollout is None or rollout.number != self._number:
            return _Look(None)
        judgement = answers.judgement(rollout)
        attesting = attesting_nodes(members)
        command = next_command(reader, rollout, attesting, judgement, self._watch, at_ms)
        topics = (*map(service_topic, services_of(reader, rollout)), reports_topic(self._app))
        if isinstance(command, AbandonRollout):
            return _Look(command, topics)
        confirmations = lease_confirmations(canaries_of(reader, self._app))
        return _Look(command, topics, Question.of(rollout, self._watch), confirmations)


def next_command(
    reader: Reader,
    rollout: Rollout,
    attesting: Collection[str],
    judgement: Judgement,
    watch: Stopwatch,
    at_ms: int,
) -> LeaderCommand | None:
    """Turn the result of `decide` into a command.

    The command is refused if the rollout changes meanwhile, except for a command that rolls the
    release back.
    """
    app = rollout.app
    number = rollout.number
    index = rollout.modify_index
    if activity_of(reader, app).began_index < last_indexes(reader).restore_index:
        return AbandonRollout(app=app, number=number, reason=_RESTORED)
    canaries = canaries_of(reader, app)
    fleet = read_fleet(reader, rollout, attesting)
    excuses = _excuses(reader, rollout, canaries) if rollout.phase == RETURNING else None
    if (due := decide(rollout, canaries, fleet, judgement, watch, at_ms, excuses)) is None:
        return None
    if isinstance(due, Ending):
        index = index if due.state.is_published else 0
        return EndRollout(
            app=app, number=number, judged_index=index, state=due.state, reason=due.reason
        )
    command = AdvanceRollout(
        app=app,
        number=number,
        judged_index=index,
        step=due.step,
        phase=due.phase,
        taken=tuple(due.taken),
        baked=tuple(due.baked),
        freed=tuple(due.freed),
        reason=due.wait_reason,
    )
    return (
        _with_forecast(command, rollout, canaries, fleet)
        if rollout.state is State.RUNNING
        else command
    )


def _excuses(
    reader: Reader, rollout: Rollout, canaries: list[Canary]
) -> dict[Place, Excuse | None]:
    excuses = Excuses(reader, rollout.app, undone_rollouts(reader, rollout.app))
    places = (canary.instance.place for canary in canaries if not canary.runs_release)
    return {place: excuses.of(place, rollout.phase_ms) for place in places}


def _with_forecast(
    command: AdvanceRollout, rollout: Rollout, canaries: list[Canary], fleet: list[Candidate]
) -> AdvanceRollout:
    """Recompute the planned steps and warnings (gaps) for `command`, as instances come and go."""
    steps = forecast(replace(rollout, step=command.step), canaries, fleet)
    taken = (Candidate(each.instance) for each in canaries if not each.has_left)
    known = {each.instance.place: each for each in (*fleet, *taken)}
    unmatched = (each for each in rollout.gaps if not each.count)
    return replace(command, steps=tuple(steps), gaps=(*gaps_of(known.values()), *unmatched))


def _monotonic_ms() -> int:
    return round(asyncio.get_running_loop().time() * 1000)
