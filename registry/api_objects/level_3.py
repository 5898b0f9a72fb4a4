"""The config server's rows up to feature level 3 (version 0.11), which outlive an upgrade.

Level 3 had no fields for these facts, and kept them in its sentences. This is the only module that
looks into a sentence. `apply` depends on these texts: never change them.
"""

import re
from collections.abc import Iterable
from typing import Final

from registry.api_objects.reasons import Cause, Reason, status_advice
from registry.api_objects.rollouts import State

#: The first feature level that has the fields.
FIELDS_LEVEL: Final = 4

#: Ends the reason why failed files wait.
_RESUME: Final = "`registry release resume`"

_ROLLED_BACK: Final = "it was rolled back"
_ALREADY_SERVED: Final = "it has these files already, and they are now its newest files"
#: The stored reasons of releases without steps.
_CAUSES: Final[dict[str, Cause]] = {
    "there is no earlier release to go back to": "first",
    "it was asked for without a rollout": "immediate",
    "no result changes": "no-change",
    "no instance has a profile that changes": "unused-profiles",
    "no instance is known; nothing will roll this back. If a service with "
    "another name reads it, list that under `services` in the manifest": "no-instance",
    "no serving instance follows changes; "
    "a program may use a value only at its next start": "no-follower",
}
#: The reason of an aborted rollout whose files wait has one of these. The timeline may cut its end.
_WAITING_MARKS: Final = ("`registry release resume", " keeps its earlier files, because ")
#: Begins the reason of a queued rollout that waits for a harmed instance, stored by 0.11 or 0.10.
_HARM: Final = re.compile(r"an instance that (failed with )?release [0-9]+ ")
#: Reasons stored by 0.10 advise `resume` even if the files still have the rolled-back values.
_UNCHECKED_ADVICE: Final = re.compile(
    r"(its files are paused by .*)"
    r"(: revert them, or run|\. To release it, run) `registry release resume[^`]*`$"
)


# Reasons of releases


def text_of(reason: Reason, app: str) -> str:
    """Return the text that level 3 stores for a reason."""
    if reason.cause == "rolled-back":
        return reason.detail or _ROLLED_BACK
    if reason.cause == "already-served":
        return _ALREADY_SERVED
    texts = (text for text, cause in _CAUSES.items() if cause == reason.cause)
    return next(texts, reason.text(app))


def reason_of(state: State, text: str, app: str, *, is_rolled_back: bool = False) -> Reason:
    """Return what a stored text means. With `is_rolled_back`, it may be a person's message."""
    if state is State.ABORTED:
        if is_rolled_back or text == _ROLLED_BACK:
            return Reason("rolled-back", "" if text == _ROLLED_BACK else text)
        if text == _ALREADY_SERVED:
            return Reason("already-served")
        if any(each in text for each in _WAITING_MARKS):
            return Reason("waits", checked_advice(text, app))
    elif state is State.RUNNING and _HARM.match(text):
        return Reason("waits", text)
    elif state in (State.WAITING, State.APPLIED, State.UNTRIED) and text in _CAUSES:
        return Reason(_CAUSES[text])
    return Reason("", text)


def reason_of_entry(state: State, text: str, app: str, sequence: int, has_author: bool) -> Reason:
    """Like `reason_of`, for an entry of the timeline.

    If a client's command begins by aborting a rollout, it is a rollback or a revert. Files that
    wait come after the entry of their new release, or from the leader's queue.
    """
    return reason_of(state, text, app, is_rolled_back=has_author and not sequence)


def checked_advice(text: str, app: str) -> str:
    """Replace the advice of version 0.10, which may release a rolled-back value."""
    return _UNCHECKED_ADVICE.sub(lambda it: f"{it[1]}. {status_advice(app)}", text)


# Instances in a rollout


def is_restart_problem(problem: str) -> bool:
    """Return `Instance.is_restart_problem` for the text of an instance's last failure."""
    return problem.startswith("Restart check")


# Commits and plugins


def failure_in(stop_reason: str) -> str | None:
    """Return `Stop.failure` for the reason of a stop."""
    return stop_reason.rpartition(": ")[0] if stop_reason.endswith(_RESUME) else None


def hidden_value_warnings(warnings: Iterable[str]) -> tuple[str, ...]:
    return tuple(it for it in warnings if it.startswith("an override hides the new value of"))


def plugin_of(description: str) -> str:
    """Return the identity of the plugin that an author's description names, or ""."""
    return description.partition(" ")[0] if description.startswith("plugin:") else ""


def is_secrets_message(message: str, profile: str, version: str) -> bool:
    return message == f"secrets for {profile or 'all profiles'}: {version}"
