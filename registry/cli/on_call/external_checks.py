"""The checks that the cluster runs for nodes without an agent, and those that are not run."""

from __future__ import annotations

import msgspec

from registry.cli.on_call.reading import Reader
from registry.values.health.capacity import Fact

TITLE = "External checks"


class ExternalCheck(Fact, frozen=True):
    """An external check, with each prober's result. `problem` is why it is not run, or ""."""

    node: str
    check_id: str = msgspec.field(name="CheckID")
    service: str
    problem: str
    probers: dict[str, str]

    def cells(self) -> list[str]:
        if self.problem:
            return [self.node, self.check_id, f"not run: {self.problem}"]
        found = ", ".join(f"{outcome} from {name}" for name, outcome in self.probers.items())
        return [self.node, self.check_id, found or "run by a prober"]


def read_checks(reader: Reader, service: str) -> list[ExternalCheck]:
    path, parameters = "/v1/internal/ui/external-checks", {"service": service}
    found = reader.part("external checks", path, parameters, needs_leader=True)
    return msgspec.convert(found or [], list[ExternalCheck])
