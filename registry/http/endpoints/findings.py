"""`/v1/operator/findings`: what the registry finds when it checks itself."""

from __future__ import annotations

from registry.agent.self_checks.asking import read_findings
from registry.calls.findings import AllProfilesCall
from registry.http.api import ApiRequest, Routes
from registry.http.params import DATACENTER
from registry.http.schemas.objects import ApiObject
from registry.http.targets import validate_datacenter
from registry.values.findings import Severity

routes = Routes()


class FindingObject(ApiObject, frozen=True):
    check: str
    severity: Severity
    node: str
    service: str
    text: str
    remedy: str


@routes.get("/v1/operator/findings", DATACENTER)
async def findings(request: ApiRequest) -> list[FindingObject]:
    """Make all servers check themselves, and list the problems, the worst first.

    It needs no leader. What could not be checked has the severity `unknown`. Without
    `operator:read`, the list may be 5 seconds old, and one finding stands for the hidden ones.
    """
    validate_datacenter(request)
    return list(map(FindingObject.of, await read_findings(request.agent)))


class ServerProfileObject(ApiObject, frozen=True):
    name: str
    error: str
    settings: dict[str, str]
    callers: dict[str, float]


@routes.get("/v1/internal/servers", DATACENTER)
async def server_profiles(request: ApiRequest) -> list[ServerProfileObject]:
    """Ask each server for its security settings, and for the callers of its plugins' protocols.

    `Callers` has the seconds since the last call of each IP address. It needs `operator:read`,
    and no leader.
    """
    validate_datacenter(request)
    return list(map(ServerProfileObject.of, await request.agent.backend.ask(AllProfilesCall())))
