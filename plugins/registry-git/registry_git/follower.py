"""The leader's task: polls each git branch, and releases each new head commit once.

The last applied commit is recorded in the plugin's store, so a new leader does not apply it again.
If a leader dies before recording it, the next leader applies the same files again. That is
harmless: the config server makes no release without a change, and tries no failed files again.

What is wrong with a commit is recorded with that commit, for its author. A finding is only for what
an operator must repair, such as an unreachable git host.
"""

import asyncio
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from registry.errors import (
    PermissionDenied,
    RegistryError,
    TokenNotFound,
    Unavailable,
)
from registry.hooks import Finding, PluginContext
from registry.plugin_api import BranchHead

from . import git
from .settings import Repository, Settings

#: The shortest time between two checks of a branch, however many webhooks arrive.
PAUSE_S = 1.0
#: The extra pause before a retry if the servers are unavailable, as after an election.
RETRY_S = 3.0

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
    is_recorded: bool = False  # whether the config server has the commit's result


class Follower:
    """Polls the branch of one repository, and releases its new commits."""

    def __init__(
        self, context: PluginContext[Settings], repository: Repository, clones: Path
    ) -> None:
        self._context = context
        self._repository = repository
        self._clones = clones
        self._name = repository.release_name
        self.is_due = asyncio.Event()
        #: The commit and the reason, while the head is refused. It is tried at each look, because
        #: the cause may lie outside the commit, as with a permission.
        self._refused = ("", "")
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
        """Release the newest commit if it is new. Returns warnings for the operator."""
        if reason := await self._token_error():
            return [_warning(f"Nothing is released from {self._name}: {reason}", _SET_TOKEN)]
        store = self._context.store
        path = self._repository.path
        entry = await store.get(self._name)
        last = msgspec.json.decode(entry.value, type=Applied) if entry else Applied()
        newest = await git.head_of(self._repository)
        if last == Applied(newest, path, is_recorded=True):
            return []
        head = await self._release(last)
        if head.refusal and self._refused == (head.commit, head.refusal):
            return []
        self._log(head)
        await self._record(head)
        self._refused = (head.commit, head.refusal) if head.refusal else ("", "")
        # After a refusal, a force-push back to the last applied commit must be recorded again.
        applied = Applied(last.commit, last.path)
        if head.result:
            applied = Applied(head.commit, path, is_recorded=True)
        if applied != last:
            index = entry.modify_index if entry else 0
            await store.put(self._name, msgspec.json.encode(applied), cas=index)
        return []

    async def _release(self, last: Applied) -> BranchHead:
        """Fetch and apply the head, and return it with its result or its refusal."""
        releases = self._context.api.releases.as_client(self._repository.token)
        try:
            head, wanted = await git.fetch(
                self._repository, self._clones, self._refused[0] or last.commit
            )
        except git.BadCommit as error:
            return error.head
        is_new = (head.commit, self._repository.path) != (last.commit, last.path)
        try:
            # Applying a commit twice could undo what a person has released since.
            return replace(head, result=await (releases.apply if is_new else releases.plan)(wanted))
        except Unavailable:
            raise
        except PermissionDenied as error:
            return replace(head, refusal=f"{_denial_text(error)}. {_ALLOW}")
        except RegistryError as error:
            return replace(head, refusal=str(error))

    def _problem(self, head: BranchHead) -> str:
        """Describe why some application did not get the commit; "" if all did."""
        commit = f"Commit {head.commit[:8]} of {self._name}"
        if head.result is None:
            return f"{commit} is refused: {head.refusal}"
        if head.result.stopped:
            first = head.result.stopped[0]
            return f"{commit} is stopped for {first.name}: {first.reason}"
        return ""

    def _log(self, head: BranchHead) -> None:
        logger = self._context.logger
        if problem := self._problem(head):
            logger.warning("%s", _printable(problem))
        if head.result and (number := head.result.number):
            logger.info("Commit %s of %s is release %d", head.commit[:8], self._name, number)

    async def _record(self, head: BranchHead) -> None:
        followed = {each.release_name: each for each in self._context.settings.repositories}
        own = self._repository
        siblings = [
            name
            for name, each in followed.items()
            if (each.url, each.branch) == (own.url, own.branch) and name != self._name
        ]
        head = replace(head, refusal=_printable(head.refusal), siblings=siblings)
        await self._context.api.releases.record_head(head, followed=list(followed))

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


def _printable(text: str) -> str:
    """Remove control characters, because file names and the git host's messages are untrusted."""
    return "".join(each if each.isprintable() else " " for each in text)


def _warning(text: str, remedy: str) -> Finding:
    return Finding(severity="warning", text=f"{_printable(text).rstrip('.')}.", remedy=remedy)


class Followers:
    """The followers of all repositories. They exist only while this server leads."""

    def __init__(self, context: PluginContext[Settings]) -> None:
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
