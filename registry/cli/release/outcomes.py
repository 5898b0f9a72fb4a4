"""Waits for a release, and tells what became of it for each application.

A *standing* is the state of a release for one application, as `/v1/release/state` has it.
"""

import random
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from datetime import UTC, datetime
from typing import Any, Final

from registry.api_objects.releases import ApplicationObject, ReleaseObject, ReleaseStandingObject
from registry.api_objects.rollouts import RolloutInstanceObject, RolloutObject
from registry.cli.command import CommandError, Invocation, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.releases import state_of, state_text
from registry.cli.output import replace_line
from registry.cli.release.holds import hold_advice
from registry.cli.release.plans import GROUPS_MAX, names_text, print_gaps
from registry.cli.responses import Decoded, decode
from registry.client import ApiError, Response, key_path
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s

#: Exit statuses. If several apply, the lowest counts. Status 2 is taken: it means that a plan has
#: changes.
REFUSED, ROLLED_BACK, UNFINISHED, UNTRIED = 1, 3, 4, 5

#: Release state -> the exit status, and the words after "Release 7". {} names the applications.
#: Without {}, they do not have the release, and the result first says which release they have.
_STATES: Final = {
    "waiting": (UNFINISHED, "waits for approval"),
    "running": (0, "is being rolled out to {}, canaries first"),
    "paused": (
        UNFINISHED,
        "is paused for {}: instances that have it keep it, and no others get it",
    ),
    "applied": (0, "is served to {}"),
    "promoted": (0, "is rolled out to {}"),
    "untried": (UNTRIED, "is served to {}, but was not tried on a canary"),
    "failed": (ROLLED_BACK, "failed and was rolled back"),
    "unconfirmed": (ROLLED_BACK, "was rolled back, as the servers could not tell whether it works"),
    "aborted": (ROLLED_BACK, "was rolled back"),
    "rejected": (ROLLED_BACK, "was rejected"),
    "withdrawn": (ROLLED_BACK, "was served, and later rolled back"),
    "replaced": (UNFINISHED, "did not finish"),
    "removed": (0, "has removed {}"),
}
_RETRY: Final = (
    "Only if the cause lay elsewhere, try it again: files with `registry release resume {app}`, "
    "an override with the same command as before."
)
_NEXT_STEPS: Final = {
    "waiting": "Somebody other than its author must run `registry release approve {number}`.",
    "running": "Follow it with `registry release wait {number}`.",
    "paused": "Continue it with `registry release resume {app}`.",
    "untried": "Restart the programs that read only at startup. If they fail, run "
    "`registry release rollback {app}`. Under `registry appconfig exec`, they restart by "
    "themselves, canaries first.",
    "failed": f"If the change is in your files, correct or revert it. {_RETRY}",
    "unconfirmed": "Look at the instances with `registry release status {app}`. If the release "
    "made them exit or hang, correct or revert it. If they only need more time, raise `timeout` in "
    f"the manifest. {_RETRY}",
    "replaced": "`registry release list -app={app}` shows the later release.",
}
_PHASES: Final = {
    "starting": "waiting for it to be loaded and for the health checks",
    "baking": "watching health",
    "confirming": "waiting for each health check to pass once more",
}

WAIT_S: Final = 60
#: The command gives up when the agent or the servers have been away for this long.
_OUTAGE_S: Final = 300
#: The most applications for which instances are listed.
DETAILED_MAX: Final = 3
_INSTANCES_MAX: Final = 5


def validate_states(states: Iterable[str], known: Collection[str]) -> None:
    """Raise `CommandError` for a state of a newer agent, because its exit status is unknown."""
    if unknown := set(states).difference(known):
        raise CommandError(
            f"The agent reports the unknown state {min(unknown)!r}: use the command of its version"
        )


def statuses_of(standings: Iterable[ReleaseStandingObject]) -> set[int]:
    """Return the non-zero exit statuses for a release's per-application states."""
    return {_STATES[state_of(each)][0] for each in standings} - {0}


