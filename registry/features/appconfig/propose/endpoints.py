"""`/v1/release/…`: makes and reads releases."""

import asyncio
import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects.commits import COMMIT_PATTERN, CommitObject
from registry.api_objects.release_plans import (
    ManifestObject,
    ReleaseComparisonObject,
    ReleaseOutcomeObject,
    ReleasePlanObject,
)
from registry.api_objects.releases import (
    ApplicationObject,
    OverrideObject,
    ReleaseContentObject,
    ReleaseObject,
    RepositoryObject,
)
from registry.api_objects.rollouts import State
from registry.appconfig.directory import proposed_manifest
from registry.appconfig.revisions import file_diffs
from registry.appconfig.revisions.comparison import (
    CHANGES_BYTES_MAX,
    REPORTED_MAX,
    RevisionPair,
    compare,
    file_values,
    needed_objects,
)
from registry.appconfig.revisions.plan_objects import digests_of, file_changes
from registry.errors import OverLimit, ServerTooOld
from registry.features.appconfig.plan.draft import drift
from registry.features.appconfig.proposal import Plan
from registry.features.appconfig.propose.schemas import (
    InitBody,
    ReleaseBody,
    content_object,
    outcome_object,
    override_object,
    plan_object,
    release_object,
)
from registry.features.appconfig.rollout.commands import ApproveRelease
from registry.features.appconfig.rollout.endpoints import (
    APPLICATION,
    CONFLICT,
    INVALID,
    NO_NUMBER,
    UNKNOWN,
    subjects_of,
)
from registry.features.appconfig.store.application_queries import (
    GetOverrides,
    ListApplications,
    ListRepositories,
)
from registry.features.appconfig.store.apply_release import ApplyRelease, Outcome
from registry.features.appconfig.store.commit_results import ListCommits
from registry.features.appconfig.store.release_queries import (
    GetRelease,
    GetSummary,
    ListReleases,
    StoredRelease,
    Summary,
)
from registry.features.appconfig.store.retention import PurgeRelease
from registry.features.appconfig.tables.permissions import validate_any, validate_proposer
from registry.http.api import ApiRequest, ReadResponse, Routes, index_headers
from registry.http.operations import UINT64, Parameter, argument
from registry.http.reads import ask, read_response
from registry.http.requests.bodies import UNDECODABLE, json_body, validate_shape
from registry.http.requests.params import DATACENTER, READ, REASON, parse_uint
from registry.http.requests.targets import origin_of, write
from registry.http.responses.errors import accepted, to_error
from registry.runtime.background import in_background
from registry.runtime.file_tree import BYTES_MAX
from registry.runtime.sandbox import in_sandbox
from registry.state.base import Query, Refused

routes = Routes(is_namespaced=True)

_NUMBER: Final = argument("number", "The number of the release.", "Missing release number", UINT64)
_CHANGING: Final = (_NUMBER, DATACENTER, REASON, NO_NUMBER, UNKNOWN, CONFLICT)
_APPROVED: Final = Parameter("app", "Approve only for this application.", repeated=True)
_ONLY: Final = Parameter("app", "Only this application.")


def _number_of(request: ApiRequest) -> int:
    try:
        return parse_uint(text := _NUMBER.of(request))
    except ValueError:
        raise NO_NUMBER.error(text) from None


def _names_in(summary: Summary) -> tuple[str, ...]:
    return (*summary.release.applications, *summary.release.claims)


async def _listed[Row, T](
    request: ApiRequest,
    query: Query[list[Row]],
    names_of: Callable[[Row], Iterable[str]],
    show: Callable[[Row], T],
) -> ReadResponse[list[T]]:
    """Run a list query, and leave out the applications that `block_endpoints` hides."""
    meta = await ask(request, query)
    paths = request.subjects
    rows = (each for each in meta.value if not paths or paths.allows(subjects_of(names_of(each))))
    shown = await in_background(lambda throttle: list(map(show, throttle.through(rows))))
    return read_response(query, meta, shown)


# Making a release


