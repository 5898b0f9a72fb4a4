"""Decides, on the leader, what the timeline tells the author of a commit about waiting files."""

from msgspec import UNSET
from msgspec.structs import replace

from registry.features.appconfig.store.newest_files import directory_of
from registry.features.appconfig.tables.commits import COMMITS, Commit, Stop
from registry.storage.store import Reader


def without_repeated_stops(commit: Commit, reader: Reader) -> Commit:
    """Leave out the stops of waiting applications whose files the commit has not changed.

    Each stop becomes a message to the commit's author, who cannot judge another team's files. The
    applications stay in `repeating`, so the commit's result still shows that they wait.
    """
    if not commit.repeating:
        return commit
    heads = [each.head for each in COMMITS.scan(reader, commit.repository) if each.head]
    old, new = (
        directory_of(reader, commit.repository, each)
        for each in (heads[-1] if heads else 0, commit.head)
    )
    unchanged = {
        app for app in commit.repeating if old.files and old.content_of(app) == new.content_of(app)
    }
    stops = [
        replace(each, applications=apps)
        for each in commit.stops
        if (apps := tuple(app for app in each.applications if app not in unchanged))
    ]
    advised = {app for each in stops if each.earlier_failure for app in each.applications}
    if advised != set(commit.repeating):
        stops = list(map(_with_own_command, stops))
    return replace(commit, stops=tuple(stops))


def _with_own_command(stop: Stop) -> Stop:
    """Name the applications in the command, and clear the failure.

    Otherwise `apply` would name all applications in `repeating`.
    """
    if not (failure := stop.earlier_failure):
        return stop
    reason = (
        f"{failure}: revert them, or run `registry release resume {' '.join(stop.applications)}`"
    )
    return replace(stop, reason=reason, failure=stop.failure if stop.failure is UNSET else None)
