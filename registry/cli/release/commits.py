"""Waits for the result of a git commit, and prints it."""

import math
import re
import sys
import time
from collections import defaultdict
from collections.abc import Collection, Iterator
from fnmatch import fnmatchcase
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.api_objects.commits import (
    COMMIT_PATTERN,
    CommitObject,
    CommitStandingObject,
    CommitState,
)
from registry.cli.command import CommandError, Invocation, fails_as
from registry.cli.on_call import screen
from registry.cli.output import print_json
from registry.cli.release.holds import hold_advice
from registry.cli.release.outcomes import (
    DETAILED_MAX,
    REFUSED,
    ROLLED_BACK,
    UNFINISHED,
    UNTRIED,
    WAIT_S,
    Follower,
    read_applications,
    read_through_outage,
    validate_states,
)
from registry.cli.release.plans import GROUPS_MAX, names_text, resume_text, warn
from registry.cli.responses import decode
from registry.client import ApiError
from registry.values.text.durations import SECOND

#: The exit status if the commit has no result when the time is up.
NO_RESULT: Final = 6
#: Without -timeout, a commit that the servers have not fetched after this time is given up.
_UNSEEN_S: Final = 600
_PATH: Final = "/v1/release/commits"

#: The exit status of each state, and the words after "Commit 5f0c21aa". {} names the applications.
_STATES: Final = {
    CommitState.SERVED: (0, "is served to {}"),
    CommitState.UNSEEN: (NO_RESULT, "is not fetched yet for {}"),
    CommitState.WAITING: (NO_RESULT, "waits for approval for {}"),
    CommitState.QUEUED: (NO_RESULT, "is queued for {}"),
    CommitState.RUNNING: (NO_RESULT, "is being rolled out to {}"),
    CommitState.PAUSED: (NO_RESULT, "is paused for {}"),
    CommitState.WATCHED: (
        NO_RESULT,
        "is served to {} without canaries, and its instances are still being watched",
    ),
    CommitState.UNTRIED: (UNTRIED, "is served to {}, but was not tried on a canary"),
    CommitState.OVERTAKEN: (UNFINISHED, "was overtaken for {}"),
    CommitState.TAKEN_BACK: (ROLLED_BACK, "is not served to {}, after a rollback"),
    CommitState.STOPPED: (REFUSED, "cannot be served to {}"),
}
#: The first that applies counts. UNTRIED is last, because it says that the commit is served.
_PRECEDENCE: Final = (REFUSED, ROLLED_BACK, UNFINISHED, NO_RESULT, UNTRIED, 0)


def wait_for_commit(call: Invocation) -> int:
    """Run `release wait -commit`, and return its exit status. Raises `CommandError`."""
    if not re.fullmatch(COMMIT_PATTERN, call["commit"]):
        raise CommandError("-commit takes at least 4 digits of an id, as from `git rev-parse HEAD`")
    results = [_with_advice(call, each) for each in _wait(call)]
    statuses = _statuses(results)
    status = min(statuses, key=_PRECEDENCE.index, default=0)
    if call.wants_json:
        print_json(msgspec.to_builtins(results))
    else:
        _print_results(call, results, is_success=not status)
    if not results:
        print(
            f"The servers have not fetched commit {call['commit'][:8]}, or the token may not read "
            "it. Check that it is on the followed branch, and see `registry release status`.",
            file=sys.stderr,
        )
    elif NO_RESULT in statuses and not _meets_hold(results):
        print("The time is up. Nothing was cancelled, and you can wait again.", file=sys.stderr)
    return status


def _wait(call: Invocation) -> list[CommitObject]:
    """Show the progress until each application has a result, or the time is up."""
    began_s = time.monotonic()
    parameters = {"commit": call["commit"], "repository": call["repository"] or None}
    index = 0
    wait_s = WAIT_S
    shown: list[str] = []
    while True:
        with fails_as("Error reading the commit"):
            response = read_through_outage(call, _PATH, parameters, index, wait_s)
            found = decode(response.json(), list[CommitObject])
        results = _selected(call, found)
        left_s = began_s + _limit_s(call, results) - time.monotonic()
        if NO_RESULT not in _statuses(results) or _meets_hold(results) or left_s <= 0:
            return results
        lines = [text for each in results for status, text in _lines(each) if status]
        lines = lines or [f"Waiting until the servers fetch commit {call['commit'][:8]}"]
        for line in lines:
            if line not in shown and not call.wants_json:
                screen.say(line)
        sys.stdout.flush()
        shown = lines
        index = response.index
        wait_s = math.ceil(min(left_s, WAIT_S))


def _has_held_files(standing: CommitStandingObject) -> bool:
    """Whether the files are held. A paused rollout has a release instead."""
    return standing.state is CommitState.PAUSED and not standing.release


