"""Eureka's REST API on a real agent."""

import json
import sys
import uuid
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any
from unittest.mock import patch
from xml.etree import ElementTree

import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_eureka

from registry.features.leases.for_plugins import AgentLeases
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import guarded_agent
from support.timing.waiting import until

JSON = {"Accept": "application/json"}
OUT = "OUT_OF_SERVICE"
ONE = "/eureka/apps/SHOP/host:shop:8080"
SERVICE_ID = "host:shop:8080"

#: In the shape in which Spring Cloud registers.
INSTANCE = {
    "instanceId": "host:shop:8080",
    "app": "SHOP",
    "appGroupName": None,
    "hostName": "host",
    "ipAddr": "192.0.2.1",
    "status": "UP",
    "overriddenStatus": "UNKNOWN",
    "port": {"$": 8080, "@enabled": "true"},
    "securePort": {"$": 443, "@enabled": "false"},
    "vipAddress": "shop, store",
    "secureVipAddress": "safe-shop",
    "homePageUrl": "http://host:8080/",
    "dataCenterInfo": {"@class": "some.Class", "name": "MyOwn"},
    "leaseInfo": {"renewalIntervalInSecs": 10, "durationInSecs": 600, "evictionTimestamp": 0},
    "metadata": {"@class": "java.util.HashMap", "management.port": "8081", "zone": "a"},
    "lastDirtyTimestamp": "1000",
}

XML = """<?xml version="1.0" encoding="UTF-8"?>
<instance><hostName>host</hostName><ipAddr>192.0.2.1</ipAddr><port enabled="false">80</port>
<securePort enabled="true">8443</securePort><metadata class="java.util.HashMap"/></instance>"""


def eureka_agent(**config: Any) -> AbstractAsyncContextManager[InProcessAgent]:
    plugins = {
        "settings": {"eureka": {"services": ["shop", "d*", "consul"], "delta_retention_s": 0}}
    }
    return agent_in_process({"eureka": registry_eureka}, config={"plugins": plugins, **config})


@pytest.fixture
async def agent() -> AsyncIterator[InProcessAgent]:
    async with eureka_agent() as running:
        yield running
        assert running.report("eureka")["Errors"] == []


async def register(agent: InProcessAgent, **changes: Any) -> int:
    body = {"instance": INSTANCE | changes}
    return (await agent.http.post("/eureka/apps/SHOP", json=body)).status_code


async def get(agent: InProcessAgent, path: str) -> Any:
    (content,) = (await agent.http.get(path, headers=JSON)).raise_for_status().json().values()
    return content


async def passing(agent: InProcessAgent) -> list[Any]:
    found = await agent.http.get("/v1/health/service/shop?passing")
    return [each["Service"] for each in found.json()]


async def test_nothing_is_served_without_settings() -> None:
    async with agent_in_process({"eureka": registry_eureka}) as agent:
        assert (await agent.http.get("/eureka/apps")).status_code == 404


async def test_an_instance_is_a_service_until_it_cancels(agent: InProcessAgent) -> None:
    assert (await agent.http.put(ONE)).status_code == 404
    assert await register(agent) == 204
    (service,) = await passing(agent)
    assert (service["ID"], service["Address"], service["Port"]) == (SERVICE_ID, "192.0.2.1", 8080)
    assert service["Meta"]["management.port"] == "8081"
    await agent.http.put(f"{ONE}/metadata?a.b=c")
    shown = await get(agent, ONE)
    assert shown["metadata"] == {"management.port": "8081", "zone": "a", "a.b": "c"}
    for field in INSTANCE.keys() - {"appGroupName", "dataCenterInfo", "leaseInfo", "metadata"}:
        assert shown[field] == INSTANCE[field]
    assert await get(agent, "/eureka/v2/instances/host:shop:8080") == shown
    for path, count in {"vips/STORE": 1, "vips/safe-shop": 0, "svips/safe-shop": 1}.items():
        assert len((await get(agent, f"/eureka/{path}"))["application"]) == count
    assert (await agent.http.put(f"{ONE}?lastDirtyTimestamp=1000")).status_code == 200
    assert (await agent.http.put(f"{ONE}?lastDirtyTimestamp=1001")).status_code == 404
    assert [(await agent.http.delete(ONE)).status_code for _ in range(2)] == [200, 404]
    assert await passing(agent) == []


