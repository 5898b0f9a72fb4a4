"""The result of a git commit, as `/v1/release/commits` returns it."""

import enum
from typing import Final

import msgspec

from registry.values.text.api_names import api_name

#: A commit's id, or its abbreviation.
COMMIT_PATTERN: Final = "[0-9a-fA-F]{4,64}"


class CommitState(enum.StrEnum):
    UNSEEN = "unseen"  # another folder of the same branch has the commit, but this one not yet
    WAITING = "waiting"  # for approval
    QUEUED = "queued"  # behind the rollout of a secret, or until harmed instances recover
    RUNNING = "running"
    PAUSED = "paused"
    WATCHED = "watched"  # served untried, and a failing check can still take it back
    SERVED = "served"
    UNTRIED = "untried"
    STOPPED = "stopped"  # the files were refused
    TAKEN_BACK = "taken-back"
    OVERTAKEN = "overtaken"  # by a later commit, or by files that were applied by hand


class CommitStandingObject(msgspec.Struct, frozen=True, rename=api_name):
    """Whether an application serves the files of a commit.

    `Application` is empty if the state holds for the whole repository. `Release` is the release
    that has led to the state, or 0.
    """

    application: str
    state: CommitState
    reason: str = ""
    release: int = 0


class CommitObject(msgspec.Struct, frozen=True, rename=api_name):
    """The result of a commit in one repository.

    `More` means that the repository has applications that the token may not read. `Warnings` are
    about the files of a followed branch, and need the permission to read the whole repository.
    """

    repository: str
    commit: str
    author: str
    applications: list[CommitStandingObject]
    more: bool = False
    warnings: list[str] = []