def progress_text(rollout: RolloutObject) -> str:
    """One line about an unfinished rollout."""
    app = rollout.application
    number = rollout.release
    if rollout.state == "waiting":
        asker = f" (asked by {rollout.requested_by})" if rollout.requested_by else ""
        return f"{app} waits for `registry release approve {number}`{asker}"
    states = [each.state for each in rollout.steps]
    text = app
    if "current" in states:
        text += f", step {states.index('current') + 1} of {len(states)}"
    holders = screen.counted(rollout.taken, "instance")
    if "pending" in states:
        holders = "1 canary" if rollout.taken == 1 else f"{rollout.taken} canaries"
    text += f": release {number} is on {holders}"
    if rollout.paused:
        return f"{text}; paused until `registry release resume {app}`"
    if rollout.wait_reason:
        return f"{text}; waiting: {rollout.wait_reason}"
    text += f"; {_PHASES.get(rollout.phase, rollout.phase)}"
    if failing := [each for each in rollout.instances if each.health == "critical"]:
        text += f", {failing[0].instance} is critical"
    return text


def _is_watched(rollout: RolloutObject) -> bool:
    """Whether the release is served untried, and a failing check can still roll it back."""
    return rollout.state == "untried" and rollout.phase in _PHASES


class Follower:
    """Follows the progress of one release. Its methods raise `CommandError`."""

    def __init__(self, call: Invocation, number: int, apps: Collection[str] = ()) -> None:
        """With `apps`, the release's other applications are ignored."""
        self._call = call
        self._number = number
        self._apps = set(apps)
        self._is_live = sys.stdout.isatty() and not call.wants_json
        self._shown = ""

    def wait(self, states: Collection[str]) -> Decoded[ReleaseObject]:
        """Show the progress while an application is in one of these states. Returns the release.

        "running" includes the watch of an untried release, which can still roll it back.
        """
        index = 0
        watched = set[str]()
        try:
            while True:
                answer, index = self._read(f"/v1/release/state/{self._number}", index)
                release = Decoded(answer, ReleaseObject)
                own = self.standings(release.value)
                validate_states(map(state_of, own), _STATES)
                awaited = [each.application for each in own if state_of(each) in states]
                if not awaited:
                    untried = {it.application for it in own if state_of(it) == "untried"}
                    if "running" not in states or untried <= watched:
                        return release
                    for app in sorted(untried - watched):
                        self._wait_for_watch(app)
                    watched |= untried
                    index = 0
                elif len(awaited) == 1:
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

    def standings(self, release: ReleaseObject) -> list[ReleaseStandingObject]:
        """Return the standings of the applications that are followed."""
        return [it for it in release.applications if not self._apps or it.application in self._apps]

    def _wait_for(self, app: str, is_awaited: Callable[[RolloutObject], bool]) -> None:
        rollout, index = self._read_rollout(app, release=self._number)
        logged = None
        while is_awaited(rollout):
            text = progress_text(rollout)
            wait_s = WAIT_S
            if self._is_live and rollout.until:
                left = datetime.fromisoformat(rollout.until) - datetime.now(UTC)
                text = f"{text}, {screen.span(round(left.total_seconds()))} left"
                wait_s = 1
            # Without a terminal, print a line for each phase and not for each instance.
            news = rollout.state, rollout.steps, rollout.phase, rollout.paused, rollout.wait_reason
            has_begun = rollout.taken or rollout.wait_reason or state_of(rollout) != "running"
            if self._is_live or (has_begun and news != logged):
                self._show(text)
                logged = news
            rollout, index = self._read_rollout(app, index, wait_s, release=self._number)

    def wait_for_return(self, app: str) -> None:
        """Wait while instances go back after a rollback, also beneath a rollout that goes on."""
        try:
            for number in (self._number, None):
                rollout, index = self._read_rollout(app, release=number)
                while rollout.phase == "returning":
                    self._show(f"{app}: waiting for its instances to go back, a quarter at a time")
                    rollout, index = self._read_rollout(app, index, release=number)
        except KeyboardInterrupt:
            print(f"\nThe rollback continues: see `registry release status {app}`", file=sys.stderr)
            raise
        finally:
            if self._is_live and self._shown:
                replace_line("")

    def _wait_for_watch(self, app: str) -> None:
        """Wait for the watch of this release, and of later untried releases that share its fate."""
        for number in (self._number, None):
            rollout, index = self._read_rollout(app, release=number)
            if not _is_watched(rollout):
                return
            watch = "Watching health: a failure still rolls it back"
            if not rollout.taken:
                watch = "No instance is healthy, so none can show a failure. Watching for exits"
            self._show(
                f"Release {self._number} is served to all of {app}, without canaries. {watch}"
            )
            while _is_watched(rollout):
                rollout, index = self._read_rollout(app, index, release=number)

    def _show(self, text: str) -> None:
        if self._is_live:
            replace_line(screen.plain(text)[: shutil.get_terminal_size().columns - 1])
        elif text != self._shown and not self._call.wants_json:
            screen.say(text)
        self._shown = text
        sys.stdout.flush()

    def print_results(self, standings: list[ReleaseStandingObject], *, is_success: bool) -> None:
        """Print one paragraph for each state, the worst last."""
        by_state: dict[str, list[ReleaseStandingObject]] = defaultdict(list)
        for each in standings:
            by_state[state_of(each)].append(each)
        for state in sorted(by_state, key=lambda each: -(_STATES[each][0] or 9)):
            self._print_state(state, by_state[state], is_success and "running" not in by_state)

    def _print_state(
        self, state: str, standings: list[ReleaseStandingObject], is_success: bool
    ) -> None:
        status, sentence = _STATES[state]
        apps = [each.application for each in standings]
        if state == "running" and len(apps) == 1:
            rollout, _ = self._read_rollout(apps[0], release=self._number)
            if rollout.wait_reason and not rollout.taken:
                sentence = f"is queued: {rollout.wait_reason}"
        by_reason: dict[str, list[str]] = defaultdict(list)
        for each in standings:
            has_reason = state not in ("waiting", "running", "withdrawn", "removed")
            by_reason[each.reason if has_reason else ""].append(each.application)
        text = f"Release {self._number} {sentence.replace('{}', names_text(apps))}"
        known = read_applications(self._call, apps)
        if "{}" not in sentence:
            text = f"{current_text(apps, known)} {text}"
            text += f" by {standings[0].rejected_by}" if standings[0].rejected_by else ""
        elif state == "applied" and known and not any(each.repository for each in known):
            text = f"Release {self._number} is stored for {names_text(apps)}"  # it has no files
        elif any(each.release > self._number for each in known):  # a later release is served
            text = f"{current_text(apps, known)} {text.replace(' is ', ' was ', 1)}"
        text = "Success! " * is_success + text
        style = screen.RED if status == ROLLED_BACK else screen.YELLOW if status else ""
        if len(by_reason) == 1:
            screen.say(f"{text}: {next(iter(by_reason))}".removesuffix(": "), style)
        else:
            screen.say(text, style)
            for reason, named in list(by_reason.items())[:GROUPS_MAX]:
                screen.say(f"  {names_text(named)}: {reason}", style)
            if len(by_reason) > GROUPS_MAX:
                print(f"  and more: see `registry release wait {self._number} -format=json`")
        if state in ("failed", "unconfirmed") or (state == "promoted" and len(apps) == 1):
            for app in apps[:DETAILED_MAX]:
                self.print_evidence(app)
        # The usual advice could name a `resume` that the hold refuses.
        held = [it for it in known if it.held_by and (status == ROLLED_BACK or state == "promoted")]
        for application in held[:DETAILED_MAX]:
            screen.say(f"{hold_advice(self._call, application)}.")
        if state in _NEXT_STEPS and len(held) < len(apps):
            app = apps[0] if len(apps) == 1 else "APP"
            screen.say(_NEXT_STEPS[state].format(number=self._number, app=app))

    def print_evidence(self, app: str) -> None:
        rollout, _ = self._read_rollout(app, release=self._number)
        shown = rollout.instances[:_INSTANCES_MAX]
        for each in shown:
            screen.say(f"  {each.instance} ({each.node}): {_evidence(each)}")
        if shown and rollout.taken > len(shown):
            print(f"  and {rollout.taken - len(shown)} more")
        if rollout.state == "promoted":
            print_gaps([rollout])

    def _read_rollout(
        self, app: str, index: int = 0, wait_s: int = WAIT_S, *, release: int | None
    ) -> tuple[RolloutObject, int]:
        """Read the rollout of a release, or with None the application's last rollout."""
        path = key_path("/v1/release/rollout", app)
        answer, index = self._read(path, index, wait_s, release=release)
        return decode(answer, RolloutObject), index

    def _read(
        self, path: str, index: int = 0, wait_s: int = WAIT_S, **parameters: Any
    ) -> tuple[object, int]:
        """Make a blocking read, and return (JSON, index).

        Retries through an election or restart.
        """
        number = self._number
        with fails_as(f"Error reading the release (`registry release wait {number}` tries again)"):
            try:
                response = read_through_outage(
                    self._call, path, parameters, index, wait_s, has_answered=bool(self._shown)
                )
            except ApiError as error:
                if error.status != 404:
                    raise
                text = "is not stored, or the token may not read it: see `registry release list`"
                raise CommandError(f"Release {number} {text}") from None
            return response.json(), response.index


