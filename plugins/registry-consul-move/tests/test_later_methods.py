"""Calls that only Consul's later versions make. `tests/from_consul` has those of 1.7."""

from typing import Any

from registry_consul_move.bridge import codec

from support.from_consul.bridge_calls import bridged
from support.leaks.cluster import GOSSIP_KEY, new_key


async def test_operator_and_keyring() -> None:
    async with bridged({"encrypt": GOSSIP_KEY}) as bridge:
        state = await bridge.call("Operator.AutopilotState")
        server = state["Servers"][state["Leader"]]
        assert (server["State"], server["Server"]["Name"]) == ("leader", "test-node")
        assert isinstance(server["Stats"]["LastContact"], int)
        assert codec.decode_time(server["Health"]["StableSince"]).startswith("20")
        assert list((await bridge.call("Operator.Usage"))["Usage"]) == ["dc1"]

        key = new_key()
        for operation, given in (("install", key), ("use", key), ("remove", GOSSIP_KEY)):
            await bridge.call("Internal.KeyringOperation", Operation=operation, Key=given)
        listed = await bridge.call("Internal.KeyringOperation", Operation="list", LocalOnly=True)
        assert {each for pool in listed["Responses"] for each in pool["Keys"]} == {key}


async def test_services_of_one_kind_and_conditional_deletion() -> None:
    async with bridged() as bridge:
        gateway = {"Service": "g", "Kind": "mesh-gateway", "Port": 1}
        for service in ({"Service": "web"}, gateway):
            await bridge.call("Catalog.Register", Node="n", Address="192.0.2.1", Service=service)
        dump = await bridge.call(
            "Internal.ServiceDump", UseServiceKind=True, ServiceKind="mesh-gateway"
        )
        assert [each["Service"]["Service"] for each in dump["Nodes"]] == ["g"]

        def entry(index: int) -> dict[str, Any]:
            fields = {"Name": "web", "ModifyIndex": index, "Hash": 7, "Partition": ""}
            return {"Kind": "service-defaults", "Entry": fields}

        assert await bridge.call("ConfigEntry.Apply", Op="upsert-cas", **entry(0)) is True
        stored = (await bridge.agent.http.get("/v1/config/service-defaults/web")).json()
        for index, is_deleted in ((1, False), (stored["ModifyIndex"], True)):
            reply = await bridge.call("ConfigEntry.Delete", Op="delete-cas", **entry(index))
            assert reply == {"Deleted": is_deleted}
