"""Each kind of DNS name resolves on a client agent, follows changes, and outlasts the servers."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import dns.flags
import dns.message
import dns.query
import dns.reversename
import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register_node

pytestmark = pytest.mark.slow


class Scene(NamedTuple):
    server: AgentProcess
    client: AgentProcess
    with_cache: AgentProcess
    far: AgentProcess  # the server of dc2


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    root = tmp_path_factory.mktemp("names")
    cluster = AgentCluster(root, servers=1, clients=2, config={"alt_domain": "other.test"})
    server, client, with_cache = cluster.agents
    with_cache.write_config("dns.json", {"dns_config": {"use_cache": True}})
    wan = [f"{server.address}:{server.ports['serf_wan']}"]
    config: dict[str, object] = {
        "datacenter": "dc2",
        "retry_join_wan": wan,
        "retry_interval_wan": "1s",
    }
    with cluster, AgentProcess(root / "far", config=config) as far:
        yield Scene(server, client, with_cache, far)


def prepare(server: AgentProcess, name: str, service: dict[str, Any], **more: Any) -> str:
    body = {"Name": name, "Service": service, **more}
    return str(server.client.request("POST", "/v1/query", json_body=body).json()["ID"])


def answer(agent: AgentProcess, question: str) -> str:
    """The data of the answers to `NAME[/TYPE]`, or else the code."""
    name, _, rdtype = question.partition("/")
    if rdtype == "PTR":
        name = dns.reversename.from_address(name).to_text()
    query = dns.message.make_query(name if name.endswith(".") else f"{name}.consul", rdtype or "A")
    reply = dns.query.tcp(query, agent.address, 30, agent.ports["dns"])
    return " ".join(str(each) for records in reply.answer for each in records) or reply.rcode().name


def expect(agent: AgentProcess, expected: dict[str, str]) -> None:
    def wrong() -> dict[str, str]:
        found = {each: answer(agent, each) for each in expected}
        return {each: said for each, said in found.items() if said != expected[each]}

    wait_until(lambda: not wrong(), lambda: f"other answers than {wrong()}", seconds=60)


def test_an_answer_that_is_cut_says_so(scene: Scene) -> None:
    for number in range(111):
        register_node(scene.server.client, f"many-{number}", f"10.9.0.{number}", "many", Port=80)
    wait_until(lambda: answer(scene.client, "many.service/SRV").count("many-") == 111, "all")
    query = dns.message.make_query("many.service.consul", "SRV", payload=4096)
    reply = dns.query.udp(query, scene.client.address, 30, scene.client.ports["dns"])
    assert len(reply.answer[0]) < 111
    assert reply.flags & dns.flags.TC


def test_a_service_with_a_dot_does_not_take_the_name_of_a_tag(scene: Scene) -> None:
    server = scene.server
    client = scene.client
    register_node(server.client, "ours", "10.1.0.1", "pay", Tags=["main"])
    register_node(server.client, "theirs", "10.1.0.2", "main.pay")
    expect(client, {"_main.pay._tcp.service": "10.1.0.2", "main.pay.service": "10.1.0.1"})
    explained = client.client.get("/v1/internal/dns/explain?name=main.pay").json()
    assert 'the service "pay" with the tag "main"' in explained["Problems"][0]
    register_node(server.client, "ours", "10.1.0.1", "pay", "critical", Tags=["main"])
    expect(server, {"main.pay.service": "NXDOMAIN"})


def test_a_name_that_no_question_can_have_is_logged(scene: Scene) -> None:
    register_node(scene.server.client, "odd", "10.2.0.1", "a..b")
    prepare(scene.client, "c..d", {"Service": "db"})
    wait_until(lambda: "too long: name='a..b'" in scene.server.log_tail(50_000), "a warning")
    wait_until(lambda: "too long: name='c..d'" in scene.client.log_tail(50_000), "a warning")


def names_at(number: int) -> dict[str, str]:
    here = f"10.0.0.{number}"
    there = f"10.0.2.{number}"
    local = """db.query DB.query _db._tcp.query any-db.query near.query db.query.other.test.
    db.service.dc1.dc v1.2.db.service _db._tcp.service db.service.admin.port h.rack.node.dc1.dc
    com.acme.sales.service eu.Com.Acme.Sales.service x.port.db.service self.service"""
    return {
        **dict.fromkeys(local.split(), here),
        **dict.fromkeys(("over.query", "far.service.dc2", "far.query.dc2", "f.node.dc2.dc"), there),
        "db.service.admin.port/SRV": "1 1 81 h.rack.node.dc1.consul.",
        "v1.2.db.service.dc1.dc.query.port/SRV": "1 1 80 h.rack.node.dc1.consul.",
        "db.service/AAAA": f"fd00::{number}",
        "alias.node": f"db.query.consul. {here}",
        f"{here}/PTR": "h.rack.node.dc1.consul.",
        f"10.0.0.{3 - number}/PTR": "NXDOMAIN",
        f"fd00::a{number}/PTR": "six.node.dc1.consul.",
        f"10.0.4.{number}/PTR": "mapped.service.dc1.consul.",
        "acme.sales.service": "NOERROR",
        "rack.node": "NOERROR",
    }


def move_to(scene: Scene, number: int) -> None:
    server = scene.server
    here = f"10.0.0.{number}"
    ports = [{"Name": "query", "Port": 80, "Default": True}, {"Name": "admin", "Port": 81}]
    tagged = {"lan_ipv6": {"Address": f"fd00::{number}"}}
    register_node(
        server.client,
        "h.rack",
        here,
        "db",
        Tags=["v1.2", "x.port"],
        Ports=ports,
        TaggedAddresses=tagged,
    )
    register_node(server.client, "h.rack", here, "com.acme.sales", Tags=["eu"])
    register_node(server.client, "h.rack", here, "self", Address="self.service.consul")
    register_node(
        server.client,
        "six",
        f"FD00:0:0:0:0:0:0:a{number}",
        "mapped",
        Address=f"::ffff:10.0.4.{number}",
    )
    register_node(server.client, "alias", "db.query.consul", "alias")
    register_node(scene.far.client, "f", f"10.0.2.{number}", "far")


UNKNOWN = "none.query any-none.query none.node none.service x.db.service db.service.dc9"
CONSTANT = {
    **dict.fromkeys(UNKNOWN.split(), "NXDOMAIN"),
    **dict.fromkeys(("db.virtual", "dc", "dc1.dc", "admin.port"), "NOERROR"),
    "consul./NS": "server1.node.dc1.consul.",
    "0a000009.addr.any.peer": "10.0.0.9",
}


def test_all_names_follow_changes_and_outlast_the_servers(scene: Scene) -> None:
    """Must run last: it kills the server."""
    server = scene.server
    clients = (scene.client, scene.with_cache)
    expect(scene.client, dict.fromkeys(names_at(1), "NXDOMAIN"))
    query_id = prepare(server, "db", {"Service": "db"})
    prepare(server, "any-", {"Service": "${name.suffix}"}, Template={"Type": "name_prefix_match"})
    prepare(server, "near", {"Service": "db", "Near": "_ip"})
    prepare(server, "over", {"Service": "far", "Failover": {"Datacenters": ["dc2"]}})
    prepare(scene.far, "far", {"Service": "far"})
    for number in (1, 2):
        move_to(scene, number)
        expected = {**names_at(number), **CONSTANT, f"{query_id}.query": f"10.0.0.{number}"}
        for agent in (server, *clients):
            expect(agent, expected)

    server.kill()
    http = scene.client.client
    path = "/v1/query/db/execute?cached"
    wait_until(lambda: int(http.get(path).headers["age"]) >= 2, "the view has an age")
    assert http.get(path).json()["Nodes"][0]["Node"]["Address"] == "10.0.0.2"
    for agent in clients:
        assert {each: answer(agent, each) for each in expected} == expected
