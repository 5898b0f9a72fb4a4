"""A datacenter's name in any letter case, a name in place of an ID, and tags that DNS lacks."""

import json

import pytest

from registry.cli.main import main
from registry.client import ApiError
from registry.testing.agent_thread import agent_thread


@pytest.fixture(scope="module")
def agent():
    with agent_thread(arguments=("-dev", "-datacenter=Lab1")) as running:
        yield running.client


def test_a_datacenter_has_any_letter_case(agent):
    flags = f"-http-addr={agent.settings.address}", "-datacenter=Lab1"
    assert main(["kv", "put", *flags, "a", "1"]) == 0
    assert agent.get("/v1/kv/a", {"datacenter": "LAB1", "raw": ""}).text == "1"
    node = {"Datacenter": "Lab1", "Node": "n", "Address": "192.0.2.1"}
    agent.put("/v1/catalog/register", json_body=node)
    assert agent.get("/v1/catalog/node/n").json()["Node"]["Datacenter"] == "lab1"
    agent.put("/v1/catalog/deregister", json_body=node)
    with pytest.raises(ApiError, match="No path"):
        agent.get("/v1/kv/a", {"dc": "Lab2"})


def test_a_name_in_place_of_an_id_gets_the_ids(agent):
    for instance in "web-1", "web-2", "web":
        body = {"Name": "web", "ID": instance, "Check": {"Name": "alive", "TTL": "1h"}}
        agent.put("/v1/agent/service/register", json_body=body | {"Name": "shop"})
    for kind, name, ids in ("service", "shop", "web-1"), ("check", "alive", "service:web-1"):
        response = agent.put(f"/v1/agent/{kind}/deregister/{name}", accept=(200, 404))
        assert response.status == 404
        assert f'"{ids}"' in response.text
    assert len(agent.get("/v1/agent/checks").json()) == 3


def test_an_id_that_is_also_a_name_can_be_deregistered_twice(agent):
    for instance in "db", "db-2":
        agent.put("/v1/agent/service/register", json_body={"Name": "db", "ID": instance})
    for instance in "db", "db", "unknown":
        agent.put(f"/v1/agent/service/deregister/{instance}")
    assert {"db", "db-2"} & agent.get("/v1/agent/services").json().keys() == {"db-2"}


def test_the_catalog_names_the_ids_too(agent):
    def register(node, name, instance):
        service = {"Service": name, "ID": instance}
        body = {"Node": node, "Address": "192.0.2.1", "Service": service}
        agent.put("/v1/catalog/register", json_body=body)

    def deregister(node):
        body = {"Node": node, "ServiceID": "mail"}
        return agent.put("/v1/catalog/deregister", json_body=body, accept=(200, 404))

    register("n1", "mail", "mail-1")
    register("n2", "mail", "mail")
    refused = deregister("n1")
    assert refused.status == 404
    assert '"mail-1"' in refused.text
    assert [deregister("n2").status for _ in range(2)] == [200, 200]
    register("n1", "other", "mail")
    assert deregister("n1").status == 200


@pytest.mark.parametrize(("name", "status"), [("web", 0), ("a_b", 1)])
def test_a_tag_need_not_fit_dns(tmp_path, name, status):
    tags = ["traefik.enable=true", "urlprefix-/a strip=/a", f"rule=Host(`{'a' * 70}`)"]
    (file := tmp_path / "web.json").write_text(
        json.dumps({"service": {"name": name, "tags": tags}})
    )
    assert bool(main(["validate", "-strict", str(file)])) == status