async def test_an_instance_that_fails_open_is_up(agent: InProcessAgent) -> None:
    check = {"TTL": "1h", "Status": "passing"}
    service = {"Name": "db", "Meta": {"registry-fail-open": "50%"}, "Check": check}
    await agent.http.put("/v1/agent/service/register", json=service)
    (await agent.http.put("/v1/agent/check/fail/service:db")).raise_for_status()
    assert (await get(agent, "/eureka/apps/"))["apps__hashcode"] == "UP_1_"


async def test_a_status_outlasts_a_registration(agent: InProcessAgent) -> None:
    async def status() -> tuple[str, int]:
        return (await get(agent, ONE))["status"], len(await passing(agent))

    await register(agent)
    await agent.http.put(f"{ONE}/status?value=OUT_OF_SERVICE")
    await register(agent, status="DOWN")
    assert await status() == ("DOWN", 0)
    await register(agent)
    assert (await agent.http.put(ONE)).status_code == 200
    assert await status() == ("OUT_OF_SERVICE", 0)
    await agent.http.delete(f"{ONE}/status")
    assert await status() == ("UP", 1)


@pytest.mark.parametrize("by_operator", [False, True])
async def test_a_cancellation_ends_only_a_drain_by_eureka(
    agent: InProcessAgent, by_operator: bool
) -> None:
    await register(agent)
    target = {"Service": "shop", "ServiceID": SERVICE_ID}
    await agent.http.put("/v1/weights", json=target | {"Weight": 7})
    if by_operator:
        await agent.http.put("/v1/drains?force", json=target)
    await agent.http.put(f"{ONE}/status?value=DOWN")
    assert (await get(agent, ONE))["status"] == ("OUT_OF_SERVICE" if by_operator else "DOWN")
    await agent.http.delete(ONE)
    await register(agent)
    shown = await get(agent, ONE)
    assert shown["status"] == ("OUT_OF_SERVICE" if by_operator else "UP")
    assert shown["metadata"]["weight"] == "7"


async def test_a_program_ends_its_own_drain_and_no_other(agent: InProcessAgent) -> None:
    target = {"Service": "shop", "ServiceID": SERVICE_ID}
    for method, path in (("PUT", "/status?value=UP"), ("DELETE", "/status"), ("DELETE", "")):
        for by_operator in (False, True):
            await register(agent)
            await agent.http.put(f"{ONE}/status?value=DOWN")
            if by_operator:
                await agent.http.put("/v1/drains?force", json=target)
            (await agent.http.request(method, ONE + path)).raise_for_status()
            await register(agent)
            assert (await get(agent, ONE))["status"] == (OUT if by_operator else "UP"), path
            await agent.http.delete(f"/v1/drains?service=shop&service-id={SERVICE_ID}")


async def test_a_weight_that_does_not_count_gets_one_warning(
    agent: InProcessAgent, caplog: pytest.LogCaptureFixture
) -> None:
    for weight in ("5", "0", "0", "0.5"):
        assert await register(agent, metadata={"weight": weight}) == 204
    assert caplog.text.count("counts as 1") == 2


async def test_a_status_ends_with_its_lease(agent: InProcessAgent) -> None:
    await register(agent)
    await agent.http.put(f"{ONE}/status?value=DOWN")
    await agent.http.put(f"/v1/lease/deregister?service=shop&id={SERVICE_ID}")
    await register(agent)
    assert (await get(agent, ONE))["status"] == "UP"


