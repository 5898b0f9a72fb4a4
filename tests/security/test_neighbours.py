"""A caller learns nothing from hidden data through another spelling, or the work of a search."""

import sys
from typing import Any

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.features.console.state.search import CatalogSearch, KvSearch
from registry.features.timeline.queries import ReadTimeline
from registry.state.base import Query
from registry.state.catalog.commands import Register
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvSet
from registry.values.catalog import Check, Service
from support.access.guarded import AS_ROOT, Guarded
from support.agents.state import Replica, newest_replica

OWN = " ".join(f'{each}_prefix "own" {{ policy = "read" }}' for each in ("key", "node", "service"))


def calls_of(query: Query, permissions: Permissions, replica: Replica) -> int:
    """The number of function calls stands for the CPU time."""
    query.run_as(permissions, replica.machine.reader)  # fills caches
    files: list[str] = []
    sys.setprofile(lambda frame, event, argument: files.append(frame.f_code.co_filename))
    try:
        query.run_as(permissions, replica.machine.reader)
    finally:
        sys.setprofile(None)
    return sum("registry/features" in each or "registry/state" in each for each in files)


@pytest.mark.parametrize("rules", ["", OWN], ids=["none", "own"])
@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        (KvSearch(text="hunt"), KvSearch(text="hint")),
        (CatalogSearch(text="hunt"), CatalogSearch(text="hint")),
        (KvList(prefix=b"hunt"), KvList(prefix=b"hint")),
        (KvKeys(prefix=b"hunt"), KvKeys(prefix=b"hint")),
        (ReadTimeline(prefix=b"hunt"), ReadTimeline(prefix=b"hint")),
    ],
)
def test_a_right_guess_costs_the_same_as_a_wrong_one(
    rules: str, right: Query, wrong: Query
) -> None:
    replica = newest_replica()
    for name in ("hunter2", "own"):
        service = Service(id=name, name=name, tags=(name,))
        checks = (Check(check_id=name),)
        node = Register(node=name, address=name, service=service, checks=checks)
        replica.apply_all([KvSet(key=name.encode(), value=name.encode()), node])
    assert right.run(replica.machine.reader)[1] != wrong.run(replica.machine.reader)[1]
    permissions = Permissions(parse_rules(rules))
    assert calls_of(right, permissions, replica) == calls_of(wrong, permissions, replica)


async def test_another_case_does_not_show_the_entries_of_a_hidden_service(agent: Guarded) -> None:

    async def put(path: str, **body: Any) -> None:
        (await agent.http.put(path, json=body, headers=AS_ROOT)).raise_for_status()

    async def seen(path: str, name: str, headers: Any) -> object:
        response = await agent.http.get(f"/v1/{path}/{name}", headers=headers)
        is_filtered = response.headers.get("X-Consul-Results-Filtered-By-ACLs")
        return response.status_code, response.text.replace(name, ""), is_filtered

    await put("/v1/config", Kind="ingress-gateway", Name="hidden")
    holder = await agent.issue(
        'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
        'service "hidden" { policy = "deny" }'
    )
    path = "config/ingress-gateway"
    for headers in (holder.headers, AS_ROOT):
        hidden, missing = [await seen(path, each, headers) for each in ("HIDDEN", "NONE")]
        assert (hidden != missing) == (headers is AS_ROOT)
