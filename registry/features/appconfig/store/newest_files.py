"""Finds the newest stored files of an application, whether or not they are served."""

from typing import NamedTuple

from registry.appconfig.files.profile_selection import Content
from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.revision import Revision
from registry.features.appconfig.rollout.storage import rollouts_of
from registry.features.appconfig.tables.commits import COMMITS, last_commit
from registry.features.appconfig.tables.objects import get_revision, get_tree
from registry.features.appconfig.tables.releases import get_release
from registry.features.appconfig.tables.repositories import get_head
from registry.features.appconfig.tables.served_releases import ServedRelease, is_behind
from registry.storage.store import Reader


class Newest(NamedTuple):
    number: int  # the release that has the files
    content: Content  # empty if they are no longer stored


def newest_files(current: ServedRelease, reader: Reader) -> Newest:
    """Return the files of the followed branch's head, or else the files that were applied last."""
    name = current.repository
    number = get_head(reader, name).head
    if last_commit(reader, name) is None:
        # Files that were applied with `-app` are only in their rollout.
        last = max(rollouts_of(reader, current.app), key=lambda it: it.files_number, default=None)
        if last and last.files_number > number:
            return Newest(last.files_number, get_revision(reader, last.revision).content)
    elif not ((head := get_release(reader, number)) and head.plugin):
        number = max(each.head for each in COMMITS.scan(reader, name)) or number
    return Newest(number, directory_of(reader, name, number).content_of(current.app))


def lacks_files(reader: Reader, current: ServedRelease, revision: Revision) -> bool:
    """Like `is_behind`, but False if the revision's files have since been applied with `-app`."""
    if not is_behind(reader, current, revision):
        return False
    newest = newest_files(current, reader)
    head = get_head(reader, current.repository).head
    return newest.number <= head or newest.content != revision.content


def directory_of(reader: Reader, name: str, number: int) -> Tree:
    """Return the directory of a repository's release, which is empty if it is no longer stored."""
    repository = get_head(reader, name)
    holder = repository if repository.head == number else get_release(reader, number)
    return get_tree(reader, holder.tree if holder else "")
