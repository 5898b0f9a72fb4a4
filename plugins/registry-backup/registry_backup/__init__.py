"""Saves verified snapshots of the registry on a schedule, and deletes old ones."""

from html import escape
from typing import TYPE_CHECKING, Any

import msgspec

from registry.hooks import (
    CallHandler,
    CliCommand,
    Finding,
    HttpRoute,
    LeaderTask,
    PanelRequest,
    PluginContext,
    SelfCheck,
    UiPanel,
    hookimpl,
)
from registry.plugin_api import Rule

from .commands import COMMANDS, PATH, VERIFY_PATH, rows
from .schedule import Schedule
from .settings import Settings
from .status import Report, Verification

if TYPE_CHECKING:
    from starlette.requests import Request


async def _lead(context: PluginContext, term: int) -> None:
    await context.state.lead(term)


async def _report(context: PluginContext, request: None, node: str) -> Report:
    schedule: Schedule = context.state
    return await schedule.report()


async def _inspect(context: PluginContext, request: None, node: str) -> Report:
    schedule: Schedule = context.state
    return await schedule.inspect()


async def _request_backup(context: PluginContext, request: None, node: str) -> int:
    schedule: Schedule = context.state
    return schedule.request_backup()


async def _verify(context: PluginContext, is_new: bool, node: str) -> Verification | None:
    schedule: Schedule = context.state
    return await schedule.verify(is_new=is_new)


REPORT = CallHandler(
    name="report", request=None, response=Report, answer=_report, needs=("operator", "", "read")
)
INSPECT = msgspec.structs.replace(REPORT, name="inspect", answer=_inspect)

#: These calls need a management token, because they read the whole state.
BACK_UP = CallHandler(name="back-up", request=None, response=int, answer=_request_backup)
VERIFY = CallHandler(name="verify", request=bool, response=Verification | None, answer=_verify)


async def _ask_leader(handler: CallHandler, request: Request, body: object = None) -> Any:
    return await request.state.context.call(handler, body, token=request.state.caller.token)


async def _findings(context: PluginContext) -> list[Finding]:
    schedule: Schedule = context.state
    return await schedule.findings() if schedule.is_leading else []


async def _panel(request: PanelRequest) -> str:
    # No token is passed: the agent has already checked the client's permission for the panel.
    report = await request.context.call(INSPECT, None)
    cells = (map(escape, row) for row in rows(report))
    return "<table>" + "".join(f"<tr><th>{a}</th><td>{b}</td></tr>" for a, b in cells) + "</table>"


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("acl", "write")]  # needed because a snapshot contains all tokens


@hookimpl
async def registry_start(context: PluginContext) -> Schedule:
    context.metrics.describe("saved", "backups", "Backups that were saved.")
    context.metrics.describe("failed", "backups", "Backups that failed.")
    context.metrics.describe("deleted", "backups", "Old backups that were deleted.")
    context.metrics.describe("duration_ms", "ms", "The time to save a backup.")
    context.metrics.describe("last_success_timestamp_s", "s", "The Unix time of the last backup.")
    context.metrics.describe("last_size_bytes", "bytes", "The size of the last backup.")
    return Schedule(context)


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    context.state.settings_changed()


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="backups", run=_lead)]


@hookimpl
def registry_calls() -> list[CallHandler]:
    return [REPORT, INSPECT, BACK_UP, VERIFY]


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    return [SelfCheck(name="backup", run=_findings, where="leader")]


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    from starlette.responses import Response  # the command line skips this import
    from starlette.routing import Route

    async def status(request: Request) -> Response:
        """Return the last backup, the last failure since then, and when the next one is due."""
        report = await _ask_leader(INSPECT, request)
        return Response(msgspec.json.encode(report), media_type="application/json")

    async def back_up(request: Request) -> Response:
        """Make the leader begin a backup.

        The backup's `TimeMs` will be at least the `TimeMs` in this response.
        """
        time_ms = await _ask_leader(BACK_UP, request)
        return Response(msgspec.json.encode({"TimeMs": time_ms}), media_type="application/json")

    async def verify(request: Request) -> Response:
        """Make the leader restore the last backup in a temporary directory."""
        verdict = await _ask_leader(VERIFY, request, True)
        while verdict is None:  # no pause: each call blocks for some seconds
            verdict = await _ask_leader(VERIFY, request, False)
        return Response(msgspec.json.encode(verdict), media_type="application/json")

    return [
        HttpRoute(Route(VERIFY_PATH, verify, methods=["POST"]), needs=VERIFY.needs),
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
