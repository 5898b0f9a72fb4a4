"""The leader's task: polls each git branch, and releases each new head commit once.

The last applied commit is recorded in the plugin's store, so a new leader does not apply it again.
If a leader dies before recording it, the next leader applies the same files again. That is
harmless: the config server makes no release without a change, and repeats no rolled-back change.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.errors import PermissionDenied, RegistryError, TokenNotFound, Unavailable
from registry.hooks import Finding, PluginContext
from registry.plugin_api import ReleaseResult

from . import git
from .settings import Repository

#: The shortest time between two checks of a branch, however many webhooks arrive.
PAUSE_S = 1.0
#: The extra pause before a retry if the servers are unavailable, as after an election.
RETRY_S = 3.0
#: The most findings to report. An error in one shared file can block a thousand applications, and
#: each finding is logged.
FINDINGS_MAX = 10

_CORRECT = "Push a correction. For -retry, -prune or -take-over, run `registry release apply`."
_SET_TOKEN = (
    "Create a token that may write config/APP/ for each application of this repository, and set "
    "it as the repository's `token` in `plugins.settings.git` on every server."
)
_ALLOW = (
    "Give the repository's token write permission on config/APP/, or delete the application's "
    "files. If the repository has released that application before, deleting is not enough: also "
    "run `registry release apply -prune` in a clone, with a token that has the permission. "
    "`registry release plan -prune` names what that removes."
)


class Applied(msgspec.Struct, frozen=True):
    """The last commit that was applied from a repository, and the folder that was read."""

    commit: str = ""
    path: str = ""
    has_stopped: bool = False  # whether some application did not get this commit


class Follower:
    """Polls the branch of one repository, and releases its new commits."""

    def __init__(self, context: PluginContext, repository: Repository, clones: Path) -> None:
        self._context, self._repository, self._clones = context, repository, clones
        self._name = repository.release_name
        self.is_due = asyncio.Event()
        #: The problems that the last check of the branch has found.
        self.findings: list[Finding] = []

    async def run(self) -> None:
        while True:
            self.is_due.clear()
            try:
                self._report(await self._look())
            except Unavailable:
                await asyncio.sleep(RETRY_S)
                self.is_due.set()
            except (git.GitError, OSError, RegistryError) as error:
                text = f"Cannot read the branch {self._repository.branch} of {self._name}: {error}"
                remedy = "Check the git host, the branch and `plugins.settings.git`."
                self._report([_warning(text, remedy)])
            await asyncio.sleep(PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._repository.interval_s - PAUSE_S):
                    await self.is_due.wait()

    async def _look(self) -> list[Finding]:
        """Release the newest commit if it is new. Returns warnings if applications lack it."""
        if reason := await self._token_error():
            return [_warning(f"Nothing is released from {self._name}: {reason}", _SET_TOKEN)]
        releases = self._context.api.releases.as_client(self._repository.token)
        store = self._context.store
        entry = await store.get(self._name)
        last = msgspec.json.decode(entry.value, type=Applied) if entry else Applied()
        if last == Applied(await git.head_of(self._repository), self._repository.path):
            return []
        wanted = await git.fetch(self._repository, self._clones)
        is_new = (wanted.commit, self._repository.path) != (last.commit, last.path)
        commit = f"Commit {wanted.commit[:8]} of {self._name}"
        try:
            # Apply a commit only once. After that, only do a dry run, to see whether the
            # applications that it failed for have been released by hand.
            result = await (releases.apply if is_new else releases.plan)(wanted)
        except Unavailable:
            raise
        except PermissionDenied as error:
            return [_warning(f"{commit} is refused: {_denial_text(error)}", _ALLOW)]
        except RegistryError as error:
            return [_warning(f"{commit} is refused: {error}", _CORRECT)]
        if result.number:
            self._context.logger.info("%s is release %d", commit, result.number)
        findings = _stopped(commit, result) + ([] if is_new else _still_behind(commit, result))
        applied = Applied(wanted.commit, self._repository.path, bool(findings))
        if applied != last:
            index = entry.modify_index if entry else 0
            await store.put(self._name, msgspec.json.encode(applied), cas=index)
        return findings

    async def _token_error(self) -> str | None:
        if not self._context.config["acl"]["enabled"]:
            return None
        if not self._repository.token:
            return "access control is on, and the repository has no token"
        try:
            await self._context.api.using(token=self._repository.token).permissions()
        except TokenNotFound:
            return "its token does not exist, or has expired"
        return None

    def _report(self, findings: list[Finding]) -> None:
        for each in findings:
            if each not in self.findings:
                self._context.logger.warning("%s", each.text)
        self.findings = findings


def _denial_text(error: PermissionDenied) -> str:
    if error.decision is None:
        return str(error)
    if error.name == "<hidden>":  # the servers name no stored application that a token may not read
        return (
            "the repository's token lacks permission for an application that the repository has "
            "released before, and needs it even if the commit deletes that application"
        )
    return f"the repository's token lacks write permission on the key prefix {error.name}"


def _stopped(commit: str, result: ReleaseResult) -> list[Finding]:
    return [
        _warning(f"{commit} is stopped for {each.name}: {each.reason}", _CORRECT)
        for each in result.stopped[:FINDINGS_MAX]
    ]


def _still_behind(commit: str, plan: ReleaseResult) -> list[Finding]:
    """Warn about applications that could now take this commit, but do not have it.

    The commit is not applied again, because that could undo what a person has released since.
    """
    if not (plan.has_changes and plan.applications):
        return []
    names = ", ".join(each.name for each in plan.applications[:FINDINGS_MAX])
    text = f"{commit} is not served to {names}"
    return [_warning(text, "Push any commit, or run `registry release apply`.")]


def _warning(text: str, remedy: str) -> Finding:
    # File names and the git host's messages are untrusted, so remove control characters.
    printable = "".join(each if each.isprintable() else " " for each in text)
    return Finding(severity="warning", text=f"{printable.rstrip('.')}.", remedy=remedy)


class Followers:
    """The followers of all repositories. They exist only while this server leads."""

    def __init__(self, context: PluginContext) -> None:
        self._context = context
        self._by_name: dict[str, Follower] = {}
        self._has_new_settings = asyncio.Event()

    async def lead(self) -> None:
        clones = self._context.data_dir / "clones"
        # Delete any clones that a crash has left behind.
        await asyncio.to_thread(shutil.rmtree, clones, ignore_errors=True)
        await asyncio.to_thread(clones.mkdir, exist_ok=True)
        while True:
            await self._follow_until_reload(clones)

    async def _follow_until_reload(self, clones: Path) -> None:
        self._has_new_settings.clear()
        self._by_name = {
            each.release_name: Follower(self._context, each, clones)
            for each in self._context.settings.repositories
        }
        supervise = self._context.tasks.supervise
        tasks = [supervise(each.run, name=name) for name, each in self._by_name.items()]
        try:
            await self._has_new_settings.wait()
        finally:
            self._by_name = {}
            for task in tasks:
                task.cancel()

    def settings_changed(self) -> None:
        self._has_new_settings.set()

    def look_at(self, names: Iterable[str]) -> None:
        for name in self._by_name.keys() & names:
            self._by_name[name].is_due.set()

    def findings(self) -> list[Finding]:
        return [finding for each in self._by_name.values() for finding in each.findings]