def read_through_outage(
    call: Invocation,
    path: str,
    parameters: dict[str, Any],
    index: int,
    wait_s: int,
    *,
    has_answered: bool = False,
) -> Response:
    """Read, blocking if `index` is set. Retries through an election or restart.

    Raises `RegistryError`, at once if the agent is unreachable and has never answered: a wrong
    address is then more likely than an outage.
    """
    if index:
        parameters = parameters | {"index": index, "wait": f"{wait_s}s"}
    failures = 0
    failed_s = 0.0
    while True:
        try:
            return call.client.get(path, parameters, timeout=2 * WAIT_S)
        except RegistryError as error:
            failures += 1
            failed_s = failed_s or time.monotonic()
            is_known = bool(index) or has_answered
            is_outage = error.is_transient if isinstance(error, ApiError) else is_known
            if not is_outage or time.monotonic() > failed_s + _OUTAGE_S:
                raise
            time.sleep(retry_pause_s(failures, random.Random()))


def read_applications(call: Invocation, apps: list[str]) -> list[ApplicationObject]:
    """Return these applications, or none if the servers do not tell them."""
    try:
        parameters = {"app": apps[0] if len(apps) == 1 else None}
        found = call.client.get("/v1/release/applications", parameters).json()
    except RegistryError:  # the result and its exit status are known without them
        return []
    wanted = set(apps)
    return [each for each in decode(found, list[ApplicationObject]) if each.name in wanted]


