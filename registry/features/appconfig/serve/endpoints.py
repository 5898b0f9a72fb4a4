"""`/v1/appconfig/APP`, the reports of instances, and `/v1/release/status/APP`."""

from collections.abc import Callable
from functools import cache, partial
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from registry.acl.filtered_results import Filtered
from registry.api_objects.base import ApiObject
from registry.api_objects.rollouts import ReleaseReportObject, ReleaseStatusObject
from registry.appconfig.documents.sources import MEDIA
from registry.appconfig.files.typos import is_parameter_typo
from registry.appconfig.output.document import as_document
from registry.appconfig.output.requests import FORMATS, NAMES_BYTES_MAX, requested_style
from registry.characters import is_printable
from registry.client_rules.release_headers import CONFIRMED_PARAMETERS
from registry.errors import ServerTooOld
from registry.features.appconfig.serve import directory_start
from registry.features.appconfig.serve.agent_reads import (
    WARNING_HEADER,
    Form,
    Reading,
    read_configuration,
)
from registry.features.appconfig.serve.missed_variables import valid_names
from registry.features.appconfig.serve.report_command import (
    APPLICATIONS_MAX,
    DIGEST_CHARACTERS_MAX,
    Outcome,
)
from registry.features.appconfig.serve.report_errors import describe_rejection
from registry.features.appconfig.serve.report_outbox import Outbox, known_node
from registry.features.appconfig.serve.reported_profiles import ReportedProfiles
from registry.features.appconfig.serve.sources_query import ListWholeFiles, Selection
from registry.features.appconfig.serve.status import ReleaseStatus, Status
from registry.features.appconfig.tables.permissions import folder_of
from registry.features.appconfig.tables.reports import MissedVariables, Report
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    ReadResponse,
    Routes,
    index_headers,
)
from registry.http.endpoints.kv import RAW_HEADERS
from registry.http.operations import (
    INDEX_HEADERS,
    JSON_MEDIA,
    NOTHING,
    ErrorResponse,
    Parameter,
    QueryFlag,
    SuccessResponse,
    argument,
    one_of,
)
from registry.http.reads import ask, read_response
from registry.http.requests.bodies import UNDECODABLE, json_body, read_json
from registry.http.requests.params import READ
from registry.http.subjects import of_key, of_service
from registry.runtime.background import Throttle, in_background
from registry.values.text.times import time_text

routes = Routes()

RELEASE_HEADER: Final = "X-Registry-Release"
CANARY_HEADER: Final = "X-Registry-Canary"
#: The application comes from the `release_dir` of a `-dev` agent, so it has no rollouts.
DIRECTORY_HEADER: Final = "X-Registry-From-Directory"
DIGEST_HEADER: Final = "X-Registry-Digest"
SECRETS_HEADER: Final = "X-Registry-Secrets"
APPLIED_HEADER: Final = "X-Registry-Applied"
WAITING_HEADER: Final = "X-Registry-Waiting"

_FILE_MEDIA: Final = "application/octet-stream"

_APP: Final = argument("app", "The application.", "Missing application name")
INVALID_NAMES: Final = (
    ErrorResponse(400, "invalid names: …"),
    ErrorResponse(400, "invalid application name: …"),
    ErrorResponse(400, "a profile must not contain a slash: …"),
    ErrorResponse(400, "too many profiles: …"),
)

# Reading

