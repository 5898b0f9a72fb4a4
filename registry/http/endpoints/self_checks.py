"""`/v1/operator/findings`: what the registry finds when it checks itself."""

from registry.agent.self_checks.findings_reader import read_findings
from registry.api_objects.base import ApiObject
from registry.http.api import ApiRequest, Routes
from registry.http.requests.params import DATACENTER
from registry.http.requests.targets import validate_datacenter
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

    It needs no leader. What could not be checked has the severity `unknown`, and a `note` is no
    problem. Without `operator:read`, the list may be 5 seconds old, and the problems that the token
    may not see are summed up in one finding.
    """
    validate_datacenter(request)
    return list(map(FindingObject.of, await read_findings(request.caller)))
