"""`/v1/lease` and `api.leases`, with access control."""

import pytest

from registry.errors import PermissionDenied
from registry.features.leases import relay
from registry.plugin_api import Rule
from registry.values.catalog import Service
from support.access.guarded import AS_ROOT, ROOT, guarded_agent
from support.plugins.acting_plugin import ActingPlugin

WEB = {"Service": "web", "Address": "10.0.0.7"}
BODY = {"Service": WEB, "TTL": "1h"}
INVALID: list[dict[str, object]] = [
    *({"TTL": each} for each in ("", "-1s", "25h", 1e300)),
    {"RemoveAfter": "1ns"},
    {"Status": "up"},
    {"Notes": "x" * 20_000},
    {"Service": {"Service": "web"}},
    {"Service": WEB | {"Service": "Consul"}},
    {"Service": WEB | {"Meta": {"a b": ""}}},
    {"Service": WEB | {"Tags": ["x" * 70_000]}},
]


async def test_the_node_of_leases_is_hidden_with_their_service() -> None:
    lists = ("catalog/nodes", "catalog/nodes?near=_agent", "internal/ui/nodes", "timeline")
    async with guarded_agent() as agent:
        reader = await agent.token(node=":read", service="=Web:read")
        stranger = await agent.token(node=":read", service="=web:read")
        await agent.ok("PUT lease/register", body=BODY | {"Service": WEB | {"Service": "Web"}})
        for path in (*lists, "catalog/node/_leases-web", "catalog/node-services/_leases-web"):
            assert "_leases-" in (await agent.send(f"GET {path}", reader)).text, path
            assert "_leases-" not in (await agent.send(f"GET {path}", stranger)).text, path


async def test_a_lease_belongs_to_its_service() -> None:
    plugin = ActingPlugin(Rule("service", "write", name="web"))
    async with guarded_agent({"mine": plugin}) as agent:
        for wrong in INVALID:
            assert await agent.status("PUT lease/register", body=BODY | wrong) == 400
        owner, other = [await agent.token(service=f"={it}:write") for it in ("web", "WEB")]
        assert await agent.ok("PUT lease/register", owner, BODY)
        alias = BODY | {"Service": WEB | {"Meta": {"eureka-vipAddress": "db"}}}
        assert await agent.status("PUT lease/register", owner, alias) == 403
        upper = BODY | {"Service": WEB | {"Service": "WEB"}}
        assert await agent.status("PUT lease/register", other, upper) == 403
        assert await agent.status("PUT lease/renew?service=WEB", other) == 404
        assert not await agent.ok("PUT lease/deregister?service=WEB", other)
        assert await agent.ok("PUT lease/renew?service=web", owner)

        leases = (await plugin.api()).leases
        await leases.register(Service(name="web", address="10.0.0.8"), ttl_s=3600, notes="kept")
        (row,) = await agent.ok("GET health/service/web?passing")
        assert (row["Service"]["Address"], row["Checks"][0]["Notes"]) == ("10.0.0.8", "kept")
        assert await leases.renew("web", "web") == await leases.get("web", "web") is not None
        for call in (leases.renew, leases.get, leases.deregister):
            with pytest.raises(PermissionDenied):
                await call("db", "db")
        with pytest.raises(PermissionDenied):
            await leases.register(Service(name="db", address="10.0.0.8"), ttl_s=60)
        assert await leases.deregister("web", "web")
        assert await leases.renew("web", "web") is None


async def test_after_a_restore_the_agent_registers_with_the_token_of_each_holder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(relay, "MEMORY_BYTES_MAX", 4000)
    async with guarded_agent() as agent:
        tokens = {name: await agent.token(service=f"{name}:write") for name in ("web", "evil")}
        snapshot = (await agent.send("GET snapshot")).content
        tokens["late"] = await agent.token(service="late:write")
        for number, name in enumerate(["late", "web", *["evil"] * 10]):
            service = WEB | {"Service": name, "ID": str(number)}
            await agent.ok("PUT lease/register", tokens[name], BODY | {"Service": service})
        (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).raise_for_status()
        await agent.until("health/service/web")
        assert len(await agent.until("health/service/evil")) < 10
        assert not await agent.ok("GET health/service/late")


async def test_after_a_restore_holders_register_again_and_removed_leases_stay_away() -> None:
    async def register(name: str) -> None:
        await agent.ok("PUT lease/register", body=BODY | {"Service": WEB | {"ID": name}})

    async with guarded_agent() as agent:
        await register("gone")
        await agent.ok("PUT catalog/deregister", body={"Node": "_leases-web", "ServiceID": "gone"})
        await register("saved")
        snapshot = (await agent.send("GET snapshot")).content
        await register("later")
        (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).raise_for_status()
        rows = await agent.until("catalog/service/web", lambda found: "later" in str(found))
        assert [each["ServiceID"] for each in rows] == ["later", "saved"]
        for name in ("saved", "later"):
            assert await agent.status(f"PUT lease/renew?service=web&id={name}") == 404
            await register(name)
            assert await agent.ok(f"PUT lease/renew?service=web&id={name}")


async def test_a_restore_does_not_bring_back_a_lease_whose_deregistration_failed() -> None:
    async with guarded_agent() as agent:
        holder = await agent.token(service="=web:write")
        snapshot = (await agent.send("GET snapshot")).content
        for name, token in (("stopped", holder), ("running", ROOT)):
            await agent.ok("PUT lease/register", token, BODY | {"Service": WEB | {"ID": name}})
        await agent.change(holder, service="=web:read")
        assert await agent.status("PUT lease/deregister?service=web&id=stopped", holder) == 403
        (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).raise_for_status()
        rows = await agent.until("catalog/service/web", lambda found: "running" in str(found))
        assert [each["ServiceID"] for each in rows] == ["running"]