_PROFILE: Final = Parameter(
    "profile", "A profile, or several with commas; later ones override earlier ones.", repeated=True
)
_INSTANCE: Final = Parameter(
    "instance",
    "The id of the service instance that reads. A rollout may then try a release on it. If the "
    "token may write its service, and that belongs to the application, the read is its report.",
)
_NODE: Final = Parameter("node", "The node of the instance, if several nodes have its id.")
_SEVERAL_NODES: Final = ErrorResponse(
    409, "several nodes have the instance …, with different profiles: name its node"
)
_REPORTED: Final = QueryFlag(
    "reported-profiles",
    "Without `profile`, use the profiles that `instance` reports, as for its health check.",
    errors=(_SEVERAL_NODES,),
)
_BAD_REPORT: Final = ErrorResponse(400, "report must be true or false")
_REPORT: Final = Parameter(
    "report", "With false, the read is no report.", one_of("true", "false"), errors=(_BAD_REPORT,)
)
_UNKNOWN_FORMAT: Final = ErrorResponse(400, "unknown format: …; known formats: …")
_FORMAT: Final = Parameter(
    "format",
    "The output format. `variables` is a JSON object with the environment variables; one "
    "to which two values map is null. `texts` is a JSON object with each value as text, by its "
    "full name.",
    one_of(*FORMATS),
    errors=(_UNKNOWN_FORMAT,),
)
_BAD_FILE: Final = ErrorResponse(400, "invalid file name: use up to … printable characters")
_FILE: Final = Parameter(
    "file",
    "Return this whole file as it was released. A file of settings or a schema is not served by "
    "name: the status is 422, and the error says how to make it a whole file.",
    errors=(_BAD_FILE,),
)
_FLAT: Final = QueryFlag(
    "flat", "Write JSON and YAML as one object with full names, not as a tree."
)
_NO_ORIGINS: Final = ErrorResponse(400, "origins needs the format json or yaml")
_ORIGINS: Final = QueryFlag(
    "origins",
    "Like `flat`, and each value is an object that also names its file or override.",
    errors=(_NO_ORIGINS,),
)
_MASKED: Final = QueryFlag(
    "masked",
    "For people, not for programs: a value that contains a secret is `<hidden>`, and has `Masked` "
    "with `origins`. It does not need read-secret, and is no report.",
)
_EXPAND: Final = QueryFlag(
    "expand",
    "Replace `${name}` in the values, as `appconfig render -expand` does. In `variables`, a value "
    "with references is an object: its `Value` and the variables that it `Uses`, or an `Error`.",
)
_SKIP_NULLS: Final = QueryFlag(
    "skip-nulls",
    "Null sets no variable, instead of an empty one. `env` omits it, and `variables` has `{}`.",
)
_SUBTREE: Final = Parameter(
    "subtree",
    "Return only the values inside this mapping, such as `db`, with names relative to it. The "
    "status is 422 if there is no such mapping.",
    errors=(ErrorResponse(400, "invalid subtree: …"),),
)
_SEPARATOR: Final = Parameter(
    "env-separator",
    "What stands between the levels in a variable's name. With `__`, `db.max_size` is "
    "`DB__MAX_SIZE`.",
    errors=(ErrorResponse(400, "env-separator must be one to four underscores"),),
)
_KNOWN: Final = Parameter(
    "If-None-Match",
    "Answer 304 if the configuration still has this ETag. With `index`, only a different "
    "configuration or release ends the wait.",
    location="header",
)
_FORM: Final = (
    _FORMAT,
    _FILE,
    _FLAT,
    _ORIGINS,
    _MASKED,
    _EXPAND,
    _SKIP_NULLS,
    _SUBTREE,
    _SEPARATOR,
)
_FORM_NAMES: Final = frozenset(each.name for each in _FORM)
_OWN_NAMES: Final = {
    each.name for each in (_PROFILE, _INSTANCE, _NODE, _REPORT, _REPORTED)
} | _FORM_NAMES
_SELECTING_NAMES: Final = _PROFILE.name, _INSTANCE.name, _SUBTREE.name
_MISSPELT: Final = ErrorResponse(400, "unknown parameter: …; did you mean …?")
_NO_PAST: Final = ErrorResponse(
    400, "?… cannot choose a release; `registry release export` writes an earlier one"
)
_DENIED: Final = ErrorResponse(403, "Permission denied: the token may not read …")
_UNUSABLE: Final = ErrorResponse(422, "…")
_HEADERS: Final = (
    *INDEX_HEADERS,
    *("ETag", RELEASE_HEADER, CANARY_HEADER, DIGEST_HEADER, SECRETS_HEADER, WARNING_HEADER),
    *(APPLIED_HEADER, DIRECTORY_HEADER),
)
_MEDIA: Final = (*dict.fromkeys(each.partition(";")[0] for each in MEDIA.values()), _FILE_MEDIA)


