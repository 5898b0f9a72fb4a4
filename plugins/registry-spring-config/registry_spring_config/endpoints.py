"""The HTTP endpoints of Spring Cloud Config Server. They read with the client's own token."""

import asyncio
from collections import ChainMap
from collections.abc import Awaitable, Callable, Hashable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from starlette.convertors import StringConvertor, register_url_convertor
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from registry.errors import InvalidInput, Unavailable
from registry.plugin_api import Api, Configuration, Read

from .ciphers import MARK
from .decrypter import Decrypter
from .documents import rewritten
from .placeholders import Placeholders
from .settings import REFRESH_META, Settings
from .sources import Source, property_sources, without_shared

#: How long `LateReports` waits after a read of the profile `default` for a read of other profiles.
LATE_S: Final = 5.0
#: The maximum number of reports that `LateReports` delays. Further reports are sent at once.
LATE_MAX: Final = 1024
#: The most applications in one request.
NAMES_MAX: Final = 8

_JSON = "application/json"
_TEXT = "text/plain"
_BYTES = "application/octet-stream"
_SOURCES: Final = "spring-sources"
_FORMATS: Final = {"yml": "yaml", "yaml": "yaml", "properties": "properties", "json": "json"}
#: Forbid caching, because a body may contain secrets. Also keep a released HTML file from running
#: scripts in the web UI's origin.
_HEADERS: Final = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "sandbox",
}

#: Threads for decrypting and filling in placeholders. That can take seconds, and must not occupy
#: the agent's threads.
_workers = ThreadPoolExecutor(2, thread_name_prefix="spring-config")


class _AfterLastDash(StringConvertor):
    """The profiles in `APP-PROFILES.yml`. With dashes in both parts, routing would be quadratic."""

    regex = "[^/-]+"


def routes() -> list[Route]:
    register_url_convertor("after_last_dash", _AfterLastDash())
    reports = LateReports()
    return [
        *(
            Route(f"{label}/{{app}}-{{profiles:after_last_dash}}.{suffix}", partial(document, name))
            for label in ("", "/{label}")
            for suffix, name in _FORMATS.items()
        ),
        Route("/{app}/{profiles}", partial(environment, reports)),
        Route("/{app}/{profiles}/{rest:path}", partial(labeled, reports)),
    ]


async def document(format: str, request: Request) -> Response:
    _validate_label(request, request.path_params.get("label"))
    app = request.path_params["app"]
    fills = _wants_placeholders_filled(request)
    found = await _read(request, app, format=format)
    body = found.body
    if MARK.encode() in body or (fills and b"${" in body):
        found = await _read(request, app, format="spring" if format == "properties" else "json")
        decrypter = await _decrypter(request, app, found)
        body = await _compute(partial(rewritten, found.body, format, decrypter, fills=fills))
    await _report(request, app, found)()
    return Response(body, 200, _HEADERS, _JSON if format == "json" else _TEXT)


async def labeled(reports: LateReports, request: Request) -> Response:
    """Serve `/APP/PROFILES/LABEL[/FILE]`, or `/APP/PROFILES/FILE?useDefaultLabel`."""
    rest = request.path_params["rest"]
    label, _, file = ("/" * ("useDefaultLabel" in request.query_params) + rest).partition("/")
    _validate_label(request, label)
    if not file:
        return await environment(reports, request, label or None)
    return await whole_file(request, file)


async def whole_file(request: Request, file: str) -> Response:
    app = request.path_params["app"]
    read = _read(request, app, file=file)  # outside the `try`, since invalid names are a 400
    try:
        found = await read
    except InvalidInput as error:
        raise HTTPException(422, str(error)) from None
    body = found.body
    headers = _HEADERS | ({"X-Registry-Warning": found.warning} if found.warning else {})
    if request.headers.get("Accept", "").startswith(_BYTES):
        return Response(body, 200, headers, _BYTES)
    if b"${" in body and _wants_placeholders_filled(request):
        sources = await _sources(request, {app: await _read(request, app, format=_SOURCES)})
        fill = Placeholders(dict(ChainMap(*sources.values()))).filled
        text = await _compute(partial(fill, body.decode(errors="surrogateescape")))
        body = text.encode(errors="surrogateescape")
    return Response(body, 200, headers, _TEXT)