def was_rejected(call: Invocation, number: int, app: str) -> bool:
    """Whether a release that has just been ended was never served; False if that is unknown."""
    try:
        found = call.client.get(key_path("/v1/release/rollout", app), {"release": number}).json()
    except RegistryError:  # the result and its exit status are known without it
        return False
    return decode(found, RolloutObject).rejected


def current_text(apps: list[str], known: list[ApplicationObject]) -> str:
    """Return a sentence such as "mail, web are on release 4; jobs is on release 2."."""
    names: dict[int, list[str]] = defaultdict(list)
    for each in known:
        names[each.release].append(each.name)
    if len(known) < len(apps) or len(names) > DETAILED_MAX:
        return f"Nothing changes for {names_text(apps)}."
    parts = (
        f"{names_text(own)} {'is' if len(own) == 1 else 'are'} "
        + (f"on release {number}" if number else "without a release")
        for number, own in names.items()
    )
    return f"{'; '.join(parts)}."


def summary_text(standings: list[ReleaseStandingObject]) -> str:
    """Return a summary such as "rolled out (mail, web); failed (jobs)"."""
    apps: dict[str, list[str]] = defaultdict(list)
    for each in standings:
        apps[state_text(each)].append(each.application)
    return "; ".join(f"{state} ({names_text(named)})" for state, named in apps.items())


def _evidence(instance: RolloutInstanceObject) -> str:
    if instance.error:
        return f"rejected it: {instance.error}"
    if instance.problem and not instance.ready:
        return " ".join(instance.problem.split())
    if instance.follows and not instance.state:
        return "did not report the release"
    what = (
        f"{instance.state} the release"
        if instance.state
        else "was no canary, so only its health counted"
    )
    if not instance.has_checks:
        return f"{what}; it has no check"
    # Its only check may be a heartbeat, so leave it to the rollout's result to say what was tested.
    return what if instance.ready else f"{what}; its checks had not passed yet"