@routes.get(
    "/v1/appconfig/",
    *(_APP, *READ, _PROFILE, _INSTANCE, _NODE, _REPORT, _REPORTED, *INVALID_NAMES),
    *(*_FORM, _KNOWN, _MISSPELT, _NO_PAST),
    SuccessResponse({}, "The configuration", media=_MEDIA, headers=_HEADERS),
    SuccessResponse(NOTHING, "Not changed", 304, headers=_HEADERS),
    _DENIED,
    ErrorResponse(404, "there is no configuration for …"),
    ErrorResponse(404, "… has no file …"),
    _UNUSABLE,
)
async def configuration(request: ApiRequest) -> ApiResponse:
    """Return the configuration of an application, or one of its files.

    It is merged from the released files and the application's overrides. The status is 422 if the
    requested format cannot express the configuration, if a needed file is broken and has no earlier
    valid version, if a value that the schema requires is missing, or if the requested file is not
    a whole file. The header `X-Registry-Warning` names profiles that
    select nothing. `X-Registry-Applied` confirms `subtree` and `env-separator`, which agents before
    0.16 ignore.
    """
    # Other unknown parameters are ignored: clients add Consul's, and random ones against caches.
    for name in request.query.names:
        meant = name.lower().removesuffix("[]").removesuffix("s").replace("_", "-")
        if meant in ("release", "commit"):
            raise _NO_PAST.error(name)
        if name not in _OWN_NAMES and meant in _OWN_NAMES:
            raise _MISSPELT.error(name, meant)
        for each in () if name in _OWN_NAMES else _SELECTING_NAMES:
            if is_parameter_typo(name, each):
                raise _MISSPELT.error(name, each)
    selection = _selection(request)
    if (report := _REPORT.of(request)) not in ("", "true", "false"):
        raise _BAD_REPORT.error()
    form = _form(request)
    etags = {tag.strip().removeprefix("W/") for tag in _KNOWN.of(request).split(",")} - {""}
    warning = ""
    if _REPORTED.of(request) and selection.instance and not selection.profiles:
        selection, warning = await _with_reported_profiles(request, selection)
    reading = await read_configuration(
        request, selection, form, reports=report != "false", etags=etags
    )
    if warning:
        served = replace(reading.result.value, warning=warning)
        reading = Reading(replace(reading.result, value=served), reading.rendering)
    if reading.matches(etags):
        return ApiResponse(304, headers=_headers(reading))
    assert form.respond is not None
    return reading.response or form.respond(reading)


def _selection(request: ApiRequest) -> Selection:
    return Selection.parse(
        _APP.of(request), _PROFILE.of(request), _INSTANCE.of(request), _NODE.of(request)
    )


async def _with_reported_profiles(
    request: ApiRequest, selection: Selection
) -> tuple[Selection, str]:
    """Return the selection with the profiles of its instance, and a warning if they are unknown."""
    app, _, instance, _ = selection
    query = ReportedProfiles(app=app, instance=instance, node=known_node(request.agent, selection))
    options = replace(request.options, min_index=0, wait_ms=0)
    try:
        reported = (await ask(request, query, options)).value
    except ServerTooOld:
        return selection, "The servers are too old to look up profiles, so no profile is used."
    if len(reported) > 1:
        raise _SEVERAL_NODES.error(instance)
    if not reported:
        return selection, f"{instance} has not reported its profiles, so no profile is used."
    return selection._replace(profiles=reported[0]), ""


def _form(request: ApiRequest) -> Form:
    if _FORM_NAMES.isdisjoint(request.query.names):  # a shortcut for the most common request
        return _PLAIN_FORM
    is_masked = _MASKED.of(request)
    if not _FILE.is_in(request):
        parameters = {parameter.name: parameter.of(request) for parameter in _FORM}
        style = requested_style(parameters)
        applied = ", ".join(name for name in CONFIRMED_PARAMETERS if parameters[name])
        return Form(as_document, style, is_masked, respond=_responder(style.format, applied))
    file = _FILE.of(request)
    if not (0 < len(file) <= NAMES_BYTES_MAX and is_printable(file)):
        raise _BAD_FILE.error(NAMES_BYTES_MAX)
    return Form(is_masked=is_masked, file=file, respond=_file_response)