async def test_zones_and_weights_count(agent: InProcessAgent) -> None:
    await register(agent, metadata={"zone": "a", "weight": "5"})
    assert [each["Weights"]["Passing"] for each in await passing(agent)] == [5]
    await agent.http.put("/v1/drains?force", json={"Zone": "a"})
    assert (await get(agent, ONE))["status"] == OUT
    await agent.http.delete("/v1/drains?zone=a")
    assert (await get(agent, ONE))["status"] == "UP"
    service = {"Name": "db", "Locality": {"Zone": "b"}, "Weights": {"Passing": 3, "Warning": 1}}
    await agent.http.put("/v1/agent/service/register", json=service)
    (shown,) = (await get(agent, "/eureka/apps/DB/"))["instance"]
    assert shown["metadata"] == {"zone": "b", "weight": "3"}


async def test_the_status_after_each_story(agent: InProcessAgent) -> None:
    """A step is a registration or a request. Numbers are issues of Netflix/eureka."""
    starting = {"status": "STARTING"}
    drain = f"PUT /status?value={OUT}"
    late = starting | {"lastDirtyTimestamp": 999}
    stories: dict[str, list[Any]] = {
        "802": [{}, late, "UP"],
        "another clock": [{}, late | {"ipAddr": "192.0.2.2"}, "STARTING"],
        "717": [{}, drain, "PUT /status?value=UP", {"status": "DOWN"}, "DOWN"],
        "915": [{}, drain, f"DELETE /status?value={OUT}", "UP"],
        "1116": [starting, "PUT /status?value=UP", "PUT ?status=STARTING", "UP"],
        "1398": [{"status": OUT}, {}, "UP"],
        "647": [{"port": "8080", "dataCenterInfo": None, "status": "up"}, "UP"],
        "copied with its overriddenStatus": [{"overriddenStatus": OUT}, {}, OUT],
        "a heartbeat is no status": [{"status": "DOWN"}, "PUT ?status=UP", "DOWN"],
    }
    for name, (*steps, status) in stories.items():
        for step in steps:
            if isinstance(step, dict):
                assert await register(agent, **step) == 204
            else:
                method, path = step.split()
                (await agent.http.request(method, ONE + path)).raise_for_status()
        assert (await get(agent, ONE))["status"] == status, name
        assert bool(await passing(agent)) == (status == "UP"), name
        await agent.http.delete(ONE)
    await register(agent, **starting)  # 1174
    assert (await agent.http.put(f"{ONE}?status=UP&lastDirtyTimestamp=1000")).status_code == 404


async def test_edited_metadata_lasts_until_the_client_changes_it(agent: InProcessAgent) -> None:
    await register(agent, metadata={"a": "1", "b": "1"})
    await agent.http.put(f"{ONE}/metadata?a=2&b=2&c=2")
    await register(agent, metadata={"a": "1", "b": "3"})
    assert (await get(agent, ONE))["metadata"] == {"a": "2", "b": "3", "c": "2"}


async def test_another_datacenter_is_refused_except_as_metadata(agent: InProcessAgent) -> None:
    await register(agent)
    for name in ("dc", "datacenter"):
        assert (await agent.http.delete(f"{ONE}?{name}=east")).status_code == 400
        assert (await agent.http.put(f"{ONE}/metadata?{name}=east")).status_code == 200
        assert (await get(agent, f"{ONE}?{name}=dc1"))["metadata"][name] == "east"


