"""Templated policies, the read-only policy, and the other later parts of access control."""

from typing import Any

import httpx
import pytest

from registry.acl.permissions import ACCESSES
from support.access.guarded import ROOT, Guarded

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.agent(tokens={})]

READ_ONLY = "policy/00000000-0000-0000-0000-000000000002"
NEEDS = [(resource, access) for resource in ACCESSES for access in ("read", "write")]


async def send(agent: Guarded, line: str, token: str = ROOT, **body: Any) -> httpx.Response:
    method, path = line.split()
    headers = {"X-Consul-Token": token}
    return await agent.http.request(method, f"/v1/acl/{path}", json=body or None, headers=headers)


async def new_token(agent: Guarded, **body: Any) -> Any:
    return (await send(agent, "PUT token", **body)).raise_for_status().json()


async def permissions(agent: Guarded, token: Any, name: str) -> set[str]:
    """Each resource with the highest access that the token has on a name."""
    requests = [{"Resource": each, "Access": access, "Name": name} for each, access in NEEDS]
    answer = (await send(agent, "POST explain", token["SecretID"], Requests=requests)).json()
    highest = {each["Resource"]: each["Access"] for each in answer["Decisions"] if each["Allowed"]}
    return {f"{each}:{access}" for each, access in highest.items() if each != "intention"}


def templated(template: str, name: str = "web", **more: Any) -> dict[str, Any]:
    variables = {"Name": name, "name": name}
    return {"TemplateName": f"builtin/{template}", "TemplateVariables": variables, **more}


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
    shared_agent: Guarded, template: str, own: str, other: str | None
) -> None:
    token = await new_token(shared_agent, TemplatedPolicies=[templated(template)])
    assert await permissions(shared_agent, token, "web") == {*own.split()}
    assert await permissions(shared_agent, token, "web2") == {*(other or own).split()}


async def test_a_role_gives_its_templates_in_their_datacenters(shared_agent: Guarded) -> None:
    given = [templated("node", Datacenters=["dc2", "dc1"]), templated("dns", Datacenters=["dc2"])]
    role = (await send(shared_agent, "PUT role", Name="r", TemplatedPolicies=given * 2)).json()
    assert role["TemplatedPolicies"] == given
    token = await new_token(shared_agent, Roles=[{"Name": "r"}])
    assert await permissions(shared_agent, token, "web") == {"node:write", "service:read"}
    await send(shared_agent, f"PUT role/{role['ID']}", Name="r")
    assert await permissions(shared_agent, token, "web") == set()


@pytest.mark.parametrize("name", ["", 'a" {} acl = "write" x "', "a\n", "a\\", "${a}", "a" * 257])
@pytest.mark.parametrize("template", ["service", "node", "api-gateway"])
async def test_no_variable_adds_rules(shared_agent: Guarded, template: str, name: str) -> None:
    for kind in ("token", "role"):
        body = {"Name": "bad", "TemplatedPolicies": [templated(template, name)]}
        assert "validation error" in (await send(shared_agent, f"PUT {kind}", **body)).text
    preview = await send(
        shared_agent, f"POST templated-policy/preview/builtin/{template}", Name=name
    )
    assert preview.status_code == 400


async def test_a_token_reads_back_as_it_was_written(shared_agent: Guarded) -> None:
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
    token = await new_token(shared_agent, **written)
    assert token | written == token
    assert (await send(shared_agent, "GET tokens?servicename=listed")).json() == [token]
    updated = await send(
        shared_agent, f"PUT token/{token['AccessorID']}", **written | {"ExpirationTime": None}
    )
    assert updated.json()["ExpirationTime"] == written["ExpirationTime"]
    clone = (
        await send(shared_agent, f"PUT token/{token['AccessorID']}/clone", Description="")
    ).json()
    assert clone | written == clone


async def test_the_read_only_policy(shared_agent: Guarded) -> None:
    policy = (await send(shared_agent, "GET policy/name/builtin%252Fglobal-read-only")).json()
    token = await new_token(shared_agent, Policies=[{"ID": policy["ID"]}])
    assert await permissions(shared_agent, token, "a") == {f"{each}:read" for each in ACCESSES} - {
        "intention:read"
    }
    listed = (await send(shared_agent, "GET tokens", token["SecretID"])).json()
    own = (await send(shared_agent, "GET token/self?expanded", token["SecretID"])).json()
    assert {each["SecretID"] for each in (*listed, own)} == {"<hidden>"}
    assert own["ExpandedPolicies"] == [policy]
    for change in ({"Rules": ""}, {"Datacenters": ["dc1"]}):
        assert (
            "not permitted"
            in (await send(shared_agent, f"PUT {READ_ONLY}", **policy | change)).text
        )
    assert "not permitted" in (await send(shared_agent, f"DELETE {READ_ONLY}")).text
    both = await new_token(
        shared_agent, Policies=[{"ID": policy["ID"]}, {"Name": "global-management"}]
    )
    assert "mesh:write" in await permissions(shared_agent, both, "")


@pytest.mark.parametrize("name", ["a/b/c", "/a", "builtin/a", "Builtin/a", "a/" + "b" * 127])
async def test_invalid_names_of_policies(shared_agent: Guarded, name: str) -> None:
    assert "invalid Name" in (await send(shared_agent, "PUT policy", Name=name)).text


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
    shared_agent: Guarded, name: str, rules: str, status: int
) -> None:
    await send(shared_agent, "PUT policy", Name=name, Rules=rules)
    secret = (await new_token(shared_agent, Policies=[{"Name": name}]))["SecretID"]
    entry = {"Kind": "proxy-defaults", "Name": "global"}
    assert (
        await shared_agent.http.put(f"/v1/config?token={secret}", json=entry)
    ).status_code == status


async def test_an_unknown_mesh_level_is_refused(shared_agent: Guarded) -> None:
    rules = 'mesh = "any" acl = "read"'
    assert (
        "Invalid mesh policy"
        in (await send(shared_agent, "PUT policy", Name="new", Rules=rules)).text
    )
