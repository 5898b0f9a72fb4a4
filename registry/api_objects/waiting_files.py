"""The stored reasons why files wait, and how they are shown.

All servers of one feature level must store the same bytes. So a stored text stays as it is, and
`shown_state` and `shown_reason` give it today's words. No other code may look into a reason.
"""

import re
from typing import Final

from registry.api_objects.reason_texts import reworded
from registry.api_objects.rollouts import State

#: The reason of a rollout that only records the served files as the newest files. It is stored as
#: aborted, because no other state leaves the instances and a running rollout alone.
ALREADY_SERVED: Final = "it has these files already, and they are now its newest files"
#: The warning in the plan of a `resume` that needs no `-force`.
NOTHING_ROLLED_BACK: Final = "the newest files have no rolled-back value"

#: The reason of each rollout whose files wait has one of these. The timeline may cut off its end.
_WAITING_MARKS: Final = ("`registry release resume", " keeps its earlier files, because ")
#: Version 0.10 advised `resume` without comparing the files with the rolled-back values.
_UNCHECKED_ADVICE: Final = re.compile(
    r"(its files are paused by .*)"
    r"(: revert them, or run|\. To release it, run) `registry release resume[^`]*`$"
)


def files_wait(state: str, reason: str) -> bool:
    """Whether a stored state and reason describe files that wait, and that no instance has got."""
    return state in (State.RUNNING, State.ABORTED) and any(it in reason for it in _WAITING_MARKS)


def shown_state(state: State, reason: str) -> State:
    return State.APPLIED if reason == ALREADY_SERVED else state


def shown_action(action: str, reason: str) -> str:
    """Like `shown_state`, for an entry of the timeline."""
    return shown_state(State.ABORTED, reason).value if action == State.ABORTED else action


def shown_reason(reason: str, app: str = "") -> str:
    return _UNCHECKED_ADVICE.sub(lambda it: f"{it[1]}. {status_advice(app)}", reworded(reason))


def status_advice(app: str) -> str:
    command = f"`registry release status {app or 'APP'}`"
    return f"{command} shows whether they still have a rolled-back value, and what to do"


def shown_cause(paused_by: str) -> str:
    return re.sub("^the rollback of ", "a rollback by ", paused_by)


def pause_text(app: str, paused_by: str) -> str:
    return f"{app} keeps its earlier files, because {shown_cause(paused_by)} has paused new files"


def resume_advice(app: str) -> str:
    return (
        "The new files have no rolled-back value: to release them, run "
        f"`registry release resume {app}`"
    )
