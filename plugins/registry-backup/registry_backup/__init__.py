"""Saves verified snapshots of the registry on a schedule, and deletes old ones."""

from __future__ import annotations

from html import escape
from typing import TYPE_CHECKING, Any

import msgspec

from registry.hooks import (
    CallHandler,
    CliCommand,
    HttpRoute,
    LeaderTask,
    PanelRequest,
    PluginContext,
    UiPanel,
    hookimpl,
)
from registry.plugin_api import Rule

from .commands import COMMANDS, PATH, rows
from .schedule import Schedule
from .settings import Settings
from .status import Report

if TYPE_CHECKING:
    from starlette.requests import Request

__version__ = "1.0.0"


async def _lead(context: PluginContext, term: int) -> None:
    await context.state.lead(term)


async def _report(context: PluginContext, request: None, node: str) -> Report:
    schedule: Schedule = context.state
    return await schedule.report()


async def _request_backup(context: PluginContext, request: None, node: str) -> None:
    context.state.request_backup()


REPORT = CallHandler(
    name="report", request=None, response=Report, answer=_report, needs=("operator", "", "read")
)

#: Only for management tokens: with many backups, a client could push out all older snapshots.
BACK_UP = CallHandler(name="back-up", request=None, response=None, answer=_request_backup)


async def _ask_leader(handler: CallHandler, request: Request) -> Any:
    return await request.state.context.call(handler, None, token=request.state.api_request.token)


async def _panel(request: PanelRequest) -> str:
    report = await request.context.call(REPORT, None)  # the client has the panel's permission
    cells = (map(escape, row) for row in rows(report))
    return "<table>" + "".join(f"<tr><th>{a}</th><td>{b}</td></tr>" for a, b in cells) + "</table>"


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("acl", "write")]  # a snapshot has all tokens


@hookimpl
async def registry_start(context: PluginContext) -> Schedule:
    return Schedule(context)


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    context.state.settings_changed()


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="backups", run=_lead)]


@hookimpl
def registry_calls() -> list[CallHandler]:
    return [REPORT, BACK_UP]


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    from starlette.responses import Response  # late: the command line does not need Starlette
    from starlette.routing import Route

    async def status(request: Request) -> Response:
        """Return the last backup, the last failure since then, and when the next one is due."""
        report = await _ask_leader(REPORT, request)
        return Response(msgspec.json.encode(report), media_type="application/json")

    async def back_up(request: Request) -> Response:
        """Make the leader begin a backup."""
        await _ask_leader(BACK_UP, request)
        return Response()

    return [
        HttpRoute(Route(PATH, status), needs=REPORT.needs),
        HttpRoute(Route(PATH, back_up, methods=["POST"]), needs=BACK_UP.needs),
    ]


@hookimpl
def registry_ui_panels() -> list[UiPanel]:
    return [
        UiPanel(slug="status", title="Backups", render=_panel, height_px=180, needs=REPORT.needs)
    ]


@hookimpl
def registry_cli_commands() -> list[CliCommand]:
    return COMMANDS