async def test_a_delta_has_only_changes(agent: InProcessAgent) -> None:
    async def delta() -> tuple[str, dict[str, str]]:
        found = await get(agent, "/eureka/apps/delta")
        listed = [each for app in found["application"] for each in app["instance"]]
        return found["apps__hashcode"], {each["instanceId"]: each["actionType"] for each in listed}

    for name in "abc":
        await register(agent, instanceId=name)
    await get(agent, "/eureka/apps")
    await register(agent, instanceId="a")
    await agent.http.put("/eureka/apps/SHOP/b")
    assert await delta() == ("UP_3_", {})
    await register(agent, instanceId="d")
    await register(agent, instanceId="b", status="DOWN")
    await agent.http.delete("/eureka/apps/SHOP/c")
    assert await delta() == ("DOWN_1_UP_2_", {"b": "MODIFIED", "c": "DELETED", "d": "ADDED"})


async def test_the_notes_of_a_lease_cannot_harm_others(agent: InProcessAgent) -> None:
    place = {"@class": "no.Such", "name": "Moon"}
    forged = {"hostName": "h", "ipAddr": "i", "vipAddress": "shop", "dataCenterInfo": place}
    for name, notes in {"a": json.dumps({"eureka": forged}), "b": '{"x":' + "[" * 5000}.items():
        service = {"Service": "db", "ID": name, "Address": "192.0.2.9"}
        body = {"Service": service, "TTL": "1h", "Notes": notes}
        (await agent.http.put("/v1/lease/register", json=body)).raise_for_status()
    assert (await get(agent, "/eureka/vips/shop"))["application"] == []
    listed = (await get(agent, "/eureka/apps/DB"))["instance"]
    assert [each["dataCenterInfo"]["name"] for each in listed] == ["MyOwn", "MyOwn"]
    assert "no.Such" not in str(listed)


async def test_other_services_are_applications(agent: InProcessAgent) -> None:
    meta = {"1st": "no name in XML", "note": "<\x00>", "eureka-hostName": "h", "eureka-port": "x"}
    for service in (
        {"ID": "a", "Port": 5432, "Meta": meta},
        {"ID": "b", "Check": {"TTL": "1h"}},
        {"ID": "c"},
        {"Name": "not-covered"},
    ):
        await agent.http.put("/v1/agent/service/register", json={"Name": "db", **service})
    await agent.http.put("/v1/agent/service/maintenance/c?enable=true")
    root = ElementTree.fromstring((await agent.http.get("/eureka/apps")).text)
    assert root.findtext("apps__hashcode") == "DOWN_1_OUT_OF_SERVICE_1_UP_1_"
    (first,) = root.findall("application[name='DB']/instance[instanceId='test-node:a']")
    paths = ("ipAddr", "port[@enabled='true']", "vipAddress", "metadata/note", "overriddenstatus")
    assert [*map(first.findtext, paths)] == ["127.0.0.1", "5432", "db", "<\ufffd>", "UNKNOWN"]
    assert (await agent.http.delete("/eureka/apps/DB/test-node:a")).status_code == 404
    await agent.http.put(f"/eureka/apps/DB/test-node:a/status?value={OUT}")
    assert (await get(agent, "/eureka/apps"))["apps__hashcode"] == "DOWN_1_OUT_OF_SERVICE_2_"


async def test_registrations_in_xml_and_invalid_ones(agent: InProcessAgent) -> None:
    for path, body, status in (
        ("SHOP", XML, 204),
        ("OTHER", XML, 403),
        ("D:B", XML, 400),
        ("SHOP", XML[:-1], 400),
        ("SHOP", XML.replace("<instance>", '<!DOCTYPE a [<!ENTITY b "c">]><instance>'), 400),
        ("SHOP", "<a>" * 5000 + "</a>" * 5000, 400),
    ):
        assert (await agent.http.post(f"/eureka/apps/{path}", content=body)).status_code == status
    for changes in ({"ipAddr": None}, {"status": "FINE"}, {"metadata": {"a": "x" * 17000}}):
        assert await register(agent, **changes) == 400
    assert [each["Port"] for each in await passing(agent)] == [8443]


