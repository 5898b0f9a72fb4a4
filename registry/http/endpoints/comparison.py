"""`/v1/operator/compare`: whether all servers have the same state."""

from registry.api_objects.comparison import (
    ComparedServerObject,
    ComparisonObject,
    RunningComparisonObject,
)
from registry.http.api import ApiRequest, Routes
from registry.http.operations import Parameter
from registry.http.requests.params import DATACENTER
from registry.http.requests.targets import validate_datacenter
from registry.server.digests.calls import CompareCall, ComparisonReport, ReportCall
from registry.server.digests.results import Comparison, ServerStatus
from registry.values.text.times import time_text

routes = Routes()

_ID = Parameter("id", "`Running.ID` of an earlier response, to wait for that comparison.")


@routes.get("/v1/operator/compare", DATACENTER)
async def last_comparison(request: ApiRequest) -> ComparisonObject:
    """Return what the comparisons of the servers' states have found, without starting one.

    A server stays "different" until a comparison finds it equal, or it leaves the cluster.
    """
    validate_datacenter(request)
    return _report(await request.caller.ask(ReportCall()))


@routes.put("/v1/operator/compare", DATACENTER, _ID)
async def compare(request: ApiRequest) -> ComparisonObject:
    """Compare the states of all servers at one index, or join the comparison that is running.

    If it takes more than two seconds, the response has `Running`, and its other fields are of
    earlier comparisons. Then repeat the request with `id`.
    """
    validate_datacenter(request)
    return _report(await request.caller.ask(CompareCall(id=_ID.of(request))))


def _report(report: ComparisonReport) -> ComparisonObject:
    running = RunningComparisonObject.of(report.running) if report.running else None
    servers = list(map(_server, report.servers))
    return ComparisonObject(report.last.index, _time(report.last), servers, running)


def _server(server: ServerStatus) -> ComparedServerObject:
    finding = server.finding
    return ComparedServerObject.of(
        server,
        tables=finding.tables,
        has_majority=finding.has_majority and bool(finding.comparison.id),
        index=finding.comparison.index,
        time=_time(finding.comparison),
    )


def _time(comparison: Comparison) -> str | None:
    return time_text(comparison.at_ms // 1000 * 1000) if comparison.id else None
