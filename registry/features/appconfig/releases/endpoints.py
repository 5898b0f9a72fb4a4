"""`/v1/release/…`: makes and reads releases."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

from registry.errors import OverLimit
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.releases.applications import APPLICATION
from registry.features.appconfig.releases.applying import ApplyRelease, Outcome
from registry.features.appconfig.releases.comparing import (
    CHANGES_BYTES_MAX,
    VARIANTS_MAX,
    Case,
    compare,
    needed_objects,
)
from registry.features.appconfig.releases.drafts import drift, file_changes
from registry.features.appconfig.releases.patches import PatchObject, changed_lines, make_patch
from registry.features.appconfig.releases.pitfalls import pitfalls
from registry.features.appconfig.releases.proposals import Plan
from registry.features.appconfig.releases.purging import PurgeRelease
from registry.features.appconfig.releases.queries import (
    GetRelease,
    GetServed,
    ListReleases,
    StoredRelease,
)
from registry.features.appconfig.releases.schemas import (
    DirectoryBody,
    ManifestObject,
    ReleaseBody,
    ReleaseComparisonObject,
    ReleaseContentObject,
    ReleaseObject,
    ReleasePlanObject,
    content_object,
    plan_object,
    release_object,
)
from registry.features.appconfig.releases.uploads import BYTES_MAX, proposed_manifest
from registry.features.appconfig.rollouts.endpoints import (
    CHANGING,
    CONFLICT,
    NO_NUMBER,
    NUMBER,
    UNKNOWN,
    number_of,
    subjects_of,
)
from registry.features.appconfig.store.releases import unknown_release
from registry.features.appconfig.store.rights import validate_any
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.bodies import UNDECODABLE, json_body, validate_shape
from registry.http.errors import accepted
from registry.http.operations import UINT64, ErrorResponse, Parameter, Parsed, QueryFlag
from registry.http.params import DATACENTER, READ, REASON, parse_uint
from registry.http.reads import ask, read_response
from registry.http.targets import origin_of, write
from registry.runtime.background import in_background
from registry.runtime.sandbox import in_sandbox
from registry.state.base import Query

T = TypeVar("T")

routes = Routes(is_namespaced=True)

_INVALID: Final = ErrorResponse(400, "…")
_ONLY: Final = Parameter("app", "Only this application.")
_LINES: Final = QueryFlag("lines", "Also compare the files line by line.")
_FROM: Final = Parsed(
    "from",
    "The release to compare with; by default the one before.",
    UINT64,
    parse=parse_uint,
    invalid=NO_NUMBER,
)


async def _objects(show: Callable[[Any], T], rows: Iterable[Any]) -> list[T]:
    return await in_background(lambda throttle: list(map(show, throttle.through(rows))))


async def _ask(request: ApiRequest, query: Query) -> Any:
    return accepted((await ask(request, query, at_once=True)).value)


# Making a release


async def _body(request: ApiRequest, kind: type[T]) -> T:
    # The servers decide. This only keeps a stranger from making the agent compress megabytes.
    validate_any(await request.agent.permissions())
    raw = await request.body(2 * BYTES_MAX)
    return await in_background(lambda _: _decoded(raw, kind))


def _decoded(body: bytes, kind: type[T]) -> T:
    """Not `decode_json`: a directory may have more names than the maps of other requests."""
    validate_shape(body)
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UNDECODABLE.error(error) from None


async def _command(request: ApiRequest) -> ApplyRelease:
    body = await _body(request, ReleaseBody)
    return ApplyRelease(
        proposal=await in_background(lambda _: body.proposal()),
        message=body.message,
        commit=body.commit,
        origin=origin_of(request, body.message),
    )


async def _planned(request: ApiRequest, command: ApplyRelease) -> Plan:
    origin = replace(origin_of(request, command.message), is_dry_run=True)
    outcome: Outcome = await write(request, replace(command, origin=origin))
    assert outcome.plan is not None
    shown = {each.application: None for each in outcome.plan.changes}
    request.declare(subjects_of(dict.fromkeys(outcome.plan.applications) | shown))
    return outcome.plan


_PROPOSAL: Final = (DATACENTER, json_body(ReleaseBody), _INVALID, UNKNOWN, CONFLICT)


@routes.put("/v1/release/plan", *_PROPOSAL)
async def plan(request: ApiRequest) -> ReleasePlanObject:
    """Show how a release would change the merged configuration of each application and profile.

    It writes nothing, and needs read on all of `config/APP/` for each application and `_shared`.
    """
    found = await _planned(request, await _command(request))
    return await in_background(partial(plan_object, found))


@routes.put("/v1/release/apply", *_PROPOSAL)
async def apply(request: ApiRequest) -> ReleaseObject | None:
    """Change the configuration of some applications at one index, as a numbered release.

    It needs the permissions of a plan, and write on each layer that it changes. A rollback needs
    only write on `config/APP/rollback`. The response is null if nothing differs. The status is 409
    if `Base` is not that of a current plan, or if most values of a profile would be deleted without
    `AllowDeletes`.

    If instances use what changes, the release is rolled out step by step, unless it has `Now` or is
    a rollback. The response does not wait for that.
    """
    command = await _command(request)
    if request.subjects is not None:  # only a plan tells which applications the files are for
        await _planned(request, command)
    outcome: Outcome = await write(request, command)
    return None if outcome.release is None else release_object(outcome.release)


@routes.put("/v1/release/init", json_body(DirectoryBody), _INVALID)
async def init(request: ApiRequest) -> ManifestObject:
    """Propose a `registry.yaml` for a directory. It needs read on some part of `config/`."""
    body = await _body(request, DirectoryBody)
    upload = await in_background(lambda _: body.upload())
    return ManifestObject(*await in_sandbox(request.team, proposed_manifest, upload))


# Stored releases


@routes.get("/v1/release/list", *READ, _ONLY)
async def list_(request: ApiRequest) -> ReadResponse[list[ReleaseObject]]:
    """List the stored releases, the newest first.

    A token sees the applications that it may read or roll back. `Author` needs acl read, except
    for the token's own releases.
    """
    query = ListReleases(app=_ONLY.of(request))
    request.declare(subjects_of([query.app] if query.app else []))
    meta = await ask(request, query)
    paths = request.subjects
    shown = (
        each for each in meta.value if not paths or paths.allows(subjects_of(each.applications))
    )
    return read_response(query, meta, await _objects(release_object, shown))


@routes.get("/v1/release/info/", NUMBER, *READ, _ONLY, NO_NUMBER, UNKNOWN)
async def info(request: ApiRequest) -> ReadResponse[ReleaseContentObject]:
    """Return a release with the files of its applications, in the form that `apply` takes."""
    query = GetRelease(number=number_of(request), app=_ONLY.of(request))
    meta = await ask(request, query, at_once=True)
    stored: StoredRelease = accepted(meta.value)
    request.declare(subjects_of(stored.revisions))
    return read_response(query, meta, await in_background(partial(content_object, stored)))


@routes.get("/v1/release/diff/", NUMBER, *READ, _ONLY, _FROM, _LINES, NO_NUMBER, UNKNOWN)
async def diff(request: ApiRequest) -> ReadResponse[ReleaseComparisonObject]:
    """Show how the files, overrides and values of a release differ from those of another.

    For an application that the other release lacks, the last release before it counts.
    """
    first = _FROM.of(request) or 0
    query = GetRelease(number=number_of(request), app=_ONLY.of(request), first=first)
    meta = await ask(request, query, at_once=True)
    stored: StoredRelease = accepted(meta.value)
    request.declare(subjects_of(stored.revisions))
    compared, lines = await _compared(request.team, stored, query.app), list[str]()
    if _LINES.of(request):
        paths = {each.path for each in compared.files}
        try:
            lines, has_more = await in_sandbox(request.team, changed_lines, stored, paths)
        except OverLimit:
            has_more = True
        compared.has_more |= has_more
    found = await in_background(partial(plan_object, compared))
    return read_response(query, meta, ReleaseComparisonObject.of(found, lines=lines))


async def _compared(team: str, stored: StoredRelease, only: str) -> Plan:
    pairs = {
        app: (stored.earlier[app], new)
        for app, new in stored.revisions.items()
        if only in ("", app)
    }
    found, room_bytes = Plan(files=file_changes(pairs.values(), {})), CHANGES_BYTES_MAX
    for app, (old, new) in pairs.items():
        found.overrides += (each for each in drift(app, old, new) if each.action != "kept")
        await asyncio.sleep(0)
        before, after = (
            {owner: side[owner] for owner in (SHARED, app) if owner in side}
            for side in (stored.earlier, stored.revisions)
        )
        if before != after and room_bytes >= 0:
            needed = needed_objects(*before.values(), *after.values())
            objects, variants = {it: stored.objects[it] for it in needed}, stored.variants[app]
            case = Case(app, before, after, objects, variants=variants[:VARIANTS_MAX])
            found.has_more |= len(variants) > VARIANTS_MAX
            compared = await in_sandbox(team, compare, case, room_bytes, False)
            found.changes += compared.changes
            room_bytes = compared.room_bytes
            found.warnings += () if stored.lacks_shared else compared.broken
            found.warnings += compared.covered + await _pitfalls(replace(case, variants=variants))
    found.warnings = list(dict.fromkeys(found.warnings))
    found.has_more |= stored.is_partial or room_bytes < 0
    return found


async def _pitfalls(case: Case) -> list[str]:
    return await in_background(lambda _: pitfalls(case))


@routes.get("/v1/release/patch/", APPLICATION, *READ, _INVALID)
async def patch(request: ApiRequest) -> ReadResponse[PatchObject]:
    """Return the drift of an application as a patch for its files in git.

    It needs the permissions of a plan, and does not block.
    """
    query = GetServed(app=APPLICATION.of(request))
    request.declare(subjects_of([query.app]))
    meta = await ask(request, query, at_once=True)
    return read_response(query, meta, await in_sandbox(request.team, make_patch, meta.value))


@routes.put("/v1/release/purge/", *CHANGING)
async def purge(request: ApiRequest) -> ReleaseObject:
    """Erase the files of a stored release for good. It stays in the list.

    It needs write on all of `config/APP/` for each application of the release. The status is 409
    for a running rollout, and if all of its files are still served.
    """
    number = number_of(request)
    release = next((it for it in await _ask(request, ListReleases()) if it.number == number), None)
    request.declare(subjects_of(accepted(release or unknown_release(number)).applications))
    command = PurgeRelease(number=number, origin=origin_of(request, REASON.of(request) or ""))
    return release_object(await write(request, command))
