"""Reports that arrive together share commands, and each gets its own result."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.agent.facade import AgentFacade
from registry.errors import PermissionDenied
from registry.features.appconfig.layers.state import ReadLayers
from registry.features.appconfig.releases import reporting
from registry.features.appconfig.releases.running import OTHERS_MAX, ReleaseStatus, ReportRunning
from registry.state.base import Refused
from registry.state.catalog.commands import Register
from registry.values.catalog import Service
from support.agents.state import Replica, newest_replica

WEB_ONLY = Permissions(
    parse_rules('key_prefix "" { policy = "read" }\nservice "web" { policy = "write" }')
)


class Agent:
    """Writes to a replica. Only the token "all" may write the service `other`."""

    def __init__(self, replica: Replica, token: str) -> None:
        self.replica, self.token = replica, token

    async def write(self, command: ReportRunning) -> Any:
        permissions = ALL_PERMISSIONS if self.token == "all" else WEB_ONLY
        command.authorize(permissions, self.replica.machine.reader)
        return self.replica.apply(command)


@pytest.fixture
def replica(monkeypatch: pytest.MonkeyPatch) -> Replica:
    monkeypatch.setattr(reporting, "LINGER_S", 0)
    made = newest_replica()
    services = [Service(id=f"w{n}", name="web") for n in range(40)]
    for service in (*services, Service(id="o", name="other")):
        made.apply(Register(node="n", address="10.0.0.1", service=service))
    return made


async def report(replica: Replica, *given: tuple[str, str, int]) -> list[Any]:
    """Send reports at once. Each is a token, an instance and a release."""
    reports = reporting.Reports()
    writes = (
        reports.write(
            cast("AgentFacade", Agent(replica, token)),
            ReportRunning(app="web", node="n", service_id=instance, release=release),
        )
        for token, instance, release in given
    )
    return await asyncio.gather(*writes, return_exceptions=True)


def running(replica: Replica) -> dict[str, int]:
    reports = replica.ask(ReleaseStatus(app="web")).reports
    return {each.instance: each.release for each in reports if each.release}


async def test_equal_reports_share_entries_and_wake_no_reader(replica: Replica) -> None:
    before, machine = replica.index, replica.machine
    wanted = {f"w{n}": 7 for n in range(OTHERS_MAX + 3)} | {"w39": 6}
    with machine.topics.waiting(ReadLayers(app=b"web").topics(machine.reader)) as reader:
        assert not any(await report(replica, *(("web", *each) for each in wanted.items())))
    assert (running(replica), replica.index - before) == (wanted, 3)
    assert not reader.event.is_set()


@pytest.mark.parametrize(
    ("token", "instance", "kind"),
    [("web", "unknown", Refused), ("web", "o", PermissionDenied), ("all", "o", type(None))],
)
async def test_each_report_has_its_own_result(
    replica: Replica, token: str, instance: str, kind: type
) -> None:
    results = await report(replica, ("web", "w0", 1), (token, instance, 1), ("web", "w1", 1))
    assert [type(each) for each in results] == [type(None), kind, type(None)]
    assert running(replica).keys() == {"w0", "w1", *(["o"] if token == "all" else [])}


async def test_a_report_does_not_borrow_the_token_of_another(replica: Replica) -> None:
    results = await report(replica, ("all", "w0", 1), ("web", "o", 1))
    assert [type(each) for each in results] == [type(None), PermissionDenied]
