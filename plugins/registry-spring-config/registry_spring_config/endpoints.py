"""The paths of Spring Cloud Config Server. Every read goes to the agent, as its client."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from registry.plugin_api import Api, Configuration, Read

from .precedence import interleaved
from .refresh_plugin import META

#: How long the report of a read without profiles waits for a read with them.
LATE_S: Final = 5.0
#: Beyond this number of waiting reports, a read reports at once.
LATE_MAX: Final = 1024
#: The applications in one request.
NAMES_MAX: Final = 8

_JSON, _TEXT = "application/json", "text/plain"
_FORMATS: Final = {"yml": "yaml", "yaml": "yaml", "properties": "properties", "json": "json"}
#: A body may have secrets, and a released web page must not run in the origin of the UI.
_HEADERS: Final = {
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "Content-Security-Policy": "sandbox",
}


def routes() -> list[Route]:
    reports = LateReports()
    return [
        *(
            Route(f"{label}/{{app}}-{{profiles}}.{suffix}", partial(document, name))
            for label in ("", "/{label}")
            for suffix, name in _FORMATS.items()
        ),
        Route("/{app}/{profiles}", partial(environment, reports)),
        Route("/{app}/{profiles}/{rest:path}", partial(labeled, reports)),
    ]


async def document(format: str, request: Request) -> Response:
    _validate_label(request, request.path_params.get("label"))
    found = await _read(request, request.path_params["app"], format=format)
    await _report(request, request.path_params["app"], found)()
    return Response(found.body, 200, _HEADERS, _JSON if format == "json" else _TEXT)


async def labeled(reports: LateReports, request: Request) -> Response:
    """The rest of the path is a label, a label and a file, or with `useDefaultLabel` a file."""
    rest = request.path_params["rest"]
    label, _, file = ("/" * ("useDefaultLabel" in request.query_params) + rest).partition("/")
    _validate_label(request, label)
    if not file:
        return await environment(reports, request, label or None)
    found = await _read(request, request.path_params["app"], file=file)
    return Response(found.body, 200, _HEADERS, _TEXT)


async def environment(reports: LateReports, request: Request, label: str | None = None) -> Response:
    """A single application has one merged source. Spring prefers the first source."""
    names, profiles = request.path_params["app"], request.path_params["profiles"]
    if len(apps := names.split(",")) > NAMES_MAX:
        raise HTTPException(400, f"Too many applications: name at most {NAMES_MAX}")
    apps = [each for each in apps if each != "application"] or apps  # each contains those files
    if len(apps) == 1:
        found = {app: await reports.read(request, app, "spring") for app in apps}
        sources = {app: msgspec.Raw(each.body) for app, each in found.items()}
    else:
        found = {app: await reports.read(request, app, "spring-sources") for app in apps}
        sources = interleaved(found, profiles.split(","))
    # Spring tells by the name whether a source belongs to a profile.
    suffix = "" if profiles == "default" else f"-{profiles}"
    body = {
        "name": names,
        "profiles": profiles.split(","),
        "label": label,
        "version": str(max(each.release for each in found.values())),
        "state": None,
        "propertySources": [
            {"name": f"registry:{name}{suffix}", "source": each} for name, each in sources.items()
        ],
    }
    return Response(msgspec.json.encode(body), 200, _HEADERS, _JSON)


class LateReports:
    """At each start and refresh, Spring first reads the profile `default`, and then its own.

    So such a read is a report only if no other follows. Otherwise the report would flap.
    """

    def __init__(self) -> None:
        self._waiting: dict[Hashable, asyncio.Task[None]] = {}

    async def read(self, request: Request, app: str, format: str) -> Configuration:
        instance = request.path_params.get("instance")
        is_first = instance and request.path_params["profiles"] == "default"
        found = await _read(request, app, format=format)
        key = request.state.api_request.token, app, instance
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
    if request.state.api_request.is_cached:
        # A refresh must see the newest release. This mode also answers from the view in an outage.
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
        follows_meta=META,
    )


def _selection(request: Request) -> dict[str, Any]:
    instance = unquote(request.path_params.get("instance", ""))
    return {"profiles": [request.path_params["profiles"]], "instance": instance}


def _validate_label(request: Request, label: str | None) -> None:
    if label and label.replace("(_)", "/") not in request.state.context.settings.labels:
        remedy = "leave it out, or add it to plugins.settings.spring-config.labels"
        raise HTTPException(404, f"No such label, because releases have no branches: {remedy}")
