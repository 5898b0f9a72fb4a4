"""The rules for a whole directory. The leader applies them to each release.

`revisions/comparison.py` has the rules for the values of one application.
"""

from collections.abc import Iterable
from typing import Final

from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST
from registry.appconfig.files.rollout_strategy import EACH_PROFILE
from registry.appconfig.files.tree import ANY, Tree
from registry.appconfig.revisions.revision import Revision
from registry.appconfig.uploads import too_large
from registry.errors import InvalidInput
from registry.spelling import closest_name, did_you_mean

#: The size limit of an encoded revision. Reading a configuration decodes one on the event loop.
REVISION_BYTES_MAX: Final = 1 << 20
#: The limit on the files and documents that a release's revisions refer to. `apply` updates the
#: reference count of each, and all other writes wait meanwhile.
PARTS_MAX: Final = 70_000


def shared_file_error(tree: Tree) -> str:
    """Return the error of the first broken file that every application reads, or ""."""
    if ANY not in tree.stopped_names:
        return ""
    return (tree.selectable("").errors or [file.error for file in tree.files if file.error])[0]


def validate_shared_files(tree: Tree) -> None:
    """Raise `InvalidInput` if a file is broken that every application reads."""
    if error := shared_file_error(tree):
        raise InvalidInput(f"nothing is released, because each application reads {error}")


def validate_approved_names(
    tree: Tree, apps: Iterable[str], profiles_in_use: Iterable[set[str]]
) -> None:
    """Raise `InvalidInput` if the `approval` of one of `apps` names a profile that nothing has.

    `profiles_in_use` yields the profiles of each application, and is read only as far as needed.
    """
    if not any(approval for _, approval in tree.policies.values()):
        return
    entries = (entry for app in apps for entry in tree.content_of(app).approval)
    unknown = _names_in(entries) - tree.profiles
    for profiles in profiles_in_use if unknown else ():
        if not (unknown := unknown - profiles):
            break
    if unknown:
        name = min(unknown)
        hint = did_you_mean(closest_name(name, tree.profiles)) or "."
        raise InvalidInput(
            f"{MANIFEST}: `approval` names the profile {name[:128]!r}, which no file, secret or "
            f"instance has, so it would guard nothing{hint} If the name is right, list it under "
            "`profiles`"
        )


def approval_warnings(revision: Revision) -> list[str]:
    """Name each profile under `approval` that this application does not have."""
    names = sorted(_names_in(revision.content.approval).difference(revision.profiles))
    return [f"approval names the profile {name}, which has no file" for name in names]


def _names_in(approval: Iterable[str]) -> set[str]:
    return {name for entry in approval for name in entry.split(",")} - {EACH_PROFILE, DEFAULT}


def validate_revision_size(size_bytes: int) -> None:
    """Raise `InvalidInput` if an encoded revision of this size is too large."""
    if size_bytes > REVISION_BYTES_MAX:
        raise InvalidInput(
            f"the overrides and file names of an application take over {REVISION_BYTES_MAX >> 20} "
            "MiB when they are stored: move overrides to files, or use fewer files"
        )


def validate_part_count(count: int) -> None:
    """Raise `InvalidInput` if the tree and the revisions of a release have too many `parts`."""
    if count > PARTS_MAX:
        raise too_large(f"{PARTS_MAX} files and documents, counted for each application")
