"""Compares two versions of a whole directory, as the plan of a release does."""

from registry.api_objects.release_plans import ReleaseComparisonObject
from registry.appconfig.directory import Directory
from registry.appconfig.revisions import file_diffs
from registry.appconfig.revisions.comparison import CHANGES_BYTES_MAX, Change
from registry.appconfig.revisions.plan_objects import change_object, digests_of, file_changes


def difference(old: Directory, new: Directory) -> ReleaseComparisonObject:
    """Return the changed files, and the changed values of each application and profile."""
    changes = list[Change]()
    warnings = list[str]()
    room_bytes = CHANGES_BYTES_MAX
    for app in sorted({*old.applications, *new.applications}):
        content = new.tree.content_of(app)
        if content.errors or content == old.tree.content_of(app):
            continue
        comparison = new.compare(app, old, room_bytes)
        changes += comparison.changes
        room_bytes = comparison.room_bytes
        if not content.files:
            warnings.append(f"{app} has no files any more, but is served until `apply -prune`")
        elif comparison.emptied:
            emptied = comparison.emptied[0]
            warnings.append(f"{app} would have no values left ({emptied}), so `apply` needs -prune")
    if new.tree.is_spring:  # most of its applications are not known by name
        files = file_diffs.changed_files(old.tree, new.tree)
        of_files, room_bytes = file_diffs.changed_values(
            files, old.objects | new.objects, room_bytes
        )
        changes += of_files
    return ReleaseComparisonObject(
        files=file_changes([(digests_of(old.tree), digests_of(new.tree))], new.meanings),
        changes=list(map(change_object, changes)),
        overrides=[],
        more=room_bytes < 0,
        lines=[],
        warnings=warnings,
    )
