"""The last heads of the git branches that a plugin follows.

    config-commits  repository, sequence -> Commit

A row says only which release has the commit's files, and what was refused. Whether the files are
served is worked out at each read, in `store/commit_results.py`.
"""

from typing import Annotated, Final

import msgspec
from msgspec import UNSET, UnsetType

from registry.api_objects import level_3
from registry.features.appconfig.tables.releases import part_of
from registry.state.base import Transaction
from registry.state.tables import Table
from registry.state.topics import table_topic
from registry.storage.store import Reader, prefix_stop
from registry.values.fields.levels import Since

TOPIC: Final = table_topic("config-commits")


class Stop(msgspec.Struct, frozen=True):
    """Applications that did not get a commit, for the same reason."""

    applications: tuple[str, ...]
    reason: str
    #: If the same files have gone back by themselves: that fact, without advice. Otherwise None.
    failure: Annotated[str | UnsetType | None, Since(4)] = UNSET

    @property
    def earlier_failure(self) -> str | None:
        """`failure`, also for a stop of level 3."""
        return level_3.failure_in(self.reason) if self.failure is UNSET else self.failure


class Commit(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fields up to `siblings` are explained in `registry.plugin_api.BranchHead`."""

    repository: str
    id: str
    author: str = ""
    head: int = 0  # the release that has the commit's whole directory; 0 if there is none
    refusal: str = ""
    stops: tuple[Stop, ...] = ()
    repeating: tuple[str, ...] = ()  # the applications whose files wait for `resume`
    warnings: tuple[str, ...] = ()  # about its files
    alike: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()
    siblings: tuple[str, ...] = ()

    sequence: int = 0  # counts the heads of the repository
    plugin: str = ""  # the identity of the plugin that follows the branch
    is_set_aside: bool = False  # whether other files have since been applied by hand


COMMITS: Final = Table("config-commits", Commit)


def last_commit(reader: Reader, repository: str) -> Commit | None:
    """Return the head of a repository's branch, or None if no plugin follows it."""
    start = COMMITS.key(repository)
    rows = reader.scan(start, prefix_stop(start), reverse=True, limit=1)
    return next((COMMITS.decode(raw) for _, raw in rows), None)


def last_commits(reader: Reader) -> list[Commit]:
    """Return the head of each followed repository, sorted by the repository's name."""
    found: list[Commit] = []
    stop = prefix_stop(COMMITS.prefix)
    while row := next(reader.scan(COMMITS.prefix, stop, reverse=True, limit=1), None):
        found.append(COMMITS.decode(row[1]))
        stop = COMMITS.key(found[-1].repository)
    return found[::-1]


def put_commit(tx: Transaction, commit: Commit) -> None:
    COMMITS.put(tx, commit, commit.repository, part_of(commit.sequence))
    tx.touch(TOPIC)


def forget_commits(tx: Transaction, repository: str, *, kept: int = 0) -> None:
    """Delete the commits of a repository, except for the newest `kept`."""
    for each in list(COMMITS.scan(tx, repository))[::-1][kept:]:
        COMMITS.delete(tx, repository, part_of(each.sequence))
        tx.touch(TOPIC)
