"""Sends a request for a release, and prints its plan and its result."""

from collections import defaultdict
from typing import Any

from registry.api_objects.release_plans import (
    ReleaseOutcomeObject,
    ReleasePlanObject,
)
from registry.cli.command import (
    Invocation,
    without_unset,
)
from registry.cli.on_call import screen
from registry.cli.output import print_json
from registry.cli.release.outcomes import (
    REFUSED,
    ROLLED_BACK,
    Follower,
    current_text,
    read_applications,
    statuses_of,
    was_rejected,
)
from registry.cli.release.plans import names_text, print_plan, print_stopped
from registry.cli.release.rollouts import (
    put,
)
from registry.cli.release.values import exact_json
from registry.cli.responses import Decoded
from registry.values.text.goflags import switch

DETACH = switch("detach", "Do not wait for the end of the rollout.")


def send(call: Invocation, action: str, body: dict[str, Any]) -> object:
    path = f"/v1/release/{action}"
    return exact_json(put(call, f"{action} the release", path, json_body=without_unset(body)))


def review(call: Invocation, found: ReleasePlanObject) -> None:
    if not call.wants_json:
        print_plan(found, lists_all_files=False)


def apply_plan(call: Invocation, body: dict[str, Any]) -> Decoded[ReleaseOutcomeObject]:
    return Decoded(send(call, "apply", body), ReleaseOutcomeObject)


def report(
    call: Invocation, answer: Decoded[ReleaseOutcomeObject], *, waits: bool, status: int = 0
) -> int:
    """Print the result for each application, after its rollout if `waits`.

    Return the exit status. `status` is that of a problem which the caller has found.
    """
    outcome = answer.value
    statuses = {ROLLED_BACK if it.kind == "withdrawn" else REFUSED for it in outcome.stopped}
    statuses |= {status} - {0}
    # Group the applications by release number. If the same files were applied before, some are
    # still in the rollout of that earlier release.
    by_release: dict[int, dict[str, Any]] = defaultdict(dict)
    for planned, as_json in zip(outcome.applications, answer.json["Applications"], strict=True):
        if planned.action != "ends":
            by_release[planned.release][planned.application] = as_json
    results = []
    for number, json_by_app in sorted(by_release.items()):
        follower = Follower(call, number, json_by_app)
        standings = follower.standings(follower.wait(["running"] if waits else []).value)
        for each in standings:
            json_by_app[each.application] |= {"State": each.state, "Reason": each.reason}
        statuses |= statuses_of(standings)
        results.append((follower, standings))
    if call.wants_json:
        print_json(answer.json)
    else:
        _print_without_rollouts(call, outcome, is_success=not statuses)
        for follower, standings in results:
            follower.print_results(standings, is_success=not statuses)
    print_stopped(outcome)
    return min(statuses, default=0)


def _print_without_rollouts(
    call: Invocation, outcome: ReleaseOutcomeObject, *, is_success: bool
) -> None:
    """Print the parts of the outcome that have no rollout to follow."""
    success = "Success! " * is_success
    apps = outcome.applications
    if ended := [each for each in apps if each.action == "ends"]:
        words = "replaced" if ended[0].state == "replaced" else "rolled back"
        if was_rejected(call, outcome.undoes or ended[0].release, ended[0].application):
            words = "rejected"
        names = [each.application for each in ended]
        current = current_text(names, read_applications(call, names))
        screen.say(f"{success}{current} The unfinished release was {words}")
    elif outcome.number and all(each.release != outcome.number for each in apps):
        result = "is served. No known application gets another value, so it has no rollout."
        if stopped := [each.application for each in outcome.stopped]:
            result = f"is stored, but not served to {names_text(stopped)}."
        screen.say(f"{success}Release {outcome.number} of {outcome.repository} {result}")
    if not (outcome.number or apps or outcome.stopped):
        print("No changes.")
