"""Maintenance mode of a service and of the node."""

import pytest

from registry.agent.local.state import LocalState
from registry.errors import NotFound
from support.agents.local_agent import service


async def test_service_maintenance(local: LocalState) -> None:
    await local.add_service(service("web", id="web-1"))
    await local.enter_maintenance("web-1", "because")
    check = local.checks["_service_maintenance:web-1"]
    assert (check.name, check.status, check.type_name) == (
        "Service Maintenance Mode",
        "critical",
        "maintenance",
    )
    assert (check.definition.notes, check.service_name) == ("because", "web")
    await local.enter_maintenance("web-1", "again")
    assert local.checks["_service_maintenance:web-1"].definition.notes == "because"
    await local.leave_maintenance("web-1")
    await local.leave_maintenance("web-1")
    assert not local.checks


async def test_node_maintenance(local: LocalState) -> None:
    await local.enter_maintenance()
    check = local.checks["_node_maintenance"]
    assert check.definition.notes == (
        "Maintenance mode is enabled for this node, but no reason was provided. "
        "This is a default message."
    )
    await local.leave_maintenance()
    await local.leave_maintenance()
    assert not local.checks


async def test_maintenance_of_an_unknown_service(local: LocalState) -> None:
    for change in (local.enter_maintenance, local.leave_maintenance):
        with pytest.raises(NotFound, match='No service registered with ID "none"'):
            await change("none")
