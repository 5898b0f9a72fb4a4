"""Replay cases to their last step, to compare two servers that both differ from the recordings.

An agent of another version than the recorded one lacks a field here and an endpoint there. A plain
replay ends a case at the first such step, and says nothing about the later ones.
"""

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from conformance import replay
from support.runs.campaign import IS_CAMPAIGN

Case = dict[str, Any]
Step = dict[str, Any]

#: A client agent of Consul puts this before the text of each error that comes from a server.
_RELAYED = b"rpc error making call: "
_UNANSWERED = re.compile("status:|no response:")


@dataclass(frozen=True, slots=True)
class Outcome:
    """How the response of a step differs from each acceptable one: the recorded one comes first."""

    label: str
    differences: Sequence[Sequence[str]]

    @property
    def passed(self) -> bool:
        return not all(self.differences)

    @property
    def is_answered(self) -> bool:
        """Whether there was a response, and its status is an acceptable one."""
        return not all(any(map(_UNANSWERED.match, lines)) for lines in self.differences)

    def is_as_good_as(self, other: Outcome) -> bool:
        """Return whether `other` has each of these differences too, or does not get this far."""
        if self.is_answered and not other.is_answered:
            return True
        others = {_general(line) for lines in other.differences for line in lines}
        return any(set(map(_general, lines)) <= others for lines in self.differences)


def shortfalls(ours: Sequence[Outcome], theirs: Sequence[Outcome]) -> Iterator[str]:
    """Describe each step of a case in which `ours` is not as good as `theirs`."""
    pairs = list(zip(ours, theirs, strict=True))
    if any(not our.is_answered and not their.is_answered for our, their in pairs):
        pairs.pop()  # with a write missing on both sides, the indexes are not the recorded ones
    for number, (our, their) in enumerate(pairs, 1):
        if not our.is_as_good_as(their):
            lines = [f"ours:   {line}" for line in our.differences[0]]
            lines += [f"theirs: {line}" for line in their.differences[0] or ["as recorded"]]
            yield "\n    ".join([f"step {number} ({our.label})", *lines])


def summary(cases: Mapping[str, Sequence[Outcome]]) -> str:
    """Return how many cases and steps have passed."""
    passed = [[outcome.passed for outcome in outcomes] for outcomes in cases.values()]
    steps = [step for case in passed for step in case[:-1]]
    return f"{sum(map(all, passed))} of {len(passed)} cases, {sum(steps)} of {len(steps)} steps"


def _general(difference: str) -> str:
    """Remove what differs between two runs: ids, indexes, ports and times."""
    if counts := re.match(r"status: .*|.*? item\(s\)[a-z ]*, got \d+", difference):
        return counts[0]  # without the items, whose order may be random
    difference = difference.partition(', got "{')[0]  # a whole object may have hashes
    return re.sub(r"\d+", "0", re.sub(replay.UUID_RE, "id", difference))


class EveryStep(replay.CaseRun):
    """A run of a recorded case. A step may also respond as the same step of `departed` expects."""

    def __init__(self, runner: replay.Runner, case: Case, departed: Case) -> None:
        super().__init__(runner, None, case)
        self._departed = departed

    def outcomes(self) -> list[Outcome]:
        """Return an outcome for each step, and a last one for the order of the indexes."""
        outcomes = []
        try:
            for step, departed in zip(self.case["steps"], self._departed["steps"], strict=True):
                self._variants = [step] if departed == step else [step, departed]
                if departed != step and departed.get("expect", {}).get("status") == 400:
                    # A client agent of Consul passes on the text of a refusal, but with 500.
                    self._variants.append(
                        departed | {"expect": departed["expect"] | {"status": 500}}
                    )
                label = step.get("do") or " ".join(map(str, next(iter(step.items()))))
                outcomes.append(Outcome(label, self._differences(step)))
            return [*outcomes, Outcome("index order", [self.order_problems()])]
        finally:
            self.cleanup()

    def _differences(self, step: Step) -> list[list[str]]:
        self._judged = None
        try:
            replay.fill_deep(step.get("only"), self.ctx)
            found = self.step(step)
        except (KeyError, OSError) as error:  # a KeyError names what an earlier step did not save
            return [[f"no response: {error!r}"]]
        return self._judged or [found]

    def finish(self, step, resp):
        resp.body = resp.body.replace(_RELAYED, b"")
        trials = [self.ctx.fork() for _ in self._variants]
        self._judged = [_judge(*each, resp) for each in zip(self._variants, trials, strict=True)]
        best = min(range(len(trials)), key=lambda at: len(self._judged[at]))
        self.ctx.adopt(trials[best])
        return self._judged[best]

    def eventually(self, step):
        began = time.monotonic()
        before = self.ctx
        while True:
            self.ctx = before.fork()
            resp = self.send(step)
            resp.took = time.monotonic() - began
            found = self.finish(step, resp)
            if not found or resp.took > step.get("eventually", 10):
                return found
            time.sleep(0.1)


def _judge(step: Step, ctx: replay.Vars, resp: replay.Response) -> list[str]:
    """Return the differences of a response, and save from it what later steps need."""
    found = [] if replay.until_met(step, resp, ctx) else [f"never reached {step['until']}"]
    took = {key: s for key, s in step.get("took", {}).items() if key == "min" or IS_CAMPAIGN}
    found += replay.compare(step, resp, ctx) + replay.check_time({"took": took}, resp)
    try:
        replay.save_vars(step, resp, ctx)
    except replay.Failure as error:
        return [*found, str(error)]
    return found + replay.check_relations(step, ctx)