# Cached so that equal requests get the same `respond` object, which lets them share one blocking
# read.
@cache
def _responder(format_name: str, applied: str) -> Callable[[Reading], ApiResponse]:
    return partial(_response, FORMATS[format_name], applied=applied)


def _response(media: str, reading: Reading, applied: str = "") -> ApiResponse:
    rendering = reading.rendering
    headers = _headers(reading)
    if rendering.status != 200:
        raise HttpError(rendering.status, rendering.body.decode(), tuple(headers))
    if applied:
        headers.append((APPLIED_HEADER, applied))
    return ApiResponse(200, rendering.body, media, headers, is_json=media == JSON_MEDIA)


_PLAIN_FORM: Final = Form(respond=_responder("json", ""))


def _file_response(reading: Reading) -> ApiResponse:
    response = _response(_FILE_MEDIA, reading)
    response.headers += RAW_HEADERS
    return response


def _headers(reading: Reading) -> list[tuple[str, str]]:
    served = reading.result.value
    rendering = reading.rendering
    headers = index_headers(replace(reading.result, filtered=Filtered.NO))
    # Send the release number with errors too, so that a client can report which release it rejects.
    if served.release and rendering.status != 403:
        headers.append((RELEASE_HEADER, str(served.release)))
        if served.repository == directory_start.REPOSITORY:
            headers.append((DIRECTORY_HEADER, "true"))
    if rendering.status == 200:
        headers += ("ETag", rendering.etag), (DIGEST_HEADER, rendering.digest)
        headers += reading.warning_headers
        if served.is_canary:
            headers.append((CANARY_HEADER, "true"))
        if rendering.has_secrets:
            headers += (SECRETS_HEADER, "true"), ("Cache-Control", "no-store")
    return headers


class WholeFileObject(ApiObject, frozen=True):
    """A file that is served as `?file=Name`. `Path` is its place in the repository."""

    name: str
    path: str
    size: int


@routes.get(
    "/v1/release/files/",
    *(_APP, *READ, _PROFILE, _INSTANCE, _NODE, *INVALID_NAMES),
    *(_DENIED, _UNUSABLE),
)
async def whole_files(request: ApiRequest) -> ReadResponse[list[WholeFileObject]]:
    """List the whole files that a reader with these profiles can fetch by name."""
    selection = _selection(request)
    query = ListWholeFiles(**selection._asdict())
    request.declare(each for it in selection.prefixes for each in of_key(it, is_prefix=True))
    meta = await ask(request, query)
    if meta.value.problem:
        raise HttpError(meta.value.status, meta.value.problem)
    files = sorted(meta.value.whole_files.items())
    return read_response(
        query, meta, [WholeFileObject(name, it.path, it.size_bytes) for name, it in files]
    )


# Reporting

_NO_REPORT: Final = ErrorResponse(404, "Use /v1/appconfig/APP/running; keys are under /v1/kv/")
_REFUSALS: Final = {
    Outcome.DENIED: ErrorResponse(403, "Permission denied: a report needs write on the service"),
    Outcome.AMBIGUOUS: ErrorResponse(409, "several nodes have this instance: name one as Node"),
    Outcome.FULL: ErrorResponse(
        400, f"an instance reports about at most {APPLICATIONS_MAX} applications"
    ),
}