async def test_a_refusal_gives_its_reason(agent: InProcessAgent) -> None:
    for app, changes, status, reason in (
        ("SHOP", {"instanceId": "a/b"}, 400, "URL path"),
        ("SHOP", {"instanceId": "a\nb"}, 400, "URL path"),
        ("SHOP", {"instanceId": None, "hostName": ".."}, 400, "URL path"),
        ("Dß", {}, 400, "upper case"),
        ("CONSUL", {}, 403, "reserved"),
    ):
        body = {"instance": INSTANCE | changes}
        response = await agent.http.post(f"/eureka/apps/{app}", json=body)
        assert (response.status_code, reason in response.text) == (status, True)
    assert (await get(agent, "/eureka/apps"))["application"] == []


async def test_all_that_a_client_sends_is_kept(agent: InProcessAgent) -> None:
    texts = ("appGroupName", "asgName", "sid", "healthCheckUrl", "secureHealthCheckUrl")
    odd = {"a.b": "1", "a_b": "2", "a/b ü": "", "consul-x": "x" * 600, "eureka-vipAddress": "db"}
    fields: dict[str, Any] = {
        **dict.fromkeys(texts, "x"),
        "countryId": 2,
        "securePort": {"$": 8443, "@enabled": "false"},
        "metadata": odd | {f"k.{n}": "v" for n in range(100)},
        "dataCenterInfo": {
            "@class": "com.netflix.appinfo.AmazonInfo",
            "name": "Amazon",
            "metadata": {"instance-id": "i-1", "availability-zone": "us-east-1a"},
        },
    }
    assert await register(agent, instanceId=None, **fields) == 204
    shown = await get(agent, "/eureka/apps/SHOP/i-1")
    assert {name: shown[name] for name in fields} == fields
    assert shown["leaseInfo"]["serviceUpTimestamp"] == int(shown["lastUpdatedTimestamp"]) > 0
    assert [each["Locality"]["Zone"] for each in await passing(agent)] == ["us-east-1a"]


async def test_a_name_that_is_unfit_for_dns_gets_a_warning(
    agent: InProcessAgent, caplog: pytest.LogCaptureFixture
) -> None:
    await agent.http.post("/eureka/apps/D_B", json={"instance": INSTANCE})
    assert "service name 'd_b' may not be found in DNS" in caplog.text


async def test_the_permissions_of_the_caller_apply() -> None:
    root = str(uuid.uuid4())
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": root, "agent": root}}
    async with eureka_agent(acl=acl) as agent:

        async def token(access: str) -> tuple[str, str]:
            rules = 'node_prefix "" { policy = "read" }'
            for name in ("shop", "store", "safe-shop"):
                rules += f' service "{name}" {{ policy = "{access}" }}'
            policy = {"Name": access, "Rules": rules}
            await agent.http.put(f"/v1/acl/policy?token={root}", json=policy)
            links = {"Policies": [{"Name": access}]}
            made = await agent.http.put(f"/v1/acl/token?token={root}", json=links)
            return "any", made.raise_for_status().json()["SecretID"]

        await until(lambda: answers(agent, f"/v1/acl/tokens?token={root}", 200))
        reader = await token("read")
        writer = await token("write")
        body = {"instance": INSTANCE}
        for auth, status in ((("", ""), 403), (("", "wrong"), 403), (reader, 403), (writer, 204)):
            response = await agent.http.post("/eureka/apps/SHOP", json=body, auth=auth)
            assert response.status_code == status
        assert "SHOP" in (await agent.http.get("/eureka/apps", auth=reader)).text
        assert "SHOP" not in (await agent.http.get("/eureka/apps")).text
        assert (await agent.http.get(ONE)).status_code == 403
        for method, path in (("PUT", ONE), ("PUT", f"{ONE}/status?value=DOWN"), ("DELETE", ONE)):
            assert (await agent.http.request(method, path, auth=reader)).status_code == 403
            assert (await agent.http.request(method, path, auth=writer)).status_code == 200


