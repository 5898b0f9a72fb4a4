"""Tells the user what to do about an application whose files are held."""

from registry.api_objects.reasons import Reason, hold_text, still_held_text
from registry.api_objects.release_plans import ReleasePlanObject
from registry.api_objects.releases import ApplicationObject
from registry.cli.command import Invocation
from registry.cli.responses import decode
from registry.errors import RegistryError


def hold_advice(call: Invocation, held: ApplicationObject) -> str:
    """Return the cause of the hold and the next step, which the plan of a `resume` tells."""
    app = held.name
    if (plan := _plan_of(call, {"Resume": app})) is None:
        return f"{hold_text(app, held.held_by)}. `registry release plan` checks the new files"
    if plan.stopped:
        return plan.stopped[0].reason
    if not plan.applications:
        return f"{app} has its newest files, but {still_held_text(app, held.held_by)}"
    if plan.applications[0].action == "continues" and not held.hold_cause:
        return f"The hold of {app} ends when its resumed files are served"
    return Reason("paused", held.held_by).text(app)


def has_newer_correction(call: Invocation, held: ApplicationObject) -> bool:
    """Whether files have come since the last `resume`, and this `resume` may release them."""
    if not (held.guarded_by and held.hold_cause):
        return False
    plan = _plan_of(call, {"Resume": held.name, "Force": call["force"]})
    return plan is not None and bool(plan.applications)


def _plan_of(call: Invocation, body: dict[str, object]) -> ReleasePlanObject | None:
    try:
        answer = call.client.put("/v1/release/plan", json_body=body).json()
    except RegistryError:  # the token may not plan, or the newest files are broken or missing
        return None
    return decode(answer, ReleasePlanObject)
