"""Records the heads of followed branches, and tells the timeline when a head is not served."""

from typing import Annotated, Final, override

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects import level_3
from registry.enums import EventAction
from registry.features.appconfig.tables.commits import (
    Commit,
    forget_commits,
    last_commit,
    last_commits,
    put_commit,
)
from registry.features.appconfig.tables.permissions import ROOT, below_root
from registry.features.appconfig.tables.releases import Release
from registry.features.appconfig.tables.served_releases import HOLD_LEVEL
from registry.state.base import Command, Event, Transaction
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.fields.levels import Since

#: Recording a commit needs write on all keys with this prefix. The keys need not exist.
RECORDER_PREFIX: Final = "_commits/"
#: How many heads of a branch are kept.
COMMITS_KEPT: Final = 100
#: The most timeline entries for one commit, since each becomes a message in a chat.
_ENTRIES_MAX: Final = 10
#: The timeline cuts longer reasons.
_REASON_MAX: Final = 256

BY_HAND: Final = "files that were applied by hand, and they stay until the next commit"


class RecordCommit(Command[None], tag="config-commit", frozen=True, kw_only=True):
    """Store the new head of a branch. A repetition, as by a new leader, changes nothing."""

    commit: Commit
    followed: tuple[str, ...] = ()  # the plugin's other repositories are forgotten
    #: The warnings that overrides hide values of the commit. The timeline gets them too.
    hidden_values: Annotated[tuple[str, ...] | None, Since(4)] = None

    level = 2

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", RECORDER_PREFIX, "write-tree")

    @override
    def apply(self, tx: Transaction) -> None:
        new = self.commit
        for each in last_commits(tx):
            if each.plugin == new.plugin and each.repository not in (
                new.repository,
                *self.followed,
            ):
                forget_commits(tx, each.repository)
        last = last_commit(tx, new.repository)
        if last and (last.id, last.head, last.refusal) == (new.id, new.head, new.refusal):
            return
        if last and last.id == new.id:  # the cause of a refusal has changed, or is gone
            new = replace(new, alike=last.alike, skipped=last.skipped)
        put_commit(tx, replace(new, sequence=last.sequence + 1 if last else 1))
        forget_commits(tx, new.repository, kept=COMMITS_KEPT)
        if new.refusal:
            _note(tx, new, "refused", new.refusal, ())
        stops = new.stops
        if state_level(tx) >= HOLD_LEVEL:
            _note_waiting(tx, new)
            stops = tuple(each for each in stops if each.earlier_failure is None)
            hidden = self.hidden_values
            for warning in (
                level_3.hidden_value_warnings(new.warnings) if hidden is None else hidden
            ):
                _note(tx, new, "overridden", warning, ())
        for stop in stops[:_ENTRIES_MAX]:
            _note(tx, new, "stopped", stop.reason, stop.applications)


def _note_waiting(tx: Transaction, commit: Commit) -> None:
    """Make one entry, with one command, for all applications whose files wait for `resume`."""
    causes = [text for each in commit.stops if (text := each.earlier_failure) is not None]
    if causes:
        remedy = f". To release it, run `registry release resume {' '.join(commit.repeating)}`"
        if len(remedy) > _REASON_MAX * 3 // 4:
            remedy = ". `registry release status` shows the command that releases it"
        reason = shortened("; ".join(causes), _REASON_MAX - len(remedy)) + remedy
        _note(tx, commit, "held", reason, commit.repeating)


def note_files(tx: Transaction, release: Release) -> None:
    """Tell the timeline if this release of files makes a repository leave its branch's head.

    Its number is 0 if the files only end unfinished releases, so that no release is stored.
    """
    last = last_commit(tx, release.repository)
    if last is None or release.plugin:
        return
    is_set_aside = release.commit != last.id
    if is_set_aside and not last.is_set_aside:
        subject = f"release {release.number} has" if release.number else "it gave way to"
        reason = f"{subject} {BY_HAND} ({release.message or 'no message'})"
        _note(tx, last, "overtaken", reason, release.applications)
    put_commit(tx, replace(last, is_set_aside=is_set_aside))


def shortened(text: str, length_max: int) -> str:
    """Cut out the middle of a long error, which begins with the file and ends with the line."""
    half = (length_max - 1) // 2
    return text if len(text) <= length_max else f"{text[:half]}…{text[-half:]}"


def _note(
    tx: Transaction, commit: Commit, action: EventAction, reason: str, apps: tuple[str, ...]
) -> None:
    name = (
        f"commit {commit.id[:8]} of {commit.repository} by {commit.author or 'an unknown author'}"
    )
    prefix = below_root(f"{apps[0]}/") if len(apps) == 1 else ROOT
    reason = shortened(reason, _REASON_MAX)
    tx.events.append(Event("commit", action, name, reason=reason, prefix=prefix))
