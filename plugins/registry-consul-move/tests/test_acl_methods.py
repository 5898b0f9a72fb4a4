"""`ACL`: what a client agent learns about a token."""

from collections.abc import AsyncIterator
from itertools import product
from typing import Any

import pytest
from registry_consul_move.bridge import codec
from registry_consul_move.bridge.methods import CallError

from registry.acl.permissions import Permissions
from registry.acl.rules import AclRule, parse_rules
from support.from_consul.bridge_calls import Bridge, bridged

MASTER = "11111111-2222-3333-4444-555555555555"
RULES = """
service "web" { policy = "write", intentions = "write" }
service "web-1" { policy = "DENY" }
service_prefix "w" { policy = "read" }
key "ü \\u0024{" { policy = "read", secrets = "read" }
operator = "read"
"""


@pytest.fixture
async def bridge() -> AsyncIterator[Bridge]:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER}}
    async with bridged({"acl": acl}) as bridge:
        yield bridge


async def create(bridge: Bridge, kind: str, **fields: Any) -> Any:
    struct = "ACLToken" if kind == "Token" else kind
    return await bridge.call(f"ACL.{kind}Set", Token=MASTER, **{struct: fields})


async def read_as_agent(bridge: Bridge, secret: str) -> Any:
    arguments = {"TokenID": secret, "TokenIDType": "secret", "AllowStale": True}
    return (await bridge.call("ACL.TokenRead", **arguments))["Token"]


async def resolve(bridge: Bridge, secret: str, policy_id: str) -> Any:
    arguments = {"Token": secret, "PolicyIDs": [policy_id], "AllowStale": True}
    (policy,) = (await bridge.call("ACL.PolicyResolve", **arguments))["Policies"]
    return policy


async def test_all_that_gives_permissions_becomes_one_policy(bridge: Bridge) -> None:
    await create(bridge, "Policy", Name="own", Rules=RULES)
    await create(bridge, "Policy", Name="far", Rules='acl = "write"', Datacenters=["dc2"])
    templated = [{"TemplateName": "builtin/dns"}]
    await create(bridge, "Role", Name="r", Policies=[{"Name": "own"}], TemplatedPolicies=templated)
    links = {"Roles": [{"Name": "r"}], "Policies": [{"Name": "far"}]}
    nodes = [{"NodeName": "n1", "Datacenter": "dc1"}]
    secret = (await create(bridge, "Token", NodeIdentities=nodes, **links))["SecretID"]

    token = await read_as_agent(bridge, secret)
    assert not {"Roles", "NodeIdentities"} & token.keys()
    (link,) = token["Policies"]
    assert (await resolve(bridge, secret, link["ID"]))["Rules"].splitlines() == [
        'key "ü \\u0024{" { policy = "read" }',
        'node "n1" { policy = "write" }',
        'node_prefix "" { policy = "read" }',
        'operator = "read"',
        'query_prefix "" { policy = "read" }',
        'service "web" { policy = "write", intentions = "write" }',
        'service "web-1" { policy = "deny" }',
        'service_prefix "" { policy = "read" }',
        'service_prefix "w" { policy = "read" }',
    ]
    own = await bridge.call("ACL.TokenRead", TokenID=secret, TokenIDType="secret")
    assert [each["Name"] for each in own["Token"]["Roles"]] == ["r"]


async def test_changed_rules_get_another_id_and_hash(bridge: Bridge) -> None:
    stored = await create(bridge, "Policy", Name="own", Rules=RULES)
    secret = (await create(bridge, "Token", Policies=[{"Name": "own"}]))["SecretID"]
    old = await resolve(bridge, secret, (await read_as_agent(bridge, secret))["Policies"][0]["ID"])
    with pytest.raises(CallError, match="Permission denied"):
        await resolve(bridge, "anonymous", old["ID"])

    await create(bridge, "Policy", ID=stored["ID"], Name="own", Rules='operator = "deny"')
    with pytest.raises(CallError, match="Permission denied"):
        await resolve(bridge, secret, old["ID"])
    new = await resolve(bridge, secret, (await read_as_agent(bridge, secret))["Policies"][0]["ID"])
    assert (new["Rules"], new["Hash"] != old["Hash"]) == ('operator = "deny"', True)


async def test_an_unknown_token_is_missing_and_resolves_nothing(bridge: Bridge) -> None:
    assert await read_as_agent(bridge, "unknown") is None
    assert (await read_as_agent(bridge, "anonymous"))["Policies"] is None
    with pytest.raises(CallError, match="ACL not found"):
        await resolve(bridge, "unknown", "any")


async def test_a_legacy_policy_does_not_widen_exact_names(bridge: Bridge) -> None:
    await create(bridge, "Policy", Name="own", Rules=RULES)
    secret = (await create(bridge, "Token", Policies=[{"Name": "own"}]))["SecretID"]
    reply = await bridge.call("ACL.GetPolicy", ACL=secret, Datacenter="primary")
    assert (reply["Parent"], reply["Policy"]["Operator"]) == ("deny", "read")
    services = reply["Policy"]["Services"]
    legacy = Permissions(AclRule("service", r["Name"], True, r["Policy"]) for r in services)
    real = Permissions(parse_rules(RULES))
    names = ("", "db", "w", "we", "web", "web-", "web-1", "web-10", "web2")
    for name, access in product(names, ("read", "write")):
        assert legacy.allows("service", name, access) == real.allows("service", name, access), name


async def test_times_and_durations_have_the_form_of_go(bridge: Bridge) -> None:
    token = await create(bridge, "Token", ExpirationTTL=3600 * 10**9)
    created, expires = (
        codec.decode_time(token[f"{each}Time"]) for each in ("Create", "Expiration")
    )
    assert created < expires
    assert created[13:19] == expires[13:19]  # the same minute and second


async def test_without_access_control_the_agent_is_told_so() -> None:
    async with bridged() as bridge:
        with pytest.raises(CallError, match="ACL support disabled"):
            await read_as_agent(bridge, "any")
