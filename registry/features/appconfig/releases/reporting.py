"""`PUT /v1/appconfig/APP/running`. All instances report right after a release, so equal reports
share an entry of the log."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Final
from weakref import WeakValueDictionary

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.errors import PermissionDenied
from registry.features.appconfig.releases.running import (
    ERROR_CHARACTERS_MAX,
    OTHERS_MAX,
    LacksReport,
    ReportRunning,
)
from registry.http.api import ApiRequest, Routes
from registry.http.bodies import UNDECODABLE, json_body, read_json
from registry.http.errors import accepted
from registry.http.operations import ErrorResponse, argument
from registry.http.reads import ask
from registry.http.schemas.objects import ApiObject
from registry.runtime.single_flight import SingleFlight
from registry.state.base import ReadOptions, Refused

#: How long a report waits for equal ones.
LINGER_S: Final = 0.05

_APPLICATION: Final = argument("app", "The application.", "Missing application name")
_NO_REPORT: Final = ErrorResponse(404, "Use /v1/appconfig/APP/running; keys are under /v1/kv/")
_NO_INSTANCE: Final = ErrorResponse(404, "node … has no service instance …")
_TOO_MANY: Final = ErrorResponse(400, "an instance reports about at most … applications")


class RunningBody(ApiObject, frozen=True):
    """`Release` is 0 or null without one. `Error` says why a newer configuration was rejected.

    With `Repeated`, the agent writes the report only if the servers have the instance without it.
    """

    instance: str
    release: Annotated[int, Meta(ge=0, le=1 << 53)] | None = None
    error: str | None = None
    repeated: bool = False


def create_routes() -> Routes:
    """Return the route for one agent."""
    routes, reports = Routes(is_namespaced=True), Reports()

    @routes.put(
        "/v1/appconfig/",
        *(_APPLICATION, "/running", json_body(RunningBody), _NO_REPORT, _NO_INSTANCE, _TOO_MANY),
    )
    async def running(request: ApiRequest) -> None:
        """Report the release that a service instance of this agent runs.

        It needs write on the instance's service, and read on `config/APP/default/`. The report
        stays until the next one, or until the instance is deregistered.
        """
        try:
            body = msgspec.convert(await read_json(request), RunningBody)
        except msgspec.ValidationError as error:
            raise UNDECODABLE.error(error) from None
        app, _, rest = _APPLICATION.of(request).partition("/")
        if rest != "running" or not app:
            raise _NO_REPORT.error()
        command = ReportRunning(
            app=app,
            node=request.agent.node_name,
            service_id=body.instance,
            release=body.release or 0,
            error=(body.error or "")[:ERROR_CHARACTERS_MAX],
        )
        if not body.repeated or await _is_missing(request, command):
            accepted(await reports.write(request.agent, command))

    return routes


async def _is_missing(request: ApiRequest, report: ReportRunning) -> bool:
    query = LacksReport(**{name: getattr(report, name) for name in LacksReport.__struct_fields__})
    return bool((await ask(request, query, ReadOptions())).value)


@dataclass(eq=False)
class _Batch:
    instances: list[str] = field(default_factory=list)
    is_closed: bool = False


class Reports:
    """Writes equal reports with the same token as one command."""

    def __init__(self) -> None:
        self._flights = SingleFlight()
        self._batches: WeakValueDictionary[Hashable, _Batch] = WeakValueDictionary()

    async def write(self, agent: AgentFacade, report: ReportRunning) -> Refused | None:
        """Return and raise what `agent.write(report)` would."""
        name = agent.token, replace(report, service_id="")
        batch = self._batches.get(name)
        if batch is None or batch.is_closed or len(batch.instances) > OTHERS_MAX:
            batch = self._batches[name] = _Batch()
        batch.instances.append(report.service_id)
        if await self._flights.join(batch, partial(_write_all, agent, report, batch)):
            return None
        refused: Refused | None = await agent.write(report)
        return refused


async def _write_all(agent: AgentFacade, report: ReportRunning, batch: _Batch) -> bool:
    """False if each instance has to write by itself, because one of them may be refused."""
    await asyncio.sleep(LINGER_S)
    batch.is_closed = True
    first, *others = batch.instances
    if others:
        command = replace(report, service_id=first, others=tuple(others))
        with suppress(PermissionDenied):
            return await agent.write(command) is None
    return False