async def test_a_virtual_address_needs_the_right_to_its_name() -> None:
    root = str(uuid.uuid4())
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": root, "agent": root}}
    async with eureka_agent(acl=acl) as agent:
        await until(lambda: answers(agent, f"/v1/acl/tokens?token={root}", 200))
        rules = 'service_prefix "" { policy = "write" } service "disk" { policy = "read" }'
        policy = {"Name": "p", "Rules": rules + ' node "n" { policy = "write" }'}
        await agent.http.put(f"/v1/acl/policy?token={root}", json=policy)
        made = await agent.http.put(
            f"/v1/acl/token?token={root}", json={"Policies": [{"Name": "p"}]}
        )
        agent.http.headers["X-Consul-Token"] = made.json()["SecretID"]
        long_s = "di\u017fk"  # DISK in upper case
        for field in ("vipAddress", "secureVipAddress"):
            for name in ("shared", "disk", "shop, DISK", long_s):
                meta = {"Meta": {"eureka-hostName": "h", f"eureka-{field}": name}}
                on_node = {"Node": "n", "Service": {"ID": "shop", "Service": "shop", **meta}}
                assert await register(agent, **{field: name}) == (204 if name == "shared" else 403)
                for path, body in {
                    "agent/service/register": {"Name": "shop", **meta},
                    "catalog/register": {"Address": "a", **on_node},
                    "txn": [{"Service": {"Verb": "set", **on_node}}],
                }.items():
                    response = await agent.http.put(f"/v1/{path}", json=body)
                    assert response.is_success == (name == "shared"), response.text
        alike = {"Node": "n", "Address": "a", "Service": {"Service": long_s}}
        (await agent.http.put("/v1/catalog/register", json=alike)).raise_for_status()
        listed = (await get(agent, "/eureka/apps"))["application"]
        assert [each["name"] for each in listed] == ["SHOP"]


ALL_SERVICES = {"settings": {"eureka": {"services": ["*"]}}}


@pytest.mark.parametrize("name", ["team-a,pay", " pay", "pay\xa0", "p\x01ay", "p\uffffay"])
async def test_no_service_is_shown_under_the_name_of_another(name: str) -> None:
    async with guarded_agent({"eureka": registry_eureka}, selection=ALL_SERVICES) as server:
        await server.register("n", "team-a")
        await server.register("n", name)
        listed = ElementTree.fromstring((await server.send("GET /eureka/apps")).text)
        shown = [each.text or "" for each in listed.iter("vipAddress")]
        assert "team-a" in shown
        assert "pay" not in [alias.strip() for each in shown for alias in each.split(",")]
        assert "<instance>" not in (await server.send("GET /eureka/vips/pay")).text


async def test_a_removal_is_hidden_from_a_token_that_lost_its_right() -> None:
    async with guarded_agent({"eureka": registry_eureka}, selection=ALL_SERVICES) as server:
        await server.register("n", "pay")
        token = await server.token(service=":read", node=":read")
        assert "PAY" in (await server.send("GET /eureka/apps", token)).text
        await server.change(token, service="shop:read", node=":read")

        async def is_hidden() -> bool:
            return "PAY" not in (await server.send("GET /eureka/apps", token)).text

        await until(is_hidden)
        delta = (await server.send("GET /eureka/apps/delta", token)).raise_for_status()
        assert "PAY" not in delta.text


async def test_xml_declares_no_entity_in_any_encoding(agent: InProcessAgent) -> None:
    text = '<!DOCTYPE a [<!ENTITY b "c">]>' + XML[XML.index("<instance>") :]
    response = await agent.http.post("/eureka/apps/SHOP", content=text.encode("utf-16-le"))
    assert response.status_code == 400


