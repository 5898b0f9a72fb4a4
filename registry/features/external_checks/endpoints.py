"""Reports which agents run each external check, and which checks nobody runs."""

from collections.abc import Sequence

from registry.agent.caller import Caller
from registry.api_objects.diagnostics import ExternalCheck
from registry.errors import RegistryError
from registry.features.external_checks.calls import ExternalChecksCall
from registry.features.external_checks.definitions import has_kind
from registry.http import subjects
from registry.http.api import ApiRequest, Routes
from registry.http.operations import Parameter
from registry.http.requests.params import DATACENTER
from registry.values.catalog import Check

routes = Routes(is_namespaced=True)

_SERVICE = Parameter(
    "service", "List all external checks of this service, including those that run."
)


@routes.get("/v1/internal/ui/external-checks", DATACENTER, _SERVICE)
async def external_checks(request: ApiRequest) -> list[ExternalCheck]:
    """List the external checks that no agent runs, at most 2,000."""
    service = _SERVICE.of(request)
    request.declare(
        subjects.of_service(service) if service else subjects.of_paths("/v1/health/state/any")
    )
    return await request.caller.ask(ExternalChecksCall(service=service))


async def check_warnings(caller: Caller, checks: Sequence[Check]) -> list[str]:
    """Return a warning for each of the newly written checks that no prober runs."""
    keys = tuple((each.node, each.check_id) for each in checks if has_kind(each.definition))
    try:
        found = await caller.ask(ExternalChecksCall(checks=keys)) if keys else []
    except RegistryError as error:  # the write has succeeded, so do not fail
        return [f"the checks may not be run: {error}"]
    return [f'check "{each.check_id[:128]}" is not run: {each.problem}' for each in found]