async def environment(reports: LateReports, request: Request, label: str | None = None) -> Response:
    names = request.path_params["app"]
    if len(apps := names.split(",")) > NAMES_MAX:
        raise HTTPException(400, f"Too many applications: name at most {NAMES_MAX}")
    # Skip "application": every other application already includes its files.
    apps = [each for each in apps if each != "application"] or apps
    found = {app: await reports.read(request, app) for app in apps}
    sources = await _sources(request, found)
    body = {
        "name": names,
        "profiles": request.path_params["profiles"].split(","),
        "label": label,
        "version": str(max(each.release for each in found.values())),
        "state": None,
        "propertySources": [{"name": name, "source": each} for name, each in sources.items()],
    }
    return Response(msgspec.json.encode(body), 200, _HEADERS, _JSON)


async def _sources(
    request: Request, found: Mapping[str, Configuration]
) -> dict[str, dict[str, Any]]:
    by_app = {app: msgspec.json.decode(it.body, type=list[Source]) for app, it in found.items()}
    for app, configuration in found.items():
        if MARK.encode() in configuration.body:
            decrypter = await _decrypter(request, app, configuration)
            for source in by_app[app]:
                source.values = await _compute(partial(decrypter.decrypted, source.values))
    for repository in {each.repository for each in found.values()}:
        own = {app: each for app, each in found.items() if each.repository == repository}
        if len({each.files_release for each in own.values()}) > 1:
            deciding = await _deciding_application(request, own)
            for app in own.keys() - {deciding}:
                by_app[app] = without_shared(by_app[app], app, by_app[deciding])
    return property_sources(by_app)


async def _deciding_application(request: Request, found: Mapping[str, Configuration]) -> str:
    """Return the application whose version of the shared files is served.

    That is the instance's application, whose rollouts and approvals protect the instance. Otherwise
    the oldest files are the safest, because newer files may be unapproved or rolled back.
    """
    api: Api = request.state.api
    oldest_first = sorted(found, key=lambda app: found[app].files_release)
    if instance := _selection(request)["instance"]:
        with suppress(Unavailable):  # the agent serves its cached copies
            for app in oldest_first:
                if await api.configurations.has_instance(app, instance):
                    return app
    return oldest_first[0]


async def _decrypter(request: Request, app: str, found: Configuration) -> Decrypter:
    profiles = request.path_params["profiles"].split(",")
    return await Decrypter.of(request, app, profiles, found.repository)


async def _compute[T](work: Callable[[], T]) -> T:
    return await asyncio.get_running_loop().run_in_executor(_workers, work)


def _wants_placeholders_filled(request: Request) -> bool:
    return request.query_params.get("resolvePlaceholders", "").lower() != "false"


class LateReports:
    """Reports which release and profiles an instance has read, with a delay for `default`.

    At each start and refresh, Spring first reads the profile `default`, and then its own profiles.
    Reporting both would make the instance's profiles flap, so the first read is reported only if no
    other follows.
    """

    def __init__(self) -> None:
        self._waiting: dict[Hashable, asyncio.Task[None]] = {}

    async def read(self, request: Request, app: str) -> Configuration:
        instance = request.path_params.get("instance")
        is_first = instance and request.path_params["profiles"] == "default"
        found = await _read(request, app, format=_SOURCES)
        key = request.state.caller.token, app, instance
        if former := self._waiting.pop(key, None):
            former.cancel()
        report = _report(request, app, found)
        if is_first and len(self._waiting) < LATE_MAX:
            self._waiting[key] = request.state.context.tasks.create_task(self._later(key, report))
        else:
            await report()
        return found

    async def _later(self, key: Hashable, report: Callable[[], Awaitable[None]]) -> None:
        await asyncio.sleep(LATE_S)
        del self._waiting[key]
        await report()


def _read(request: Request, app: str, **options: Any) -> Read[Configuration]:
    api: Api = request.state.api
    if request.state.caller.is_cached:
        # Ask the leader, since a refresh must see the newest release. In an outage, the agent still
        # falls back on its cache.
        api = api.using(consistency="default")
    return api.configurations.get(app, **_selection(request), **options)


def _report(request: Request, app: str, found: Configuration) -> Callable[[], Awaitable[None]]:
    api: Api = request.state.api
    return partial(
        api.configurations.report,
        app,
        **_selection(request),
        release=found.release,
        digest=found.digest,
        follows_meta=REFRESH_META,
    )


def _selection(request: Request) -> dict[str, Any]:
    instance = unquote(request.path_params.get("instance", ""))
    return {"profiles": [request.path_params["profiles"]], "instance": instance}


def _validate_label(request: Request, label: str | None) -> None:
    settings: Settings = request.state.context.settings
    if label and label.replace("(_)", "/") not in settings.labels:
        remedy = "leave it out, or add it to plugins.settings.spring-config.labels"
        raise HTTPException(404, f"No such label, because releases have no branches: {remedy}")
