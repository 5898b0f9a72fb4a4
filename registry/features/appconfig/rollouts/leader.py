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
from registry.features.appconfig.rollouts.choosing import grouped
from registry.features.appconfig.rollouts.commands import (
    AbortRollout,
    AdvanceRollout,
    PromoteRollout,
    RolloutCommand,
)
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
from registry.features.appconfig.rollouts.records import BAKING, Gap, Rollout, Trial
from registry.features.appconfig.rollouts.renewals import Renewals, lease_confirmations
from registry.features.appconfig.rollouts.storage import (
    TOPIC,
    rollout_topic,
    running_numbers,
    running_rollout,
    trials_of,
)
from registry.features.appconfig.store.releases import ABORTED, PROMOTED, get_release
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
    machine, attended = server.state.machine, set[int]()

    async def attend(number: int) -> None:
        judges = Judges(server, number, group)
        await _Attendant(server, number).run(judges, group)
        judges.ask(Question())
        attended.remove(number)

    async with task_group() as group:
        while True:
            with machine.topics.waiting((TOPIC,)) as changed:
                for number in sorted(set(running_numbers(machine.reader)) - attended):
                    attended.add(number)
                    group.create_task(attend(number))
                await changed.event.wait()


class _Look(NamedTuple):
    command: RolloutCommand | None
    topics: tuple[Topic, ...] = ()  # of its fleet
    question: Question = Question()
    confirmations: Sequence[ConfirmChecks] = ()


class _Attendant:
    def __init__(self, server: ServerParts, number: int) -> None:
        self._server, self._number, self._watch = server, number, Stopwatch()

    async def run(self, judges: Judges, group: asyncio.TaskGroup) -> None:
        """Run until the rollout has ended. Sleeps until it changes or something is due."""
        machine, topics = self._server.state.machine, tuple[Topic, ...]()
        renewals = Renewals(machine.topics, group, self._propose)
        while self._number in running_numbers(machine.reader):
            with machine.topics.waiting((rollout_topic(self._number), *topics)) as changed:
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
        if (release := get_release(machine.reader, self._number)) is not None:
            self._server.recorder.count("release.rollouts", result=release.state)
            result = {PROMOTED: "rolled out", ABORTED: "rolled back"}.get(release.state, "ended")
            logger.info("release %s: release=%d reason=%r", result, self._number, release.reason)

    async def _sleep(self, changed: asyncio.Event) -> None:
        due_ms, began_ms = self._watch.due_ms, _monotonic_ms()
        await is_set_within(changed, None if due_ms is None else (due_ms - began_ms) / 1000)
        if due_ms is not None and _monotonic_ms() > max(due_ms, began_ms) + _LATE_MS_MAX:
            self._watch = Stopwatch()

    async def _propose(self, command: RolloutCommand | ConfirmChecks) -> None:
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
        if (rollout := running_rollout(reader, self._number)) is None:
            return _Look(None)
        if rollout.create_index < last_indexes(reader).restore_index:
            return _Look(AbortRollout(number=self._number, reason=_RESTORED))
        attesting, targets = attesting_nodes(members), rollout.targets
        fleet = [it for each in targets for it in read_fleet(reader, each, attesting, now_ms())]
        services = (service_topic(name) for each in targets for name in services_of(reader, each))
        topics = (*services, *(reports_topic(each.app) for each in targets))
        trials = trials_of(reader, rollout)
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
) -> RolloutCommand | None:
    """The command for what `decide` finds. Only an abort holds whatever has happened since."""
    number, index = rollout.number, rollout.modify_index
    if (due := decide(rollout, trials, fleet, judgement, watch, at_ms)) is None:
        return None
    if isinstance(due, Verdict):
        if due.promotes:
            return PromoteRollout(number=number, reason=due.reason, judged_index=index)
        return AbortRollout(number=number, reason=due.reason, culprit=due.culprit)
    opens = due.phase == BAKING and rollout.is_last_step and not rollout.is_open
    return AdvanceRollout(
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
    known = {(each.instance.app, each.instance.place): each for each in (*fleet, *taken)}
    by_application = grouped(known.values(), lambda each: each.instance.app)
    counted = (gap for app, own in by_application.items() for gap in gaps_of(app, own))
    return (*(each for each in rollout.gaps if not each.count), *counted)


def _monotonic_ms() -> int:
    return round(asyncio.get_running_loop().time() * 1000)
