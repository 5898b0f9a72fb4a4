"""Keys of metadata may have dots."""

from urllib.parse import quote

from support.access.guarded import guarded_agent

META = {"spring.boot.version": "3.4"}
FOUND = {
    'health/service/web?filter=Service.Meta["spring.boot.version"] == "3.4"': 1,
    'health/service/web?filter=Service.Meta.spring.boot.version == "3.4"': 1,
    'health/service/web?filter=Service.Meta.spring.boot == "3.4"': 0,
    "health/service/web?filter=Node.Meta.os.name == linux": 1,
    "catalog/service/web?filter=spring.boot.version in ServiceMeta": 1,
    'catalog/service/web?filter=ServiceMeta.spring.boot.version != "3.4"': 0,
    'agent/services?filter=Meta.spring.boot.version matches "^3"': 1,
    "catalog/nodes?node-meta=os.name:linux": 1,
}


async def test_they_are_registered_and_selected() -> None:
    async with guarded_agent(node_meta={"os.name": "linux"}) as agent:
        await agent.ok("PUT agent/service/register", body={"Name": "web", "Meta": META})
        assert (await agent.until("catalog/service/web"))[0]["ServiceMeta"] == META
        assert {it: len(await agent.ok("GET " + quote(it, "/?="))) for it in FOUND} == FOUND
        wanted = {"Service": "web", "ServiceMeta": META, "NodeMeta": {"os.name": "linux"}}
        await agent.ok("POST query", body={"Name": "q", "Service": wanted})
        assert len((await agent.ok("GET query/q/execute"))["Nodes"]) == 1
