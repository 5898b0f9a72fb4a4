"""`api.releases`: plans and releases for plugins.

On a server, a plugin writes with the server's own authority, so its declared permissions must be
checked here. The affected applications are known only once the files are parsed. So each call first
asks for a plan, and checks the permissions for the applications in that plan.
"""

import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS
from registry.agent.api.actor import Actor
from registry.api_objects.reasons import failure_text
from registry.api_objects.rollouts import State
from registry.appconfig.files.profile_selection import MANIFEST, validate_name
from registry.appconfig.revisions.revision import Assignment
from registry.appconfig.uploads import Upload, pack
from registry.errors import CommandRefused, InvalidInput
from registry.features.appconfig.plan.draft_files import validate_repository
from registry.features.appconfig.proposal import Plan, Proposal
from registry.features.appconfig.rollout.canary_selection import grouped
from registry.features.appconfig.rollout.queries import may_read_instance
from registry.features.appconfig.store.apply_release import ApplyRelease
from registry.features.appconfig.store.branch_heads import (
    RECORDER_PREFIX,
    RecordCommit,
    shortened,
)
from registry.features.appconfig.store.commit_results import GetReleaseOrigin, ReleaseOrigin
from registry.features.appconfig.store.release_queries import ListReleases, Summary
from registry.features.appconfig.tables.commits import Commit, Stop
from registry.features.appconfig.tables.permissions import (
    ROOT,
    claim_prefix,
    may_read_folder,
    validate_reader,
    validate_writer,
)
from registry.plugin_api import (
    BranchHead,
    Read,
    ReleasedApplication,
    ReleaseDetails,
    ReleaseFiles,
    ReleaseResult,
    StoppedApplication,
)
from registry.runtime.background import in_background
from registry.state.base import WriteOrigin
from registry.values.text.quote import first_few

#: How often `apply` plans again because another release or a rollout has come in between.
_RETRIES_MAX: Final = 3
#: The limits of a recorded commit: characters of a text, reasons, warnings, and earlier commits.
_TEXT_MAX: Final = 1000
_STOPS_MAX: Final = 20
_WARNINGS_MAX: Final = 10
_EARLIER_MAX: Final = 200