async def test_an_xml_namespace_is_not_copied_into_each_name(agent: InProcessAgent) -> None:
    text = XML.replace('class="java.util.HashMap"/>', 'xmlns="urn:x"><a>b</a></metadata>')
    assert (await agent.http.post("/eureka/apps/SHOP", content=text)).status_code == 204
    assert (await get(agent, "/eureka/apps/SHOP/host"))["metadata"] == {"a": "b"}


async def test_the_audit_log_names_the_token_in_the_password(tmp_path: Path) -> None:
    root = str(uuid.uuid4())
    path = tmp_path / "audit.json"
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": root, "agent": root}}
    audit = {"enabled": True, "sink": {"main": {"path": str(path)}}}
    async with eureka_agent(acl=acl, audit=audit) as agent:
        await until(lambda: answers(agent, f"/v1/acl/tokens?token={root}", 200))
        accessor = (await agent.http.get(f"/v1/acl/token/self?token={root}")).json()["AccessorID"]
        body = {"instance": INSTANCE}
        auth = ("any", root)
        assert (await agent.http.post("/eureka/apps/SHOP", json=body, auth=auth)).status_code == 204
        assert (await agent.http.get("/v1/acl/tokens", auth=auth)).status_code == 403
    events = [json.loads(line)["payload"] for line in path.read_text().splitlines()]
    writes = [each for each in events if each["request"]["operation"] == "POST"]
    assert {each["auth"]["accessor_id"] for each in writes} == {accessor}


async def answers(agent: InProcessAgent, path: str, status: int) -> bool:
    return (await agent.http.get(path)).status_code == status


async def test_a_lease_outlasts_a_heartbeat_that_is_as_long(agent: InProcessAgent) -> None:
    lease = {"renewalIntervalInSecs": 600, "durationInSecs": 600}
    with patch.object(
        AgentLeases, "register", autospec=True, side_effect=AgentLeases.register
    ) as spy:
        assert await register(agent, leaseInfo=lease) == 204
    assert spy.call_args.kwargs["ttl_s"] == 1200
    assert "<durationInSecs>600<" in (await agent.http.get(ONE)).text


@pytest.mark.slow
async def test_a_lapsed_lease_hides_the_instance_until_a_heartbeat(agent: InProcessAgent) -> None:
    assert await register(agent, leaseInfo={"durationInSecs": 1}) == 204
    await until(lambda: answers(agent, ONE, 404))

    async def is_revived() -> bool:
        return (await agent.http.put(ONE)).is_success and await answers(agent, ONE, 200)

    await until(is_revived)


@pytest.mark.essential
@pytest.mark.slow
async def test_py_eureka_client(agent: InProcessAgent) -> None:
    from py_eureka_client.eureka_client import EurekaClient

    errors: list[object] = []
    client = EurekaClient(
        eureka_server=f"{agent.http.base_url}/eureka",
        app_name="shop",
        instance_host="host",
        instance_ip="192.0.2.1",
        instance_port=8080,
        metadata={"a.b": "c"},
        renewal_interval_in_secs=3600,  # its thread, once it runs, cannot be stopped
        on_error=lambda kind, error: errors.append(error),
    )

    def ports(app: str) -> list[int]:
        return [each.port.port for each in client.applications.get_application(app).up_instances]

    await client.start()
    try:
        assert [each["Port"] for each in await passing(agent)] == ports("shop") == [8080]
        assert client.applications.get_application("shop").instances[0].metadata["a.b"] == "c"
        for port in (1, 2):  # the second change keeps the hash code
            await agent.http.put(f"/v1/agent/service/deregister/db{port - 1}")
            service = {"Name": "db", "ID": f"db{port}", "Port": port}
            await agent.http.put("/v1/agent/service/register", json=service)
            await client._EurekaClient__heartbeat()  # one round of that thread, with a delta
            assert ports("db") == [port]
        await client.status_update("OUT_OF_SERVICE")
        assert await passing(agent) == []
        assert errors == []
    finally:
        await client.stop()
    assert (await agent.http.get("/v1/catalog/service/shop")).json() == []
