"""Reads the last releases of a service's configuration, and prints them beside its failures."""

from collections.abc import Sequence
from datetime import datetime

from registry.api_objects.releases import (
    ApplicationObject,
    ReleaseObject,
    ReleaseStandingObject,
    UnfinishedObject,
)
from registry.api_objects.rollouts import ReleaseReportObject, ReleaseStatusObject, RolloutObject
from registry.cli.on_call import screen
from registry.cli.on_call.reader import Reader
from registry.cli.responses import decode
from registry.client import key_path
from registry.values.health.capacity import Fact

_RELEASES_MAX = 3

#: Release state in the API -> the words shown to users, where they differ.
_STATE_NAMES = {
    "running": "rolling out",
    "promoted": "rolled out",
    "unconfirmed": "rolled back: could not tell",
    "aborted": "rolled back",
    "withdrawn": "rolled back",
}


class Application(Fact, frozen=True):
    """An application's last `releases`, newest first, and its `reports` by node and instance."""

    name: str
    releases: list[ReleaseObject]
    reports: dict[str, dict[str, ReleaseReportObject]]


def state_of(standing: ReleaseStandingObject | RolloutObject | UnfinishedObject) -> str:
    """Return a release's state for one application, or a more exact word such as "paused"."""
    state: str = standing.state
    if not isinstance(standing, UnfinishedObject) and standing.rejected:
        return "rejected"
    if isinstance(standing, ReleaseStandingObject):
        if state in ("applied", "promoted", "untried") and standing.withdrawn:
            return "withdrawn"
        if state == "applied" and standing.removed:
            return "removed"
    return "paused" if state == "running" and standing.paused else state


def state_text(standing: ReleaseStandingObject | RolloutObject | UnfinishedObject) -> str:
    state = state_of(standing)
    return _STATE_NAMES.get(state, state)


def read_applications(reader: Reader, service: str) -> list[Application]:
    """The applications to which the service belongs, as far as the token may read them."""
    found = reader.optional("/v1/release/applications", {"service": service}) or []
    return [_read_application(reader, each.name) for each in decode(found, list[ApplicationObject])]


def _read_application(reader: Reader, name: str) -> Application:
    releases = reader.optional("/v1/release/list", {"app": name}) or []
    status = reader.optional(key_path("/v1/release/status", name))
    reports: dict[str, dict[str, ReleaseReportObject]] = {}
    for each in decode(status, ReleaseStatusObject).instances if status else ():
        if each.release:
            reports.setdefault(each.node.lower(), {})[each.instance] = each
    return Application(name, decode(releases, list[ReleaseObject])[:_RELEASES_MAX], reports)


def instance_lines(
    applications: Sequence[Application], node: str, instance: str
) -> list[tuple[str, list[str]]]:
    """Which release the instance has of each application, and since when."""
    lines = []
    for each in applications:
        if report := each.reports.get(node.lower(), {}).get(instance):
            since = screen.since(datetime.fromisoformat(report.time))
            lines.append(("", ["release", f"{report.release} of {each.name}, {since}"]))
    return lines


def print_releases(applications: Sequence[Application]) -> None:
    for each in applications:
        screen.say_section(f"Last releases of {each.name}", list(map(_row, each.releases)))


def _row(release: ReleaseObject) -> tuple[str, list[str]]:
    # If the release does not list the application, it was served at once, without a rollout.
    state = "applied"
    time = release.time
    for each in release.applications:
        state = state_text(each)
        time = each.time
    made, changed = (screen.clock(datetime.fromisoformat(it)) for it in (release.time, time))
    outcome = state if made == changed else f"{state} ({changed})"
    return "", [str(release.number), made, outcome, screen.excerpt(release.message)]
