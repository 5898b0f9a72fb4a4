"""The bad news that an agent may report with write on its node."""

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import AclRule
from registry.errors import PermissionDenied
from registry.state.catalog.commands import FailCheck, Register
from registry.state.catalog.records import checks_of_node
from registry.values.catalog import Check, Service
from registry.values.steering import DRAIN_PREFIX
from support.agents.state import Replica, newest_replica

HEALTHY = dict.fromkeys(("consul", "serfHealth", "web"), "passing")


def check(check_id: str, service_id: str = "") -> Check:
    return Check(check_id=check_id, service_id=service_id, status="passing")


@pytest.fixture
def replica() -> Replica:
    replica = newest_replica()
    for name in ("web", "consul"):
        checks = (check("serfHealth"), check(name, name))
        service = Service(name=name)
        replica.apply(Register(node="n1", address="10.0.0.1", service=service, checks=checks))
    return replica


@pytest.mark.parametrize(
    ("sent", "changed"),
    [
        pytest.param(check("web", "web"), {"web": "critical"}, id="known check"),
        pytest.param(check("new", "web"), {"new": "critical"}, id="new check"),
        pytest.param(check("SerfHealth"), {}, id="gossip"),
        pytest.param(check("consul", "Consul"), {}, id="servers"),
        pytest.param(check("consul", "web"), {}, id="check of another service"),
        pytest.param(check("new", "unknown"), {}, id="unknown service"),
        pytest.param(check(f"{DRAIN_PREFIX}web", "web"), {}, id="drain"),
        pytest.param(check("", "web"), {}, id="no id"),
    ],
)
def test_it_can_only_fail_a_check(replica: Replica, sent: Check, changed: dict[str, str]) -> None:
    replica.apply(FailCheck(node="n1", check=sent))
    found = checks_of_node(replica.machine.reader, "n1")
    assert {each.check_id: each.status for each in found} == HEALTHY | changed


def test_it_needs_write_on_that_node(replica: Replica) -> None:
    permissions = Permissions((AclRule("node", "n1", False, "write"),))
    reader = replica.machine.reader
    FailCheck(node="n1", check=check("web", "web")).authorize(permissions, reader)
    with pytest.raises(PermissionDenied):
        FailCheck(node="n2", check=check("web", "web")).authorize(permissions, reader)
