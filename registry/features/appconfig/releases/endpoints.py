"""`/v1/release/…`, and the report of the release that an instance runs."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from msgspec import UNSET, Meta
from msgspec.structs import replace

from registry.errors import PermissionDenied
from registry.features.appconfig.canaries.commands import AbortCanary, PromoteCanary
from registry.features.appconfig.canaries.queries import GetCanary, Progress
from registry.features.appconfig.canaries.schemas import CanaryBody, CanaryObject, canary_object
from registry.features.appconfig.layers.layout import ROOT, folder_of
from registry.features.appconfig.layers.merging import Step
from registry.features.appconfig.releases.applying import MESSAGE_CHARACTERS_MAX, ApplyRelease
from registry.features.appconfig.releases.plans import (
    Change,
    Difference,
    DiffReleases,
    Plan,
    PlanRelease,
)
from registry.features.appconfig.releases.purging import PurgeRelease
from registry.features.appconfig.releases.queries import (
    GetRelease,
    ListReleases,
    StoredRelease,
    unknown_release,
)
from registry.features.appconfig.releases.running import (
    ReleaseStatus,
    Report,
    Status,
)
from registry.features.appconfig.releases.storage import Release
from registry.features.appconfig.releases.trees import (
    BYTES_MAX,
    Documents,
    InvalidRelease,
    documents_from,
    pack,
    tree_from,
    unpack,
    validate_name,
)
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes, index_headers
from registry.http.bodies import UNDECODABLE, json_body, validate_shape
from registry.http.errors import accepted, to_error
from registry.http.operations import UINT64, ErrorResponse, Parameter, Parsed, argument
from registry.http.params import DATACENTER, READ, REASON, parse_uint
from registry.http.reads import ask, read_response
from registry.http.schemas.authors import AuthorObject
from registry.http.schemas.objects import ApiObject
from registry.http.targets import origin_of, write
from registry.runtime.background import in_background
from registry.state.acl.declarations import has_permission
from registry.state.base import WOULD_SUCCEED, Query, Refused
from registry.values.times import time_text

T = TypeVar("T")

routes = Routes(is_namespaced=True)

_Number = Annotated[int, Meta(ge=0, le=1 << 53)]

_INVALID: Final = ErrorResponse(400, "Invalid release: …")
_WRONG: Final = ErrorResponse(400, "invalid configuration: …")
_CONFLICT: Final = ErrorResponse(409, "…")
_UNKNOWN: Final = ErrorResponse(404, "release …")
_NO_NUMBER: Final = ErrorResponse(400, 'Invalid release number "…"')

_NUMBER: Final = argument("number", "The number of the release.", "Missing release number", UINT64)
_APPLICATION: Final = argument("app", "The application.", "Missing application name")
_ONLY: Final = Parameter("app", "Only this application.")
_FROM: Final = Parsed(
    "from",
    "The release to compare with; by default the one before.",
    UINT64,
    parse=parse_uint,
    invalid=_NO_NUMBER,
)


class ReleaseBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """Either `Applications` with their files, or `Rollback` with the number of a stored release.

    `Only` limits a rollback to one application. A plan ignores `Message`, `Base` and `Canary`.
    """

    applications: dict[str, Documents] = msgspec.field(default_factory=dict)
    rollback: _Number = 0
    only: str = ""
    message: Annotated[str, Meta(max_length=MESSAGE_CHARACTERS_MAX)] = ""
    base: Annotated[str, Meta(max_length=64)] = ""
    allow_deletes: bool = False
    canary: CanaryBody | None = None


class ReleaseObject(ApiObject, frozen=True, omit_defaults=True):
    """`Changed` are those of its `Applications` that it has changed, at `Index`.

    `State` is applied, canary, promoted or aborted. The last two have a `Reason`. `Purged`: its
    files were erased.
    """

    number: int
    index: int
    time: str
    message: str
    applications: tuple[str, ...]
    changed: tuple[str, ...]
    written: int
    deleted: int
    state: Literal["applied", "canary", "promoted", "aborted"]
    reason: str = ""
    author: AuthorObject | None = None
    rollback_of: int = 0
    purged: bool = False


class ReleaseContentObject(ApiObject, frozen=True):
    release: ReleaseObject
    applications: dict[str, Documents]


class ReleaseChangeObject(ApiObject, frozen=True):
    """`Action` is added, changed or removed. `Profile` is also `default` or `schema`.

    A value is missing if the name does not exist on that side, or if it contains a secret.
    """

    application: str
    profile: str
    name: str
    action: Literal["added", "changed", "removed"]
    old: Any = UNSET
    new: Any = UNSET


class ReleaseDifferenceObject(ApiObject, frozen=True):
    """`More`: changes may be missing, because they are too many or the token may not read them."""

    changes: list[ReleaseChangeObject]
    more: bool


class ReleasePlanObject(ReleaseDifferenceObject, frozen=True):
    """`Written` and `Deleted` count keys. With `Errors`, the release would be refused."""

    base: str
    changed: list[str]
    written: int
    deleted: int
    errors: list[str]


class ReleaseReportObject(ApiObject, frozen=True, omit_defaults=True):
    """`Time` is missing for an instance that has not reported. `Canary`: it gets the canary."""

    node: str
    instance: str
    service: str
    health: str
    canary: bool = False
    release: int = 0
    error: str = ""
    time: str = ""


class ReleaseStatusObject(ApiObject, frozen=True, omit_defaults=True):
    """`Release` is what instances get, except for those of a running `Canary`."""

    release: int
    instances: list[ReleaseReportObject]
    canary: CanaryObject | None = None


def _release_object(release: Release) -> ReleaseObject:
    author = AuthorObject.of(release.author) if release.author else None
    time = time_text(release.time_ms, digits_min=3)
    return ReleaseObject.of(
        release, index=release.modify_index, time=time, author=author, purged=release.is_purged
    )


def _change_object(change: Change) -> ReleaseChangeObject:
    action = "added" if change.old is None else "removed" if change.new is None else "changed"
    old, new = (msgspec.Raw(raw) if raw else UNSET for raw in (change.old, change.new))
    return ReleaseChangeObject.of(change, action=action, old=old, new=new)


async def _status_object(app: str, status: Status) -> ReleaseStatusObject:
    instances = status.canary.instances if status.canary else ()
    chosen = {(each.node, each.instance) for each in instances if each.application == app}

    def show(row: tuple[Report, str]) -> ReleaseReportObject:
        report, health = row
        time = time_text(report.time_ms, digits_min=3) if report.time_ms else ""
        is_chosen = (report.node, report.instance) in chosen
        return ReleaseReportObject.of(report, time=time, health=health, canary=is_chosen)

    rows = await _objects(show, zip(status.reports, status.health, strict=True))
    canary = canary_object(status.canary) if status.canary else None
    return ReleaseStatusObject(status.release, rows, canary)


async def _objects(show: Callable[[Any], T], rows: Iterable[Any]) -> list[T]:
    return await in_background(lambda throttle: list(map(show, throttle.through(rows))))


def _subjects(apps: Iterable[str]) -> list[subjects.Subject]:
    return [each for app in apps for each in subjects.of_key(folder_of(app), is_prefix=True)]


def _number(request: ApiRequest) -> int:
    try:
        return parse_uint(text := _NUMBER.of(request))
    except ValueError:
        raise _NO_NUMBER.error(text) from None


async def _ask(request: ApiRequest, query: Query) -> Any:
    return accepted((await ask(request, query, at_once=True)).value)


def _decoded(body: bytes) -> ReleaseBody:
    """Not `decode_json`: a file may have more names than the maps of other requests."""
    validate_shape(body)
    try:
        return msgspec.json.decode(body, type=ReleaseBody)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UNDECODABLE.error(error) from None


# Making a release


async def _proposed(request: ApiRequest) -> tuple[ReleaseBody, dict[str, bytes]]:
    """The body of a plan or of a release, and its packed trees."""
    # The servers decide. This only keeps a stranger from making the agent compress megabytes.
    permissions = await request.agent.permissions()
    if permissions.hides_all("key", ROOT):
        permissions.validate("key", ROOT, "read")
    raw = await request.body(BYTES_MAX)
    body = await in_background(lambda _: _decoded(raw))
    if bool(body.applications) == bool(body.rollback) or (body.only and not body.rollback):
        raise _INVALID.error("send either Applications, or Rollback with or without Only")
    if body.rollback:
        stored: StoredRelease = await _ask(request, GetRelease(number=body.rollback, app=body.only))
        if stored.is_partial:
            raise PermissionDenied(
                "Permission denied: the token may not read all applications of this release: "
                "name one"
            )
        if not (stored.release.is_published or body.canary):
            raise _INVALID.error(f"release {body.rollback} was never promoted: try it as a canary")
        trees = stored.trees
    else:
        value_bytes_max = request.agent.config.limits.kv_max_value_size
        trees = await in_background(lambda each: _packed(body, value_bytes_max, each.step))
    request.declare(_subjects(trees))
    return body, trees


def _packed(body: ReleaseBody, value_bytes_max: int, step: Step) -> dict[str, bytes]:
    try:
        trees = {}
        for app, documents in body.applications.items():
            validate_name(app)
            trees[app] = tree_from(app, documents, step)
            for leaf in trees[app]:
                if len(leaf.stored.value) > value_bytes_max:
                    raise InvalidRelease(f"{app}/{leaf.path} has over {value_bytes_max} bytes")
        return pack(trees)
    except InvalidRelease as error:
        raise _INVALID.error(error) from None


_PROPOSAL: Final = (DATACENTER, json_body(ReleaseBody), _INVALID, _UNKNOWN)


@routes.put("/v1/release/plan", *_PROPOSAL)
async def plan(request: ApiRequest) -> ReleasePlanObject:
    """Show how a release would change the merged configuration of each application and profile.

    It writes nothing, and needs read on `config/APP/` for each application. If the token may also
    write them, `Errors` includes what validators of plugins and `secrets.prefixes` would refuse.
    """
    body, trees = await _proposed(request)
    found: Plan = await _ask(request, PlanRelease(trees=trees, allows_deletes=body.allow_deletes))
    changes = await _shown_changes(request, found.difference)
    errors = found.errors or (
        await _errors_of_leader(request, body, trees) if found.changed else []
    )
    more = found.difference.has_more
    return ReleasePlanObject.of(found, changes=changes, more=more, errors=errors)


async def _errors_of_leader(
    request: ApiRequest, body: ReleaseBody, trees: dict[str, bytes]
) -> list[str]:
    """The refusal in a dry run. There is none for a reader: plugins see no denied write."""
    permissions = await request.agent.permissions()
    if not all(
        has_permission(permissions, "key", folder_of(app).decode(), "write-tree") for app in trees
    ):
        return []
    origin = replace(origin_of(request, body.message), is_dry_run=True)
    command = ApplyRelease(trees=trees, allows_deletes=body.allow_deletes, origin=origin)
    result = await request.agent.write(command)
    return [] if result == WOULD_SUCCEED else [result.reason]


async def _shown_changes(request: ApiRequest, difference: Difference) -> list[ReleaseChangeObject]:
    request.declare(_subjects({each.application: None for each in difference.changes}))
    return await _objects(_change_object, difference.changes)


@routes.put("/v1/release/apply", *_PROPOSAL, _WRONG, _CONFLICT)
async def apply(request: ApiRequest) -> ReleaseObject | None:
    """Replace the layers of some applications at one index, as a numbered release.

    It needs write on all of `config/APP/` for each application. The response is null if nothing
    differs. The status is 409 if `Base` is not that of a current plan, or if most keys of a layer
    would be deleted without `AllowDeletes`, or if a canary of these applications is running.

    With `Canary`, only some instances get the release until it is promoted. The response does not
    wait for that.
    """
    body, trees = await _proposed(request)
    try:
        canary = body.canary.request() if body.canary else None
    except ValueError as error:
        raise _INVALID.error(error) from None
    command = ApplyRelease(
        trees=trees,
        message=body.message,
        base=body.base,
        allows_deletes=body.allow_deletes,
        rollback_of=body.rollback,
        canary=canary,
        origin=origin_of(request, body.message),
    )
    release: Release | None = await write(request, command)
    return None if release is None else _release_object(release)


# Canaries


@routes.get("/v1/release/canary/", _NUMBER, *READ, _NO_NUMBER, _UNKNOWN)
async def canary(request: ApiRequest) -> ReadResponse[CanaryObject]:
    """Return the canary of a release, also after its end.

    It needs read on all of `config/APP/` for one of its applications. `Instances` has those whose
    service and node the token may read.
    """
    query = GetCanary(number=_number(request))
    meta = await ask(request, query)
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, tuple(index_headers(meta)))
    found: Progress = meta.value
    request.declare(_subjects(found.applications))
    return read_response(query, meta, canary_object(found))


_ENDING: Final = (_NUMBER, DATACENTER, REASON, _NO_NUMBER, _UNKNOWN, _CONFLICT)


async def _end(request: ApiRequest, kind: type[PromoteCanary | AbortCanary]) -> ReleaseObject:
    number, reason = _number(request), REASON.of(request) or "by hand"
    found: Progress = await _ask(request, GetCanary(number=number))
    request.declare(_subjects(found.applications))
    command = kind(number=number, reason=reason, origin=origin_of(request, reason))
    return _release_object(await write(request, command))


@routes.put("/v1/release/promote/", *_ENDING, _WRONG)
async def promote(request: ApiRequest) -> ReleaseObject:
    """Write the keys of a running canary now, whatever its checks say.

    It needs write on all of `config/APP/` for each application that the release changes.
    """
    return await _end(request, PromoteCanary)


@routes.put("/v1/release/abort/", *_ENDING)
async def abort(request: ApiRequest) -> ReleaseObject:
    """End a running canary without writing its keys. Its instances get the former release again.

    It needs write on all of `config/APP/` for each application that the release changes.
    """
    return await _end(request, AbortCanary)


# Stored releases


@routes.get("/v1/release/list", *READ, _ONLY)
async def list_(request: ApiRequest) -> ReadResponse[list[ReleaseObject]]:
    """List the stored releases, the newest first.

    A token sees the applications whose keys it may all read. `Author` needs acl read, except for
    the token's own releases.
    """
    query = ListReleases(app=_ONLY.of(request))
    request.declare(_subjects([query.app] if query.app else []))
    meta = await ask(request, query)
    paths = request.subjects
    shown = (each for each in meta.value if not paths or paths.allows(_subjects(each.applications)))
    return read_response(query, meta, await _objects(_release_object, shown))


@routes.get("/v1/release/info/", _NUMBER, *READ, _ONLY, _NO_NUMBER, _UNKNOWN)
async def info(request: ApiRequest) -> ReadResponse[ReleaseContentObject]:
    """Return a release with the files of its applications, in the form that `apply` takes."""
    query = GetRelease(number=_number(request), app=_ONLY.of(request))
    meta = await ask(request, query, at_once=True)
    stored: StoredRelease = accepted(meta.value)
    request.declare(_subjects(stored.trees))
    content = await in_background(lambda throttle: _content(stored, throttle.step))
    return read_response(query, meta, content)


def _content(stored: StoredRelease, step: Step) -> ReleaseContentObject:
    files = {app: documents_from(tree, step) for app, tree in unpack(stored.trees, step).items()}
    return ReleaseContentObject(_release_object(stored.release), files)


@routes.get("/v1/release/diff/", _NUMBER, *READ, _ONLY, _FROM, _NO_NUMBER, _UNKNOWN)
async def diff(request: ApiRequest) -> ReadResponse[ReleaseDifferenceObject]:
    """Show how the files of a release differ from those of another.

    For an application that the other release lacks, the last release before it counts.
    """
    first = _FROM.of(request) or 0
    query = DiffReleases(number=_number(request), app=_ONLY.of(request), first=first)
    meta = await ask(request, query, at_once=True)
    found: Difference = accepted(meta.value)
    shown = ReleaseDifferenceObject(await _shown_changes(request, found), found.has_more)
    return read_response(query, meta, shown)


@routes.put("/v1/release/purge/", *_ENDING)
async def purge(request: ApiRequest) -> ReleaseObject:
    """Erase the files of a stored release for good. It stays in the list, and no key changes.

    It needs write on all of `config/APP/` for each application of the release. The status is 409
    for a running canary.
    """
    number = _number(request)
    release = next((it for it in await _ask(request, ListReleases()) if it.number == number), None)
    request.declare(_subjects(accepted(release or unknown_release(number)).applications))
    command = PurgeRelease(number=number, origin=origin_of(request, REASON.of(request) or ""))
    return _release_object(await write(request, command))


# Instances


@routes.get("/v1/release/status/", _APPLICATION, *READ)
async def status(request: ApiRequest) -> ReadResponse[ReleaseStatusObject]:
    """Return the release of an application, and the release that each instance reports.

    Instances of the service with the application's name are listed also without a report. `Error`
    needs read on all of `config/APP/`.
    """
    query = ReleaseStatus(app=_APPLICATION.of(request))
    request.declare([*_subjects([query.app]), *subjects.of_service(query.app)])
    meta = await ask(request, query)
    return read_response(query, meta, await _status_object(query.app, meta.value))
