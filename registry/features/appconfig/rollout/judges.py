"""Asks the rollout judges of plugins about a step.

Each judge runs in its own task, so that a slow judge does not block the leader's work.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple, cast

from registry.errors import RegistryError
from registry.features.appconfig.rollout.decisions import Judgement, Stopwatch
from registry.features.appconfig.rollout.fleet import read_fleet
from registry.features.appconfig.rollout.records import BAKING, CONFIRMING, Instance, Rollout
from registry.features.appconfig.rollout.storage import attended_rollout, canaries_of
from registry.hooks import RolloutInstance, RolloutJudge, RolloutStep, StepVerdict
from registry.server.extensions import ServerParts
from registry.server.long_reads import read_on_snapshot
from registry.state.catalog.records import get_node, get_service
from registry.storage.store import Reader

#: How long to wait before looking again for a missing judge, which a reload may have added.
MISSING_S: Final = 5.0
#: The most judges that are named in the reason for a promotion.
_NAMED_MAX: Final = 8
_WORST_FIRST: Final = ("fail", "error", "wait", "pass")


class Question(NamedTuple):
    """Identifies the rollout phase that the judges are asked about, to detect outdated answers."""

    judges: tuple[str, ...] = ()
    phase_index: int = 0
    is_baked: bool = False

    @classmethod
    def of(cls, rollout: Rollout, watch: Stopwatch) -> Question:
        if not rollout.judges or rollout.phase not in (BAKING, CONFIRMING):
            return cls()
        since = rollout.phase_index
        is_baked = rollout.phase == CONFIRMING or watch.has_passed(rollout.strategy.bake_ms, since)
        return cls(rollout.judges, since, is_baked)


class Answers(NamedTuple):
    question: Question = Question()
    #: The answer of each judge; None if the judge has no opinion on this application.
    by_judge: Mapping[str, Judgement | None] = {}

    def judgement(self, rollout: Rollout) -> Judgement:
        """Combine the judges' answers. The worst wins, and a missing answer means "wait"."""
        if not rollout.judges:
            return Judgement()
        is_current = self.question.phase_index == rollout.phase_index
        known = {name: it for name, it in self.by_judge.items() if is_current or _is_fail(it)}
        worst = _worst(list(known.values()))
        if worst is not None and worst.verdict != "pass":
            return worst
        if silent := [name for name in rollout.judges if name not in known]:
            return Judgement(
                "wait", rollout.wait_reason or f"the judge {silent[0]} has not answered"
            )
        if not self.question.is_baked:
            return Judgement("wait")
        names = sorted(name for name, each in known.items() if each)[:_NAMED_MAX]
        text = f"the judge{'s' * (len(names) > 1)} {', '.join(names)} passed it"
        return Judgement("pass", text if names else "")


def _is_fail(found: Judgement | None) -> bool:
    return found is not None and found.verdict == "fail"


def _worst(found: list[Judgement | None]) -> Judgement | None:
    given = [each for each in found if each is not None]
    return min(given, key=lambda it: (_WORST_FIRST.index(it.verdict), it), default=None)


class Judges:
    """Polls the plugins' judges about one rollout, and keeps their latest answers."""

    def __init__(
        self, server: ServerParts, app: str, number: int, group: asyncio.TaskGroup
    ) -> None:
        self._server = server
        self._app = app
        self._number = number
        self._group = group
        self._tasks: list[asyncio.Task[None]] = []
        self._answers = Answers()
        self._changed = asyncio.Event()

    def answers(self, changed: asyncio.Event) -> Answers:
        """Return the answers so far. `changed` is set when they next change."""
        self._changed = changed
        return self._answers

    def ask(self, question: Question) -> None:
        """Start polling the judges about a new phase.

        Earlier answers are dropped, except "fail".
        """
        if question == self._answers.question:
            return
        for task in self._tasks:
            task.cancel()
        failed = {name: it for name, it in self._answers.by_judge.items() if _is_fail(it)}
        self._answers = Answers(question, failed)
        self._tasks = [self._group.create_task(self._ask(it, question)) for it in question.judges]

    async def _ask(self, name: str, question: Question) -> None:
        while True:
            judge = next((it for it in self._server.plugins().judges if it.name == name), None)
            if judge is None:
                self._note(name, Judgement("error", f"the judge {name} is missing on the leader"))
            else:
                await self._ask_once(judge, question)
            await asyncio.sleep(judge.interval_s if judge else MISSING_S)

    async def _ask_once(self, judge: RolloutJudge, question: Question) -> None:
        read = partial(_step, self._app, self._number, question)
        if step := await read_on_snapshot(self._server.state.machine.snapshot(), read):
            self._note(judge.name, await _judgement(judge, step))

    def _note(self, name: str, found: Judgement | None) -> None:
        question, old = self._answers
        if (new := {**old, name: found}) != old and not _is_fail(old.get(name)):
            self._answers = Answers(question, new)
            self._changed.set()


async def _judgement(judge: RolloutJudge, step: RolloutStep) -> Judgement | None:
    who = f"the judge {judge.name}"
    try:
        # `isolate_judge` has wrapped the function, and adds the context.
        ask = cast("Callable[[RolloutStep], Awaitable[StepVerdict | None]]", judge.judge)
        found = await ask(step)
    except RegistryError:  # hide the error's text: all readers of the release see the reason
        return Judgement("error", f"{who} cannot answer: see `registry plugins info` on the leader")
    if found is None or found.result == "pass":
        return None if found is None else Judgement()
    text = f"{who} {'failed it' if found.result == 'fail' else 'cannot tell yet'}: {found.reason}"
    return Judgement(found.result, text.removesuffix(": "))


def _step(app: str, number: int, question: Question, reader: Reader) -> RolloutStep | None:
    """Describe the current step for the judges. Runs in the background.

    Returns None if the rollout has moved on, or if no instance has the release.
    """
    rollout = attended_rollout(reader, app)
    if rollout is None or (rollout.number, rollout.phase_index) != (number, question.phase_index):
        return None
    canaries = canaries_of(reader, app)
    taken = {each.instance.place for each in canaries}
    own = [each.instance for each in canaries if each.number == number and not each.has_left]
    fleet = () if rollout.is_open else read_fleet(reader, rollout)
    healthy = (each.instance for each in fleet if each.is_serving)
    step = RolloutStep(
        release=number,
        application=app,
        step=rollout.step + 1,
        steps=rollout.steps,
        instances=tuple(_described(reader, own)),
        others=tuple(_described(reader, [it for it in healthy if it.place not in taken])),
        began_ms=rollout.began_ms,
        since_ms=rollout.ready_ms,
        is_baked=question.is_baked,
    )
    return step if step.instances else None


def _described(reader: Reader, instances: list[Instance]) -> Iterator[RolloutInstance]:
    for each in instances:
        node = get_node(reader, each.node)
        service = get_service(reader, each.node, each.id)
        if node is not None and service is not None:
            yield RolloutInstance(
                node=each.node,
                id=each.id,
                service=each.service,
                address=service.address or node.address,
                port=service.port,
                tags=tuple(service.tags or ()),
                meta=dict(service.meta or {}),
                profiles=each.profiles or (),
            )
