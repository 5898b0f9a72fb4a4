"""Converts between the config server's fields and the forms of feature level 3 (version 0.11).

Level 3 has no fields for these facts, and keeps them in its sentences. This is the only module that
looks into a sentence. It reads the rows, log entries and answers that lack the fields, and it gives
new ones the old form while an upgrade is open. `apply` depends on these texts: never change them.
"""

import re
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

from registry.api_objects.reasons import Cause, Reason, status_advice
from registry.api_objects.rollouts import State
from registry.errors import ServerTooOld

T = TypeVar("T")
_Command = TypeVar("_Command", bound=msgspec.Struct)

#: The first feature level that has the fields.
FIELDS_LEVEL: Final = 4

#: Ends the reason why failed files wait. It is also the `source` of a resumed release.
RESUME: Final = "`registry release resume`"

_ROLLED_BACK: Final = "it was rolled back"
_ALREADY_SERVED: Final = "it has these files already, and they are now its newest files"
#: The stored reasons of releases without steps.
_TEXTS: Final[dict[Cause, str]] = {
    "first": "there is no earlier release to go back to",
    "immediate": "it was asked for without a rollout",
    "no-change": "no result changes",
    "unused-profiles": "no instance has a profile that changes",
    "no-instance": "no instance is known; nothing will roll this back. "
    "If a service with another name reads it, list that under `services` in the manifest",
    "no-follower": "no serving instance follows changes; "
    "a program may use a value only at its next start",
}
_CAUSES: Final = {text: cause for cause, text in _TEXTS.items()}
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
    return _TEXTS.get(reason.cause) or reason.text(app)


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
    return stop_reason.rpartition(": ")[0] if stop_reason.endswith(RESUME) else None


def hidden_value_warnings(warnings: Iterable[str]) -> tuple[str, ...]:
    return tuple(it for it in warnings if it.startswith("an override hides the new value of"))


def plugin_of(description: str) -> str:
    """Return the identity of the plugin that an author's description names, or ""."""
    return description.partition(" ")[0] if description.startswith("plugin:") else ""


def is_secrets_message(message: str, profile: str, version: str) -> bool:
    return message == f"secrets for {profile or 'all profiles'}: {version}"


# Requests


async def write_in_either_form(
    write: Callable[[_Command], Awaitable[T]], command: _Command, **old_fields: object
) -> T:
    """Write a command. While an upgrade is open, write it with `old_fields` instead."""
    try:
        return await write(command)
    except ServerTooOld:  # nothing was executed
        if (old := replace(command, **old_fields)) == command:
            raise
        return await write(old)


def old_proposal(proposal: Any) -> Any:
    """Return a `Proposal` of level 3, in which a `resume` borrows the fields of an upload."""
    if not proposal.resumed:
        return proposal
    borrowed = {"only": (proposal.resumed,), "is_retry": True, "takes_over": proposal.is_forced}
    return replace(proposal, resumed="", is_forced=False, **borrowed)


def new_proposal(proposal: Any) -> Any:
    """The inverse of `old_proposal`."""
    if not (proposal.is_retry and proposal.only and not proposal.upload):
        return proposal
    cleared = {"only": (), "is_retry": False, "takes_over": False}
    return replace(proposal, resumed=proposal.only[0], is_forced=proposal.takes_over, **cleared)
