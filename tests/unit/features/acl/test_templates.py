"""Templated policies, the read-only policy, and the other later parts of access control."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
import pytest_asyncio

from registry.acl.permissions import ACCESSES
from registry.testing.in_process import InProcessAgent, agent_in_process

pytestmark = pytest.mark.asyncio(loop_scope="module")

ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root"}}
READ_ONLY = "policy/00000000-0000-0000-0000-000000000002"
NEEDS = [(resource, access) for resource in ACCESSES for access in ("read", "write")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent() -> AsyncIterator[InProcessAgent]:
    async with agent_in_process(config={"acl": ACL}) as running:
        yield running


async def send(
    agent: InProcessAgent, line: str, token: str = "root", **body: Any
) -> httpx.Response:
    method, path = line.split()
    headers = {"X-Consul-Token": token}
    return await agent.http.request(method, f"/v1/acl/{path}", json=body or None, headers=headers)


async def new_token(agent: InProcessAgent, **body: Any) -> Any:
    return (await send(agent, "PUT token", **body)).raise_for_status().json()


async def permissions(agent: InProcessAgent, token: Any, name: str) -> set[str]:
    """Each resource with the highest access that the token has on a name."""
    requests = [{"Resource": each, "Access": access, "Name": name} for each, access in NEEDS]
    answer = (await send(agent, "POST explain", token["SecretID"], Requests=requests)).json()
    highest = {each["Resource"]: each["Access"] for each in answer["Decisions"] if each["Allowed"]}
    return {f"{each}:{access}" for each, access in highest.items() if each != "intention"}


def templated(template: str, name: str = "web", **more: Any) -> dict[str, Any]:
    return {"TemplateName": f"builtin/{template}", "TemplateVariables": {"Name": name}, **more}


@pytest.mark.parametrize(
    ("template", "own", "other"),
    [
        ("service", "service:write node:read", "service:read node:read"),
        ("node", "node:write service:read", "service:read"),
        ("api-gateway", "service:write node:read mesh:read", "service:read node:read mesh:read"),
        ("dns", "service:read node:read query:read", None),
        ("nomad-server", "acl:write agent:read node:read service:write", None),
        ("nomad-client", "agent:read node:read service:write key:read", None),
    ],
)
async def test_permissions(
    agent: InProcessAgent, template: str, own: str, other: str | None
) -> None:
    token = await new_token(agent, TemplatedPolicies=[templated(template)])
    assert await permissions(agent, token, "web") == {*own.split()}
    assert await permissions(agent, token, "web2") == {*(other or own).split()}


async def test_a_role_gives_its_templates_in_their_datacenters(agent: InProcessAgent) -> None:
    given = [templated("node", Datacenters=["dc2", "dc1"]), templated("dns", Datacenters=["dc2"])]
    role = (await send(agent, "PUT role", Name="r", TemplatedPolicies=given * 2)).json()
    assert role["TemplatedPolicies"] == given
    token = await new_token(agent, Roles=[{"Name": "r"}])
    assert await permissions(agent, token, "web") == {"node:write", "service:read"}
    await send(agent, f"PUT role/{role['ID']}", Name="r")
    assert await permissions(agent, token, "web") == set()


@pytest.mark.parametrize("name", ["", 'a" {} acl = "write" x "', "a\n", "a\\", "${a}", "a" * 257])
@pytest.mark.parametrize("template", ["service", "node", "api-gateway"])
async def test_no_variable_adds_rules(agent: InProcessAgent, template: str, name: str) -> None:
    for kind in ("token", "role"):
        body = {"Name": "bad", "TemplatedPolicies": [templated(template, name)]}
        assert "validation error" in (await send(agent, f"PUT {kind}", **body)).text
    preview = await send(agent, f"POST templated-policy/preview/builtin/{template}", Name=name)
    assert preview.status_code == 400


async def test_a_token_reads_back_as_it_was_written(agent: InProcessAgent) -> None:
    written = {
        "Name": "n",
        "ServiceIdentities": [
            {"ServiceName": "z", "Datacenters": ["b", "a"]},
            {"ServiceName": "y"},
        ],
        "NodeIdentities": [{"NodeName": name, "Datacenter": "dc1"} for name in "zy"],
        "TemplatedPolicies": [templated("service", "listed"), {"TemplateName": "builtin/dns"}],
        "ExpirationTime": "2200-01-01T00:00:00.5-03:30",
    }
    token = await new_token(agent, **written)
    assert token | written == token
    assert (await send(agent, "GET tokens?servicename=listed")).json() == [token]
    updated = await send(
        agent, f"PUT token/{token['AccessorID']}", **written | {"ExpirationTime": None}
    )
    assert updated.json()["ExpirationTime"] == written["ExpirationTime"]
    clone = (await send(agent, f"PUT token/{token['AccessorID']}/clone", Description="")).json()
    assert clone | written == clone


async def test_the_read_only_policy(agent: InProcessAgent) -> None:
    policy = (await send(agent, "GET policy/name/builtin%252Fglobal-read-only")).json()
    token = await new_token(agent, Policies=[{"ID": policy["ID"]}])
    assert await permissions(agent, token, "a") == {f"{each}:read" for each in ACCESSES} - {
        "intention:read"
    }
    listed = (await send(agent, "GET tokens", token["SecretID"])).json()
    own = (await send(agent, "GET token/self?expanded", token["SecretID"])).json()
    assert {each["SecretID"] for each in (*listed, own)} == {"<hidden>"}
    assert own["ExpandedPolicies"] == [policy]
    for change in ({"Rules": ""}, {"Datacenters": ["dc1"]}):
        assert "not permitted" in (await send(agent, f"PUT {READ_ONLY}", **policy | change)).text
    assert "not permitted" in (await send(agent, f"DELETE {READ_ONLY}")).text
    both = await new_token(agent, Policies=[{"ID": policy["ID"]}, {"Name": "global-management"}])
    assert "mesh:write" in await permissions(agent, both, "")


@pytest.mark.parametrize("name", ["a/b/c", "/a", "builtin/a", "Builtin/a", "a/" + "b" * 127])
async def test_invalid_names_of_policies(agent: InProcessAgent, name: str) -> None:
    assert "invalid Name" in (await send(agent, "PUT policy", Name=name)).text


@pytest.mark.parametrize(
    ("name", "rules", "status"),
    [
        ("mesh", 'mesh = "write"', 200),
        ("operator", 'operator = "write"', 200),
        ("both", 'operator = "write" mesh = "read"', 403),
        ("peering", 'peering = "write" identity "a" { policy = "write" }', 403),
    ],
)
async def test_mesh_follows_operator(
    agent: InProcessAgent, name: str, rules: str, status: int
) -> None:
    await send(agent, "PUT policy", Name=name, Rules=rules)
    secret = (await new_token(agent, Policies=[{"Name": name}]))["SecretID"]
    entry = {"Kind": "proxy-defaults", "Name": "global"}
    assert (await agent.http.put(f"/v1/config?token={secret}", json=entry)).status_code == status


async def test_an_unknown_mesh_level_is_refused(agent: InProcessAgent) -> None:
    rules = 'mesh = "any" acl = "read"'
    assert "Invalid mesh policy" in (await send(agent, "PUT policy", Name="new", Rules=rules)).text
