"""Keeps a repeated job from releasing a commit that a later release has overtaken."""

from registry.api_objects.release_plans import ReleasePlanObject
from registry.api_objects.releases import ReleaseObject
from registry.cli.command import Invocation, fails_as
from registry.cli.responses import decode


def overtaken_error(call: Invocation, commit: str, plan: ReleasePlanObject) -> str | None:
    """Return an error if the commit has been released, and later files have replaced it."""
    if not (commit and plan.changed):
        return None
    with fails_as("Error reading releases"):
        stored = decode(call.client.get("/v1/release/list").json(), list[ReleaseObject])
    commit = commit.removesuffix("-dirty")
    planned = {each.application for each in plan.applications}
    planned.update(each.application for each in plan.stopped)
    later = None
    for release in (each for each in stored if each.repository == plan.repository):  # newest first
        apps = {each.application for each in release.applications}
        if release.commit.removesuffix("-dirty") != commit:
            has_files = release.head or (release.commit and apps & planned)
            later = later or (release.number if has_files else None)
        elif later:
            app = min(planned) if len(planned) == 1 else "APP"
            return (
                f"Nothing was released: commit {commit[:8]} was release {release.number}, and "
                f"release {later} has overtaken it. To go back to it, run `registry release "
                f"rollback {app} -to={release.number}`, or apply it again with -force"
            )
        elif release.head or apps & planned:
            break
    return None