class RunningBody(ApiObject, frozen=True):
    """An instance's report of the `Release` and `Digest` that it runs; null if it has none.

    With an `Error`, the instance has refused the release whose number is `Rejected`. `Error` is the
    type of the error: invalid, missing, exited, check-failed, reload-failed, write-failed, or the
    name of a class such as ValueError. Any other text is stored as "other". `Setting` names the
    faulty setting, and is cut to the part that exists in the configuration.

    `Follows` is false for a program that reads only at its start and, without a `Release`, for one
    that has stopped. `Node` is needed if several nodes have the id, and the agent does not hold the
    instance.

    `Applied` is false if the release was not seen to take effect. Its state is then "fetched".

    `Unfilled` names environment variables that no value fills, and `ChangesLeftOut` changed ones
    that the program does not get. Five names of each list are kept, and any other text is dropped.
    """

    instance: Annotated[str, Meta(min_length=1)]
    node: str | None = None
    profiles: list[str] | None = None
    release: Annotated[int, Meta(ge=0, le=1 << 53)] | None = None
    digest: Annotated[str, Meta(max_length=DIGEST_CHARACTERS_MAX)] | None = None
    error: str | None = None
    setting: str | None = None
    rejected: Annotated[int, Meta(ge=0, le=1 << 53)] | None = None
    follows: bool = True
    applied: bool = True
    unfilled: list[str] | None = None
    changes_left_out: list[str] | None = None


@routes.put(
    "/v1/appconfig/",
    *(_APP, "/running", json_body(RunningBody), _NO_REPORT, *INVALID_NAMES),
    *_REFUSALS.values(),
    SuccessResponse(about="Stored, or waiting for its instance", headers=(WAITING_HEADER,)),
    is_namespaced=True,
)
async def running(request: ApiRequest) -> ApiResponse:
    """Report that a service instance has applied a configuration, or has rejected one.

    It needs write on the instance's service, and read on `config/APP/default/`. The report stays
    until the next one, or until the instance is deregistered. If there is no such
    instance, the agent only keeps the report for 15 minutes.
    """
    try:
        body = msgspec.convert(await read_json(request), RunningBody)
    except msgspec.ValidationError as error:
        raise UNDECODABLE.error(error) from None
    app, _, rest = _APP.of(request).partition("/")
    if rest != "running" or not app:
        raise _NO_REPORT.error()
    selection = Selection.parse(app, body.profiles or (), body.instance, body.node or "")
    reason = ""
    if body.error:
        reason = await describe_rejection(request, selection, body.error, body.setting or "")
    outcome = await request.agent.part(Outbox).confirmed(
        request,
        selection,
        body.release or 0,
        body.digest or "",
        reason,
        rejected=body.rejected or 0,
        follows=body.follows,
        is_unapplied=not body.applied,
        missed=MissedVariables(valid_names(body.unfilled), valid_names(body.changes_left_out)),
    )
    if outcome is Outcome.STORED:
        return ApiResponse()
    if outcome is Outcome.WAITING:
        return ApiResponse(headers=[(WAITING_HEADER, "true")])
    raise _REFUSALS[outcome].error()


# The status


@routes.get("/v1/release/status/", _APP, *READ, is_namespaced=True)
async def status(request: ApiRequest) -> ReadResponse[ReleaseStatusObject]:
    """Return the release of an application, and what each instance reports.

    Instances are listed also without a report. `Error` and `Digest` need read on all of
    `config/APP/`.
    """
    query = ReleaseStatus(app=_APP.of(request))
    request.declare([*of_key(folder_of(query.app), is_prefix=True), *of_service(query.app)])
    meta = await ask(request, query)
    shown = await in_background(partial(_status_object, meta.value))
    return read_response(query, meta, shown)


def _status_object(status: Status, throttle: Throttle) -> ReleaseStatusObject:
    def show(
        report: Report, health: str, served: int, warning: str, is_excused: bool
    ) -> ReleaseReportObject:
        is_canary = served != status.release
        time = time_text(report.since_ms, digits_min=3) if report.state else ""
        return ReleaseReportObject.of(
            report,
            profiles=list(report.profiles),
            time=time,
            health=health,
            canary=is_canary,
            warning=warning,
            excused=is_excused,
        )

    warnings = (status.warnings.get(at, "") for at in range(len(status.reports)))
    excused = set(status.excused)
    rows = list(
        map(
            show,
            throttle.through(status.reports),
            status.health,
            status.served,
            warnings,
            (at in excused for at in range(len(status.reports))),
            strict=False,
        )
    )
    return ReleaseStatusObject(
        status.release, status.repository, status.is_behind, rows, status.rollout
    )
