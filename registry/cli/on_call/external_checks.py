"""The checks that the cluster runs for nodes without an agent, and those that are not run."""

from registry.api_objects.diagnostics import ExternalCheck
from registry.cli.on_call.reader import Reader
from registry.cli.responses import decode

TITLE = "External checks"


def cells(check: ExternalCheck) -> list[str]:
    if check.problem:
        return [check.node, check.check_id, f"not run: {check.problem}"]
    found = ", ".join(f"{outcome} from {name}" for name, outcome in check.probers.items())
    return [check.node, check.check_id, found or "run by a prober"]


def read_checks(reader: Reader, service: str) -> list[ExternalCheck]:
    path = "/v1/internal/ui/external-checks"
    parameters = {"service": service}
    found = reader.part("external checks", path, parameters, needs_leader=True)
    return decode(found or [], list[ExternalCheck])