async def _body[T](
    request: ApiRequest, kind: type[T], validate: Callable[[Permissions], None]
) -> T:
    # The servers check permissions. This early check only keeps an unauthorized client from making
    # the agent compress megabytes.
    validate(await request.caller.permissions())
    raw = await request.body(2 * BYTES_MAX)
    return await in_background(lambda _: _decoded(raw, kind))


def _decoded[T](body: bytes, kind: type[T]) -> T:
    """Decode a body without the limit of `decode_json`, since a directory may have many files."""
    validate_shape(body)
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UNDECODABLE.error(error) from None


async def _command(request: ApiRequest) -> ApplyRelease:
    body = await _body(request, ReleaseBody, validate_proposer)
    return ApplyRelease(
        proposal=await in_background(lambda _: body.proposal()),
        message=body.message,
        commit=body.commit,
        commit_author=body.commit_author,
        origin=origin_of(request, body.message),
    )


async def _write(request: ApiRequest, command: ApplyRelease) -> Outcome:
    try:
        return await write(request, command)
    except ServerTooOld:  # nothing was executed
        if not (command.proposal and command.proposal.keeps_own):
            raise
        # The rule that `KeepOwn` lifts begins only with the finish of the upgrade.
        proposal = replace(command.proposal, keeps_own=False)
        return await write(request, replace(command, proposal=proposal))


async def _planned(request: ApiRequest, command: ApplyRelease) -> Plan:
    origin = replace(origin_of(request, command.message), is_dry_run=True)
    outcome = await _write(request, replace(command, origin=origin))
    assert outcome.plan is not None
    request.declare(subjects_of(outcome.plan.claims))
    return outcome.plan


_PROPOSAL: Final = (DATACENTER, json_body(ReleaseBody), INVALID, UNKNOWN, CONFLICT)


@routes.put("/v1/release/plan", *_PROPOSAL)
async def plan(request: ApiRequest) -> ReleasePlanObject:
    """Show what `apply` would do, and how the configuration of each application would change.

    It writes nothing, and needs read wherever `apply` needs write.
    """
    found = await _planned(request, await _command(request))
    is_personal = request.agent.config.is_personal and request.caller.is_home
    return await in_background(partial(plan_object, found, message_is_optional=is_personal))


@routes.put("/v1/release/apply", *_PROPOSAL)
async def apply(request: ApiRequest) -> ReleaseOutcomeObject:
    """Release the files of a repository, set overrides, roll back, or remove a repository.

    Files need write on all that their repository claims. With `Only`, and for overrides, write on
    all of `config/APP/` is enough. `Rollback` and `Resume` need only write on
    `config/APP/rollback`. To reject a waiting release, write on `approvals/APP` is enough too.

    Each application is validated separately, so the status is 200 even if some are `Stopped`. It is
    409 if `Base` is not that of a current plan, or if another repository has one of the
    applications. The response does not wait for rollouts.
    """
    command = await _command(request)
    # `block_endpoints` and the audit log need the affected applications, which only a plan reveals.
    if request.subjects is not None:
        await _planned(request, command)
    outcome = await _write(request, command)
    assert outcome.plan is not None
    return await in_background(partial(outcome_object, outcome.plan, outcome.number))


@routes.put("/v1/release/init", json_body(InitBody), INVALID)
async def init(request: ApiRequest) -> ManifestObject:
    """Propose a `registry.yaml` for a directory. It needs read on some part of `config/`."""
    body = await _body(request, InitBody, validate_any)
    upload = await in_background(lambda _: body.upload())
    found = await in_sandbox(request.tenant, proposed_manifest, upload, body.framework)
    return ManifestObject(*found)


# Stored releases


@routes.get("/v1/release/list", *READ, _ONLY)
async def list_(request: ApiRequest) -> ReadResponse[list[ReleaseObject]]:
    """List the stored releases, the newest first. With `app`, it is that application's history.

    A token sees the applications that it may read, approve or roll back. `Author` needs acl read,
    except for the token's own releases.
    """
    query = ListReleases(app=_ONLY.of(request))
    request.declare(subjects_of([query.app] if query.app else []))
    return await _listed(request, query, _names_in, release_object)