class AgentReleases(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Releases`."""

    _actor: Actor

    def as_client(self, token: str) -> AgentReleases:
        if not isinstance(token, str):  # None would mean the server's own authority
            raise InvalidInput("invalid argument: the token must be a string")
        return AgentReleases(replace(self._actor, token=token, declared=lambda: ALL_PERMISSIONS))

    async def set_secrets(
        self, application: str, values: Mapping[str, str], *, version: str, profile: str = ""
    ) -> ReleasedApplication:
        if not (values and version):
            raise InvalidInput("invalid argument: give a version and at least one secret")
        self._validate_reader(application)
        with self._actor.explaining_denials():
            validate_writer(self._actor.declared(), [application])
        secret = partial(Assignment, application=application, profile=profile, is_secret=True)
        proposal = Proposal(assignments=tuple(secret(name=it, value=values[it]) for it in values))
        message = f"secrets for {profile or 'all profiles'}: {version}"
        command = ApplyRelease(proposal=proposal, message=message, secrets=(profile, version))
        return await _until_unmoved(
            partial(self._release_once, application, command, (profile, version))
        )

    async def _release_once(
        self, app: str, command: ApplyRelease, secrets: tuple[str, str]
    ) -> ReleasedApplication:
        """Release secrets, unless a stored release of the application has this profile and version.

        The plan comes before the search, so its `base` makes the leader refuse the release if
        another caller has made one since the search.
        """
        actor = replace(self._actor, options=replace(self._actor.options, mode="consistent"))
        planner = replace(actor, origin=replace(actor.origin or WriteOrigin(), is_dry_run=True))
        plan = (await planner.write(command)).plan
        assert plan is not None
        stored = (await actor.fetch(ListReleases(app=app))).value
        if earlier := _standings([each for each in stored if each.release.has_secrets(*secrets)]):
            return earlier[0]
        assert command.proposal is not None
        proposal = replace(command.proposal, base=plan.base)
        command = replace(command, proposal=proposal)
        outcome = await actor.write(command)
        assert outcome.plan is not None
        return self._result(outcome.plan, outcome.number).applications[0]

    def history(self, application: str) -> Read[Sequence[ReleasedApplication]]:
        validate = partial(self._validate_reader, application)
        actor = replace(self._actor, is_cached=False)
        return actor.read(ListReleases(app=application), validate, _standings)

    def _validate_reader(self, application: str) -> None:
        validate_name(application)
        prefix = claim_prefix(application)
        self._actor.reaches("path", "/v1/release/")
        self._actor.reaches("prefix", prefix.decode())
        with self._actor.explaining_denials():
            validate_reader(self._actor.declared(), prefix)

    async def plan(self, wanted: ReleaseFiles) -> ReleaseResult:
        _, plan = await self._planned(wanted)
        return self._result(plan, 0)

    async def apply(self, wanted: ReleaseFiles) -> ReleaseResult:
        return await _until_unmoved(partial(self._apply, wanted))

    async def record_head(self, head: BranchHead, *, followed: Sequence[str]) -> None:
        actor = self._actor
        validate_repository(head.repository)
        actor.reaches("path", "/v1/release/")
        actor.require("key", RECORDER_PREFIX, "write-tree")
        commit = _commit(head, actor.origin.identity if actor.origin else "")
        hidden = _hidden_warnings(head.result.hidden_values if head.result else ())
        command = RecordCommit(commit=commit, followed=tuple(followed), hidden_values=hidden)
        await actor.write(command)

    def details(self, application: str, release: int) -> Read[ReleaseDetails]:
        actor = self._actor

        def validate() -> None:
            actor.reaches("path", "/v1/release/")
            actor.reaches("prefix", claim_prefix(application).decode())
            with actor.explaining_denials():
                validate_reader(actor.declared(), claim_prefix(application))

        def convert(found: ReleaseOrigin) -> ReleaseDetails:
            shown = (each for each in found.failing if may_read_instance(actor.declared(), each))
            return ReleaseDetails(
                commit=found.commit,
                commit_author=found.commit_author,
                undoes=found.undoes,
                source=found.source,
                is_resumed=found.is_resumed,
                message=found.message,
                guarded_by=found.guarded_by,
                overrides=found.overrides,
                failing=tuple((each.node, each.id) for each in shown),
            )

        return actor.read(GetReleaseOrigin(app=application, number=release), validate, convert)

    async def _apply(self, wanted: ReleaseFiles) -> ReleaseResult:
        proposal, plan = await self._planned(wanted)
        with self._actor.explaining_denials():
            validate_writer(self._actor.declared(), _concerned(plan))
        if not plan.has_changes:
            return self._result(plan, 0)
        command = _command(wanted, replace(proposal, base=plan.base))
        outcome = await self._actor.write(command)
        assert outcome.plan is not None
        return self._result(outcome.plan, outcome.number)

    async def _planned(self, wanted: ReleaseFiles) -> tuple[Proposal, Plan]:
        """Plan a release, sending only the files that the servers need and lack."""
        actor = self._actor
        files = dict(wanted.files)
        unreadable = dict(wanted.unreadable)
        if not (files or unreadable) or not all(
            type(a) is str and type(b) is bytes for a, b in files.items()
        ):
            raise InvalidInput("invalid argument: give at least one file, as bytes by its path")
        actor.reaches("path", "/v1/release/")
        actor.require_some("key", ROOT.decode())
        origin = replace(actor.origin or WriteOrigin(), is_dry_run=True)
        planner = replace(actor, origin=origin)
        sent = {MANIFEST}
        if MANIFEST in unreadable:
            raise InvalidInput(unreadable[MANIFEST])
        while True:
            proposal = Proposal(
                repository=wanted.repository,
                upload=await actor.run(partial(_packed, files, unreadable, sent)),
                prunes=wanted.prune,
                takes_over=wanted.take_over,
                lists_earlier_stops=True,
            )
            plan = (await planner.write(_command(wanted, proposal))).plan
            assert plan is not None
            if not plan.missing:
                break
            if needed := sent.intersection(plan.missing, unreadable):  # or this would never end
                raise InvalidInput(unreadable[min(needed)])
            sent.update(plan.missing)
        with actor.explaining_denials():
            for prefix in map(claim_prefix, _concerned(plan)):
                actor.reaches("prefix", prefix.decode())
                validate_reader(actor.declared(), prefix)
        return proposal, plan

    def _result(self, plan: Plan, number: int) -> ReleaseResult:
        declared = self._actor.declared()
        hidden = [f"{it.name} in {it.application}" for it in plan.overrides if it.action == "hides"]
        stopped = {each.application for each in plan.stopped}
        apps = (app for app in plan.warnings_by_app if app not in stopped)
        return ReleaseResult(
            number=number,
            has_changes=plan.has_changes,
            applications=tuple(
                _released(
                    it.application, it.release or number, it.state, it.reason, it.awaits_recovery
                )
                for it in plan.applications
            ),
            stopped=tuple(
                StoppedApplication(
                    it.application, it.kind, it.reason, plan.failed_before.get(it.application, 0)
                )
                for it in plan.stopped
            ),
            unclaimed=tuple(app for app in plan.unclaimed if may_read_folder(declared, app)),
            changed_files=tuple(each.path for each in plan.files if each.action),
            warnings=(*_hidden_warnings(hidden), *plan.warnings),
            hidden_values=tuple(hidden),
            rollout_warnings=tuple(it for app in apps for it in plan.warnings_by_app[app]),
            head=plan.same_head or number,
        )


def _hidden_warnings(names: Sequence[str]) -> tuple[str, ...]:
    """Return a warning if overrides hide changes, because the files' author sees no plan."""
    listed = first_few(list(names), _WARNINGS_MAX)
    text = f"an override hides the new value of {listed}: see `registry release unset`"
    return (text,) if names else ()


def _commit(head: BranchHead, plugin: str) -> Commit:
    stopped = head.result.stopped if head.result else ()
    stops = [
        Stop(
            tuple(each.name for each in apps),
            shortened(reason, _TEXT_MAX),
            failure_text(failed) if failed else None,
        )
        for (reason, failed), apps in grouped(
            stopped, lambda it: (it.reason, it.failed_release)
        ).items()
    ]
    return Commit(
        repository=head.repository,
        id=head.commit,
        author=head.author[:_TEXT_MAX],
        head=head.result.head if head.result else 0,
        refusal=shortened(head.refusal, _TEXT_MAX),
        stops=tuple(stops[:_STOPS_MAX]),
        repeating=tuple(each.name for each in stopped if each.kind == "withdrawn"),
        warnings=_file_warnings(head.result) if head.result else (),
        alike=tuple(head.alike[:_EARLIER_MAX]),
        skipped=tuple(head.skipped[:_EARLIER_MAX]),
        siblings=tuple(head.siblings),
        plugin=plugin,
    )


def _file_warnings(result: ReleaseResult) -> tuple[str, ...]:
    """Leave out the warnings about an application's rollout, which are soon out of date."""
    passing = set(result.rollout_warnings)
    kept = [each for each in result.warnings if each not in passing]
    if rest := kept[_WARNINGS_MAX:]:
        kept[_WARNINGS_MAX:] = [f"and {len(rest)} more: `registry release plan` lists them"]
    return tuple(shortened(each, _TEXT_MAX) for each in kept)


async def _packed(
    files: Mapping[str, bytes], unreadable: Mapping[str, str], sent: set[str]
) -> bytes:
    def packed(_: object) -> bytes:
        unsent = files.keys() - sent
        digests = {path: hashlib.sha256(files[path]).hexdigest() for path in unsent}
        digests |= dict.fromkeys(unreadable, "")
        errors = {path: unreadable[path] for path in unreadable.keys() & sent}
        return pack(Upload({path: files[path] for path in files.keys() & sent}, digests, errors))

    return await in_background(packed)


def _command(wanted: ReleaseFiles, proposal: Proposal) -> ApplyRelease:
    return ApplyRelease(
        proposal=proposal,
        message=wanted.message,
        commit=wanted.commit,
        commit_author=wanted.commit_author,
    )


def _concerned(plan: Plan) -> list[str]:
    """Return the claims and applications for which the release needs permission."""
    apps = [each.application for each in plan.applications]
    apps += (each.application for each in plan.stopped)
    return sorted({*plan.claims, *plan.taken_over, *apps})


async def _until_unmoved[T](release: Callable[[], Awaitable[T]]) -> T:
    """Await `release`, and repeat it after a conflict, such as a change since its plan."""
    for _ in range(_RETRIES_MAX):
        try:
            return await release()
        except CommandRefused as error:
            if error.kind != "conflict":
                raise
    return await release()


def _released(
    app: str, number: int, state: State, reason: str, awaits_recovery: bool | None
) -> ReleasedApplication:
    return ReleasedApplication(app, number, state.value, reason, bool(awaits_recovery))


def _standings(stored: Sequence[Summary]) -> Sequence[ReleasedApplication]:
    return [
        _released(
            it.application,
            each.release.number,
            it.state,
            it.reason,
            it.application in (each.awaiting_recovery or ()),
        )
        for each in stored
        for it in each.applications
    ]
