"""Waits for a release, and tells what became of it for each application.

A *standing* is the state of a release for one application, as `/v1/release/state` has it.
"""

from __future__ import annotations

import random
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from datetime import UTC, datetime
from typing import Any, Final

from registry.cli.command import CommandError, Invocation, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.releases import state_of, state_text
from registry.cli.output import replace_line
from registry.cli.release.plans import GROUPS_MAX, names_text, print_gaps
from registry.client import ApiError, key_path
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s

#: Exit statuses. If several apply, the lowest counts. Status 2 is taken: it means that a plan has
#: changes.
REFUSED, TAKEN_BACK, UNFINISHED, UNTRIED = 1, 3, 4, 5

#: Release state -> the exit status, and the words after "Release 7". {} names the applications.
_STATES: Final = {
    "waiting": (UNFINISHED, "waits for approval for {}"),
    "running": (0, "is being rolled out to {}"),
    "paused": (UNFINISHED, "is paused for {}"),
    "applied": (0, "was applied to {}"),
    "promoted": (0, "is rolled out to {}"),
    "untried": (UNTRIED, "is served to {}, but untried"),
    "failed": (TAKEN_BACK, "failed, and was taken back from {}"),
    "unconfirmed": (TAKEN_BACK, "was taken back from {} (could not tell)"),
    "aborted": (TAKEN_BACK, "was taken back from {}"),
    "withdrawn": (TAKEN_BACK, "was served to {}, and later rolled back"),
    "replaced": (UNFINISHED, "was replaced for {}"),
    "removed": (0, "has removed {}"),
}
_NEXT_STEPS: Final = {
    "waiting": "Somebody else must run `registry release approve {number}`.",
    "running": "Follow it with `registry release wait {number}`.",
    "paused": "Continue it with `registry release resume {app}`.",
    "untried": "A mistake may show only later. If the program reads only at its start, run it "
    "under `registry appconfig exec` to have its releases tried.",
    "failed": "Revert the change. If the cause lay elsewhere, fix that and apply with -retry.",
    "unconfirmed": "`registry release status {app}` shows what the instances report. If they only "
    "need more time, apply with -retry and a longer -timeout.",
    "replaced": "`registry release list -app={app}` shows the later release.",
}
_PHASES: Final = {
    "starting": "waiting for the instances and their checks",
    "baking": "watching health",
    "confirming": "waiting for a final result of each check",
}

_WAIT_S: Final = 60
#: The command gives up when the agent or the servers have been away for this long.
_OUTAGE_S: Final = 300
#: The most applications for which instances are listed.
_DETAILED_MAX: Final = 3
_INSTANCES_MAX: Final = 5


def statuses_of(standings: Iterable[Any]) -> set[int]:
    """Return the non-zero exit statuses for a release's per-application states."""
    return {_STATES[state_of(each)][0] for each in standings} - {0}


def progress_text(rollout: Any) -> str:
    """One line about an unfinished rollout."""
    app, number = rollout["Application"], rollout["Release"]
    if rollout["State"] == "waiting":
        asker = f" (asked by {rollout['RequestedBy']})" if rollout["RequestedBy"] else ""
        return f"{app} waits for `registry release approve {number}`{asker}"
    states = [each["State"] for each in rollout["Steps"]]
    text: str = app
    if "current" in states:
        text += f", step {states.index('current') + 1} of {len(states)}"
    if rollout["Paused"]:
        return f"{text}: paused until `registry release resume {app}`"
    if rollout["Held"]:
        return f"{text}: held: {rollout['Held']}"
    text += f": {_PHASES.get(rollout['Phase'], rollout['Phase'])}"
    text += f" (now on {screen.counted(rollout['Taken'], 'instance')})"
    if failing := [each for each in rollout["Instances"] if each["Health"] == "critical"]:
        text += f", {failing[0]['Instance']} is critical"
    return text