@routes.get("/v1/release/state/", _NUMBER, *READ, NO_NUMBER, UNKNOWN)
async def state(request: ApiRequest) -> ReadResponse[ReleaseObject]:
    """Return a release with the state of each application. It blocks until one of them changes."""
    query = GetSummary(number=_number_of(request))
    meta = await ask(request, query)
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, tuple(index_headers(meta)))
    summary = meta.value
    request.declare(subjects_of(_names_in(summary)))
    return read_response(query, meta, await in_background(lambda _: release_object(summary)))


async def _summary(request: ApiRequest) -> Summary:
    query = GetSummary(number=_number_of(request))
    return accepted((await ask(request, query, at_once=True)).value)


@routes.put("/v1/release/approve/", *_CHANGING, _APPROVED)
async def approve(request: ApiRequest) -> list[str]:
    """Approve a release for each waiting application that the token may approve, and list them.

    It needs write on the key `approvals/APP`, and another person than the release's author.
    """
    summary = await _summary(request)
    only = _APPROVED.of(request)
    number = summary.release.number
    wanted = (each for each in summary.applications if not only or each.application in only)
    if not (waiting := [each for each in wanted if each.state is State.WAITING]):
        raise to_error(Refused(f"release {number} is not waiting for this approval", "conflict"))
    # If the token may approve no application, send the first anyway, to get the leader's error.
    apps = [each.application for each in [it for it in waiting if it.may_approve] or waiting[:1]]
    request.declare(subjects_of(apps))
    reason = REASON.of(request) or ""
    origin = origin_of(request, reason)
    await write(
        request,
        ApproveRelease(number=number, applications=tuple(apps), reason=reason, origin=origin),
    )
    return apps


@routes.put("/v1/release/purge/", *_CHANGING)
async def purge(request: ApiRequest) -> None:
    """Erase the files of a stored release for good. It stays in the list.

    It needs the permissions that the release has needed. The status is 409 while one of its
    rollouts is unfinished, and if its files are still served.
    """
    summary = await _summary(request)
    request.declare(subjects_of(_names_in(summary)))
    origin = origin_of(request, REASON.of(request) or "")
    await write(request, PurgeRelease(number=summary.release.number, origin=origin))


@routes.get("/v1/release/info/", _NUMBER, *READ, _ONLY, NO_NUMBER, UNKNOWN)
async def info(request: ApiRequest) -> ReadResponse[ReleaseContentObject]:
    """Return a release with its files, in the form that `apply` takes."""
    query = GetRelease(number=_number_of(request), app=_ONLY.of(request))
    meta = await ask(request, query, at_once=True)
    stored = _declared(request, accepted(meta.value))
    return read_response(query, meta, await in_background(partial(content_object, stored)))


def _declared(request: ApiRequest, stored: StoredRelease) -> StoredRelease:
    claims = (*stored.content.tree.claims, *stored.earlier.tree.claims)
    request.declare(subjects_of((*stored.content.revisions, *claims)))
    return stored


@routes.get("/v1/release/diff/", _NUMBER, *READ, _ONLY, NO_NUMBER, UNKNOWN)
async def diff(request: ApiRequest) -> ReadResponse[ReleaseComparisonObject]:
    """Show how a release differs from what each of its applications was served before."""
    query = GetRelease(number=_number_of(request), app=_ONLY.of(request), is_compared=True)
    meta = await ask(request, query, at_once=True)
    stored = _declared(request, accepted(meta.value))
    compared = await _compared(request.tenant, stored)
    pairs = await in_background(lambda _: _digest_pairs(stored))
    compared.files = await in_background(lambda _: file_changes(pairs, {}))
    try:
        lines, has_more = await in_sandbox(
            request.tenant, file_diffs.changed_lines, pairs, stored.objects
        )
    except OverLimit:
        lines = []
        has_more = True
    compared.has_more |= has_more
    found = await in_background(partial(plan_object, compared))
    return read_response(query, meta, ReleaseComparisonObject.of(found, lines=lines))


