"""Keeps a repeated job from releasing a commit that a later release has overtaken."""

from registry.api_objects.release_plans import ReleasePlanObject
from registry.api_objects.releases import ReleaseObject
from registry.cli.command import Invocation, fails_as
from registry.cli.release.directory import LocalDirectory
from registry.cli.responses import decode


def overtaken_error(
    call: Invocation, directory: LocalDirectory, commit: str, plan: ReleasePlanObject
) -> str | None:
    """Return an error if later files have replaced the commit's release, or descend from it."""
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
            later = later or (release if has_files else None)
        elif later:
            app = min(planned) if len(planned) == 1 else "APP"
            return (
                f"Nothing was released: commit {commit[:8]} was release {release.number}, and "
                f"release {later.number} has overtaken it. To go back to it, run `registry "
                f"release rollback {app} -to={release.number}`, or apply it again with -force"
            )
        elif release.head or apps & planned:
            break
    if later and directory.is_ancestor(commit, later.commit.removesuffix("-dirty")):
        return (
            f"Nothing was released: release {later.number} has a later commit, {later.commit[:8]}, "
            f"which has overtaken {commit[:8]}. To go back to it, apply it again with -force"
        )
    return None
