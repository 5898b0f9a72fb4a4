"""Why a release has its state: the causes that code reads, and the sentences that people read.

The state stores a `Cause` and a detail. The sentence is made when it is shown, so its words can
change without a feature level. No code looks into a sentence or a detail.
"""

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

from registry.api_objects.release_plans import RollbackChoiceObject
from registry.api_objects.rollouts import State
from registry.enums import OpenEnum

#: Servers store these, so a new cause needs a feature level. Without a cause, the detail is the
#: whole reason, such as what the leader has observed, or the message of a `promote`.
Cause = OpenEnum[Literal[
    "", "rolled-back", "rejected", "already-served",
    # Why a release has no steps
    "first", "immediate", "rollback", "removal", "no-change", "unused-profiles", "no-instance",
    "no-follower", "left-untried",
    # Why files wait
    "paused", "paused-with-value", "paused-uncertain", "failed-before", "harm-lasts", "waits",
]]  # fmt: skip

NEXT_START: Final = "a program may need a restart to use the new values"

_HOLD: Final = "{app} keeps its earlier files, because new files are held after {detail}"
_FAILURE: Final = "its files have the values of release {detail}, which was rolled back"
_REFUSED: Final = (
    "still have a rolled-back value, so `registry release resume` refuses them. "
    "`registry release status {app}` shows what to correct"
)

#: The causes of files that wait, and that no instance has got. They name no setting, because a
#: token that may only approve or roll back can read them.
_WAITING: Final[dict[Cause, str]] = {
    "paused": _HOLD + ". If the new files are right, release them with "
    "`registry release resume {app}`",
    "paused-with-value": f"{_HOLD}. The new files {_REFUSED}",
    "paused-uncertain": f"{_HOLD}. The new files may {_REFUSED}",
    "failed-before": _FAILURE + ": revert them, or run `registry release resume`",
    "harm-lasts": "an instance that failed with release {detail} is still down: repair or replace "
    "it, or run `registry release resume {app}`",
    "waits": "{detail}",  # an earlier version has stored only the sentence
}
SENTENCES: Final[dict[Cause, str]] = {
    "rolled-back": "{detail}",  # the message of the rollback
    "rejected": "{detail}",  # likewise
    # The rollout only records the served files as the newest files. It is stored as aborted,
    # because no other state leaves the instances and a running rollout alone.
    "already-served": "it has these files already, and they are now its newest files",
    "first": "a first release needs no rollout",
    "immediate": "-now skips the rollout, so no health check can roll it back",
    "rollback": "it is a rollback to the configuration of release {detail}",
    "removal": "the application is removed",
    "no-change": "it changes no value, so it needs no rollout",
    "unused-profiles": "it changes only profiles that no instance uses, so it needs no rollout",
    "no-instance": "no instance is registered, so no health check can roll it back. "
    "If a service reads it without reports, list that under `services` in the manifest",
    "no-follower": f"no healthy instance is known to reload its configuration; {NEXT_START}",
    "left-untried": "no healthy instance was known to reload its configuration, and {detail} of "
    "the instances left after getting the release. If it made them exit, run "
    "`registry release rollback {app}`",
    **_WAITING,
}


class Reason(NamedTuple):
    """A cause, and the part of its sentence that varies, such as the number of a release."""

    cause: Cause = ""
    detail: str = ""

    def text(self, app: str) -> str:
        """Return the sentence for this application."""
        return SENTENCES.get(self.cause, "{detail}").format(app=app, detail=self.detail)

    def shown_state(self, state: State) -> State:
        """Return the state that users see for this stored state."""
        return State.APPLIED if self.cause == "already-served" else state

    def holds_files(self, state: State) -> bool:
        """Whether a release in this stored state has files that wait, so no instance has them."""
        return state in (State.RUNNING, State.ABORTED) and self.cause in _WAITING


def hold_text(app: str, held_by: str) -> str:
    return _HOLD.format(app=app, detail=held_by)


def still_held_text(app: str, held_by: str) -> str:
    return f"new files are still held after {held_by}, until `registry release resume {app}`"


def failure_text(number: int) -> str:
    return _FAILURE.format(detail=number)


def status_advice(app: str) -> str:
    command = f"`registry release status {app or 'APP'}`"
    return f"{command} shows what to do"


_CHOICES: Final = {
    "served": "undo the served release",
    "running": "end the rollout of release",
    "waiting": "reject the waiting release",
}


def choices_text(app: str, choices: Iterable[RollbackChoiceObject]) -> str:
    """Return one sentence with the command for each release that a rollback can name."""
    return " ".join(
        f"To {_CHOICES[each.state]} {each.release}, run "
        f"`registry release rollback {app} -release={each.release}`."
        for each in choices
    )


def other_rollout_text(app: str, named: int, running: int) -> str:
    return (
        f"{app} is rolling out release {running}, not {named}, so nothing was changed: review it "
        f"with `registry release diff {running}`"
    )