def _digest_pairs(stored: StoredRelease) -> list[tuple[dict[str, str], dict[str, str]]]:
    old = stored.earlier
    new = stored.content
    pairs = [
        (old.revisions[app].content.digests, each.content.digests)
        for app, each in new.revisions.items()
    ]
    return [*pairs, (digests_of(old.tree), digests_of(new.tree))]


async def _compared(tenant: str, stored: StoredRelease) -> Plan:
    found = Plan(has_more=stored.is_partial)
    room_bytes = CHANGES_BYTES_MAX
    for app, new in stored.content.revisions.items():
        old, reported = stored.earlier.revisions[app], stored.reported[app]
        found.overrides += (it for it in drift(app, old, new, "dropped") if it.action != "kept")
        await asyncio.sleep(0)
        if old != new and room_bytes >= 0:
            objects = {each: stored.objects[each] for each in needed_objects(old, new)}
            pair = RevisionPair(app, old, new, objects, reported=reported[:REPORTED_MAX])
            compared = await in_sandbox(tenant, compare, pair, room_bytes)
            found.changes += compared.changes
            found.warnings += (f"{app}: {each}" for each in compared.warnings)
            room_bytes = compared.room_bytes
    if stored.content.tree.is_spring:
        files = file_diffs.changed_files(stored.earlier.tree, stored.content.tree)
        changes, room_bytes = await in_sandbox(
            tenant, file_diffs.changed_values, files, stored.objects, room_bytes
        )
        found.changes += changes
    found.has_more |= room_bytes < 0
    return found


# Applications and repositories


_SERVICE: Final = Parameter(
    "service", "Only the applications that this service reports, or that name it."
)


@routes.get("/v1/release/applications", *READ, _ONLY, _SERVICE)
async def applications(request: ApiRequest) -> ReadResponse[list[ApplicationObject]]:
    """List the known applications. With `app`, return that application even if it is not known.

    A token sees the profiles that it may read. The fields about releases need permission to read
    all of `config/APP/`, to approve the application, or to roll it back.
    """
    query = ListApplications(app=_ONLY.of(request), service=_SERVICE.of(request))
    request.declare(subjects_of([query.app] if query.app else []))
    return await _listed(request, query, lambda each: [each.name], lambda each: each)


@routes.get("/v1/release/repositories", *READ)
async def repositories(request: ApiRequest) -> ReadResponse[list[RepositoryObject]]:
    """List the repositories, each with the claimed applications that the token may read."""
    request.declare([])
    return await _listed(request, ListRepositories(), lambda each: each.claims, lambda each: each)


_COMMIT: Final = Parameter("commit", "The id of a git commit, or at least its first 4 digits.")
_REPOSITORY: Final = Parameter("repository", "Only this repository.")


@routes.get("/v1/release/commits", *READ, _COMMIT, _REPOSITORY, INVALID)
async def commits(request: ApiRequest) -> ReadResponse[list[CommitObject]]:
    """Tell whether each application serves the files of a git commit.

    The list has an entry for each repository with that commit, so it is empty until the commit is
    fetched. Without `commit`, it has the head of each followed branch. A token sees an application
    if it may read all of `config/APP/`.
    """
    query = ListCommits(commit=_COMMIT.of(request).lower(), repository=_REPOSITORY.of(request))
    if query.commit and not re.fullmatch(COMMIT_PATTERN, query.commit):
        raise INVALID.error("Invalid commit: give 4 to 64 hexadecimal digits")
    request.declare([])
    return await _listed(
        request,
        query,
        lambda each: [it.application or "*" for it in each.applications],
        lambda each: each,
    )


@routes.get("/v1/release/overrides/", APPLICATION, *READ, INVALID)
async def overrides(request: ApiRequest) -> ReadResponse[list[OverrideObject]]:
    """List the overrides and secrets that an application is served, with the values of its files.

    It needs read on all of `config/APP/`.
    """
    query = GetOverrides(app=APPLICATION.of(request))
    request.declare(subjects_of([query.app]))
    meta = await ask(request, query)
    own = meta.value.new.overrides
    values = await in_sandbox(request.tenant, file_values, meta.value) if own else []
    return read_response(
        query, meta, list(map(partial(override_object, query.app), own, values, strict=False))
    )
