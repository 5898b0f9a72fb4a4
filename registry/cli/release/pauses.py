"""Tells the user what to do about an application whose files a rollback has paused."""

from __future__ import annotations

from registry.api_objects.reasons import Reason
from registry.api_objects.release_plans import ReleasePlanObject
from registry.api_objects.releases import ApplicationObject
from registry.cli.command import Invocation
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