class Follower:
    """Follows the progress of one release. Its methods raise `CommandError`."""

    def __init__(self, call: Invocation, number: int, apps: Collection[str] = ()) -> None:
        """With `apps`, the release's other applications are ignored."""
        self._call, self._number, self._apps = call, number, set(apps)
        self._is_live = sys.stdout.isatty() and not call.wants_json
        self._shown = ""

    def wait(self, states: Collection[str]) -> Any:
        """Show the progress while an application is in one of these states. Returns the release."""
        index = 0
        try:
            while True:
                release, index = self._read(f"/v1/release/state/{self._number}", index)
                own = release["Applications"] = [
                    each
                    for each in release["Applications"]
                    if not self._apps or each["Application"] in self._apps
                ]
                awaited = [each["Application"] for each in own if state_of(each) in states]
                if not awaited:
                    return release
                if len(awaited) == 1:
                    self._wait_for(awaited[0], lambda rollout: state_of(rollout) in states)
                    index = 0
                else:
                    self._show(f"Release {self._number}: {summary_text(own)}")
        except KeyboardInterrupt:
            ways = f"`registry release wait {self._number}`, or `registry release rollback APP`"
            print(f"\nThe rollout continues: use {ways}", file=sys.stderr)
            raise
        finally:
            if self._is_live and self._shown:
                replace_line("")

    def _wait_for(self, app: str, is_awaited: Callable[[Any], bool]) -> None:
        path = key_path("/v1/release/rollout", app)
        rollout, index = self._read(path, release=self._number)
        logged = None
        while is_awaited(rollout):
            text, wait_s = progress_text(rollout), _WAIT_S
            if self._is_live and rollout["Until"]:
                left = datetime.fromisoformat(rollout["Until"]) - datetime.now(UTC)
                text, wait_s = f"{text}, {screen.span(round(left.total_seconds()))} left", 1
            # Without a terminal, print a line for each phase and not for each instance.
            news = [rollout[each] for each in ("State", "Steps", "Phase", "Paused", "Held")]
            has_begun = rollout["Taken"] or state_of(rollout) != "running"
            if self._is_live or (has_begun and news != logged):
                self._show(text)
                logged = news
            rollout, index = self._read(path, index, wait_s, release=self._number)

    def _show(self, text: str) -> None:
        if self._is_live:
            replace_line(screen.plain(text)[: shutil.get_terminal_size().columns - 1])
        elif text != self._shown and not self._call.wants_json:
            screen.say(text)
        self._shown = text
        sys.stdout.flush()

    def print_results(self, standings: list[Any], *, is_success: bool) -> None:
        """Print one paragraph for each state, the worst last."""
        by_state: dict[str, list[Any]] = defaultdict(list)
        for each in standings:
            by_state[state_of(each)].append(each)
        for state in sorted(by_state, key=lambda each: -(_STATES[each][0] or 9)):
            self._print_state(state, by_state[state], is_success and "running" not in by_state)

    def _print_state(self, state: str, standings: list[Any], is_success: bool) -> None:
        status, sentence = _STATES[state]
        apps = [each["Application"] for each in standings]
        by_reason: dict[str, list[str]] = defaultdict(list)
        for each in standings:
            has_reason = state not in ("waiting", "running", "withdrawn", "removed")
            by_reason[each["Reason"] if has_reason else ""].append(each["Application"])
        text = (
            f"{'Success! ' * is_success}Release {self._number} {sentence.format(names_text(apps))}"
        )
        style = screen.RED if status == TAKEN_BACK else screen.YELLOW if status else ""
        if len(by_reason) == 1:
            screen.say(f"{text}: {next(iter(by_reason))}".removesuffix(": "), style)
        else:
            screen.say(text, style)
            for reason, named in list(by_reason.items())[:GROUPS_MAX]:
                screen.say(f"  {names_text(named)}: {reason}", style)
            if len(by_reason) > GROUPS_MAX:
                print(f"  and more: see `registry release wait {self._number} -format=json`")
        if state in ("failed", "unconfirmed") or (state == "promoted" and len(apps) == 1):
            for app in apps[:_DETAILED_MAX]:
                self._print_evidence(app)
        if state in _NEXT_STEPS:
            app = apps[0] if len(apps) == 1 else "APP"
            screen.say(_NEXT_STEPS[state].format(number=self._number, app=app))

    def _print_evidence(self, app: str) -> None:
        rollout, _ = self._read(key_path("/v1/release/rollout", app), release=self._number)
        shown = rollout["Instances"][:_INSTANCES_MAX]
        for each in shown:
            screen.say(f"  {each['Instance']} ({each['Node']}): {_evidence(each)}")
        if shown and rollout["Taken"] > len(shown):
            print(f"  and {rollout['Taken'] - len(shown)} more")
        if rollout["State"] == "promoted":
            print_gaps([rollout])

    def _read(
        self, path: str, index: int = 0, wait_s: int = _WAIT_S, **parameters: Any
    ) -> tuple[Any, int]:
        """Make a blocking read, and return (JSON, index).

        Retries through an election or restart.
        """
        if index:
            parameters |= {"index": index, "wait": f"{wait_s}s"}
        number, failures, failed_s = self._number, 0, 0.0
        with fails_as(f"Error reading the release (`registry release wait {number}` tries again)"):
            while True:
                try:
                    response = self._call.client.get(path, parameters, timeout=2 * _WAIT_S)
                    return response.json(), response.index
                except RegistryError as error:
                    if isinstance(error, ApiError) and error.status == 404:
                        text = "is not stored, or the token may not read it"
                        see = "see `registry release list`"
                        raise CommandError(f"Release {number} {text}: {see}") from None
                    failures, failed_s = failures + 1, failed_s or time.monotonic()
                    # Without any answer so far, a wrong address is more likely than an outage.
                    has_answered = bool(index or self._shown)
                    is_outage = error.is_transient if isinstance(error, ApiError) else has_answered
                    if not is_outage or time.monotonic() > failed_s + _OUTAGE_S:
                        raise
                    time.sleep(retry_pause_s(failures, random.Random()))


def summary_text(standings: list[Any]) -> str:
    """Return a summary such as "rolled out (mail, web); failed (jobs)"."""
    apps: dict[str, list[str]] = defaultdict(list)
    for each in standings:
        apps[state_text(each)].append(each["Application"])
    return "; ".join(f"{state} ({names_text(named)})" for state, named in apps.items())


def _evidence(instance: Any) -> str:
    if instance["Error"]:
        return f"rejected it: {instance['Error']}"
    if instance["Problem"] and not instance["Ready"]:
        return " ".join(instance["Problem"].split())
    if instance["Follows"] and not instance["State"]:
        return "did not report the release"
    what = f"{instance['State']} the release" if instance["State"] else "was only watched"
    checks = "its checks passed" if instance["Ready"] else "its checks had not passed yet"
    return f"{what}; {checks if instance['HasChecks'] else 'it has no check'}"
