"""Tells the user what to do about an application whose files a rollback has paused."""

from __future__ import annotations

from collections.abc import Iterable

from registry.api_objects.reasons import Reason
from registry.api_objects.release_plans import ReleasePlanObject
from registry.api_objects.releases import ApplicationObject
from registry.cli.command import Invocation
from registry.cli.on_call import screen
from registry.cli.responses import decode
from registry.errors import RegistryError


def pause_advice(call: Invocation, app: str) -> str:
    """Return the cause of the pause and the next step, or "" if the servers do not tell them.

    The plan of a `resume` compares the newest files with the rolled-back values.
    """
    try:
        found = call.client.get("/v1/release/applications", {"app": app}).json()
        paused_by = "".join(each.paused_by for each in decode(found, list[ApplicationObject]))
        if not paused_by:
            return ""
        answer = call.client.put("/v1/release/plan", json_body={"Resume": app}).json()
    except RegistryError:  # the token may not plan, or the newest files are broken
        return ""
    plan = decode(answer, ReleasePlanObject)
    return plan.stopped[0].reason if plan.stopped else Reason("paused", paused_by).text(app)


def print_guards(apps: Iterable[ApplicationObject]) -> None:
    """Warn that rolled-back values stay blocked, although `resume` has ended the pause."""
    for each in (it for it in apps if it.guarded_by and not it.paused_by):
        screen.say(
            f"Files of {each.name} wait again if they have a value that {each.guarded_by} took "
            "back. Reverting only its correction would bring that rolled-back value back: correct "
            "it again, or return to the files that are served.",
            screen.YELLOW,
        )
