"""`/v1/health/services`: the health of many services in one read."""

import asyncio

from support.access.guarded import Guarded, guarded_agent

READ = "GET health/services?"
INDEX = "X-Consul-Index"
FILTERED = "X-Consul-Results-Filtered-By-ACLs"


async def test_it_joins_the_single_reads_and_waits_only_for_them() -> None:
    many = READ + "service=web&service=DB&service=db" + "".join(f"&service={n}" for n in range(200))
    async with guarded_agent() as agent:
        await agent.register("n1", "web", Service={"Service": "web", "Tags": ["v2"]})
        await agent.register("n1", "db", Check={"Name": "failing", "ServiceID": "db"})
        db, web = [await agent.ok(f"GET health/service/{name}") for name in ("db", "web")]
        for more in ("passing", "tag=v2", "filter=Service.ID==web", "cached&passing"):
            assert await agent.ok(f"{many}&{more}") == web
        before = (await agent.send(many)).headers[INDEX]
        await agent.register("n1", "other")
        after = await agent.send(many)
        assert (after.json(), after.headers[INDEX]) == (db + web, before)
        changed, _ = await asyncio.gather(
            agent.ok(f"{many}&index={before}"),
            agent.ok("PUT catalog/deregister", body={"Node": "n1", "ServiceID": "db"}),
        )
        assert changed == web
        assert await agent.status(READ + "&".join(f"service={n}" for n in range(501))) == 400


async def test_the_answer_does_not_tell_whether_a_hidden_service_exists(agent: Guarded) -> None:
    for name in ("web", "secret", "later"):
        await agent.register("n1", name)
    later = (await agent.send(READ + "service=later")).headers[INDEX]
    token = await agent.token(service="web:read", node=":read")
    assert FILTERED not in (await agent.send(READ + "service=web", token)).headers
    for name in ("secret", "absent"):
        found = await agent.send(f"{READ}service=web&service={name}", token)
        assert [each["Service"]["ID"] for each in found.json()] == ["web"]
        assert FILTERED in found.headers
        assert int(found.headers[INDEX]) >= int(later)


async def test_each_service_prefers_a_zone_by_itself(agent: Guarded) -> None:
    for name, zone in (("db", "b"), ("web", "a"), ("web", "b")):
        service = {"Service": name, "Meta": {"registry-prefer-zone": "50%"}}
        await agent.register(zone, name, Service=service, Locality={"Zone": zone})
    found = await agent.ok(READ + "service=web&service=db&prefer=a")
    assert [(it["Service"]["ID"], it["Node"]["Node"]) for it in found] == [
        ("db", "b"),
        ("web", "a"),
    ]


async def test_a_parameter_that_would_do_nothing_is_refused(agent: Guarded) -> None:
    for wrong in ("node-meta=x:y", "near=_agent", "service=web,db", "service="):
        assert await agent.status(READ + wrong) == 400
    for name in ("prefer", "tag", "passing", "filter"):
        assert f"not take ?{name}" in (await agent.send(f"GET stream?topic=nodes&{name}")).text