def _meets_hold(results: list[CommitObject]) -> bool:
    return any(_has_held_files(each) for result in results for each in result.applications)


def _with_advice(call: Invocation, result: CommitObject) -> CommitObject:
    """Ask what to do about held files, since only a commit that changes them stores that."""
    apps = [each.application for each in result.applications if _has_held_files(each)]
    known = read_applications(call, apps[:GROUPS_MAX]) if apps else []
    advice = {each.name: hold_advice(call, each) for each in known if each.held_by}
    standings = [
        replace(each, reason=advice.get(each.application) or each.reason)
        for each in result.applications
    ]
    return replace(result, applications=standings)


def _limit_s(call: Invocation, results: list[CommitObject]) -> float:
    if call["timeout"] is not None:
        return float(call["timeout"] / SECOND)
    states = {each.state for result in results for each in result.applications}
    return _UNSEEN_S if not results or CommitState.UNSEEN in states else math.inf


def _statuses(results: list[CommitObject]) -> set[int]:
    standings = [each for result in results for each in result.applications]
    validate_states((each.state for each in standings), _STATES)
    found = {ROLLED_BACK if _has_held_files(it) else _STATES[it.state][0] for it in standings}
    return found if results else {NO_RESULT}


def _selected(call: Invocation, results: list[CommitObject]) -> list[CommitObject]:
    """Apply -app. Raises `CommandError` if the results cannot answer the question."""
    if len({each.commit for each in results}) > 1:
        raise CommandError(f"Several commits begin with {call['commit']}: give more digits")
    if not call["app"]:
        if any(each.more for each in results):
            raise CommandError(
                "The token may not read all applications of the repository: name yours with -app"
            )
        return results
    for app in call["app"]:
        if results and not any(_only(each, [app]).applications for each in results):
            raise CommandError(f"The commit has no application {app!r} that the token may read")
    return [_only(each, call["app"]) for each in results]


def _only(result: CommitObject, apps: Collection[str]) -> CommitObject:
    """Keep the standings of these applications. A claim such as `web-*` covers unlisted names."""
    unlisted = set(apps).difference(each.application for each in result.applications)
    kept = [
        each
        for each in result.applications
        if each.application in apps
        or any(fnmatchcase(app, each.application or "*") for app in unlisted)
    ]
    return replace(result, applications=kept)


def _reason(standing: CommitStandingObject) -> str:
    if standing.state is CommitState.WAITING:
        return f"somebody else must run `registry release approve {standing.release}`"
    if standing.state is CommitState.PAUSED and standing.release:
        return f"continue its rollout with `registry release resume {standing.application}`"
    return standing.reason


def _lines(result: CommitObject) -> Iterator[tuple[int, str]]:
    """Yield an exit status and a sentence for each state and reason, the worst last."""
    commit = f"Commit {result.commit[:8]} of {result.repository}"
    for state, (status, words) in _STATES.items():
        by_reason: dict[tuple[str, str], list[str]] = defaultdict(list)
        for each in result.applications:
            if each.state is state:
                verb = "is held for {}" if _has_held_files(each) else words
                by_reason[verb, _reason(each)].append(each.application or "all applications")
        for (verb, reason), apps in list(by_reason.items())[:GROUPS_MAX]:
            yield status, f"{commit} {verb.format(names_text(apps))}: {reason}".removesuffix(": ")
    # Only files that have failed before have this state without a release.
    failed = (each for each in result.applications if each.state is CommitState.TAKEN_BACK)
    if waiting := [each.application for each in failed if not each.release]:
        yield NO_RESULT, resume_text(waiting)


def _print_results(call: Invocation, results: list[CommitObject], *, is_success: bool) -> None:
    for result in results:
        for warning in result.warnings:
            warn(warning)
        for status, text in _lines(result):
            screen.say("Success! " * is_success + text, screen.YELLOW if status else "")
        failed = [each for each in result.applications if each.state is CommitState.TAKEN_BACK]
        for each in failed[:DETAILED_MAX]:
            if each.release:
                Follower(call, each.release).print_evidence(each.application)


def print_heads(call: Invocation, app: str = "", repository: str = "") -> None:
    """Print whether the head of each followed branch is served, to all applications or to `app`."""
    try:
        response = call.client.get(_PATH, {"repository": repository or None})
    except ApiError:
        return  # the rest of the status is still worth showing
    for result in decode(response.json(), list[CommitObject]):
        shown = result
        if app:  # the status of one application has explained its hold already
            own = _only(result, [app]).applications
            own = [replace(it, reason="") if _has_held_files(it) else it for it in own]
            shown = replace(result, applications=own)
        for status, text in _lines(shown):
            screen.say(text, screen.YELLOW if status else "")
        for warning in () if app else result.warnings:
            warn(warning)
