"""A write to an endpoint that Consul lacks refuses the parameters that it would ignore."""

import pytest

from registry.http.app import tables_of
from registry.http.extensions import http_hook
from registry.testing.agent_thread import agent_thread
from registry.testing.api_server import make_facade


def own_writes():
    facade = make_facade()
    for table in tables_of(facade.plugins.from_features(http_hook, facade)):
        for pattern, routes in table.table.items():
            for method, route in routes.items():
                for form in route.operations if method != "GET" and not route.is_consuls else ():
                    path = pattern + form.path_template()
                    yield pytest.param(method, path, form, id=f"{method} {path}")


@pytest.fixture(scope="module")
def client():
    with agent_thread() as agent:
        yield agent.client


@pytest.mark.parametrize(("method", "path", "form"), list(own_writes()))
def test_every_own_write_refuses_what_it_would_ignore(client, method, path, form):
    path = path.replace("{", "").replace("}", "")
    declared = {each.name: each for each in form.all_parameters()}
    for name in {"dry-run", "cas", "recurse", "force", "app", "profile", "x"} - declared.keys():
        refused = client.request(method, path, {name: True}, accept=(400,))
        assert f'unknown parameter "{name}"' in refused.text
    for name in {"to", "service", "id", "node", "zone", "version"} & declared.keys():
        if declared[name].location == "query":
            refused = client.request(method, path, {name: ["1", "2"]}, accept=(400,))
            assert "several values" in refused.text


def test_a_dry_run_that_does_not_exist_changes_nothing(client):
    for value in (b"old", b"new"):
        client.kv_put("config/a", value)
    client.delete("/v1/history/config/a", {"dry-run": True}, accept=(400,))
    usual = {"dc": "dc1", "token": "t", "ns": "default", "partition": "default", "pretty": True}
    assert client.delete("/v1/history/config/a", usual).json() == {"Versions": 1}


def test_our_route_below_a_path_of_consul_is_strict(client):
    for name in ("web-1", "web-2"):
        client.put("/v1/agent/service/register", {"x": "1"}, json_body={"ID": name, "Name": "web"})
    client.put("/v1/agent/service/restart/web-1", {"dry-run": True}, accept=(400,))
    assert client.get("/v1/agent/checks").json() == {}


def test_consuls_writes_and_all_reads_ignore_other_parameters(client):
    assert client.put("/v1/kv/a", {"x": "1"}).json() is True
    assert client.get("/v1/release/list", {"_": "1"}).status == 200


def test_a_read_cannot_choose_a_release(client):
    body = {"Repository": "web", "Files": {"web/default.yaml": "a: 1"}, "Now": True}
    client.put("/v1/release/apply", json_body=body)
    refused = client.get("/v1/appconfig/web", {"release": 1}, accept=(400,))
    assert "release export" in refused.text
    assert client.get("/v1/appconfig/web", {"_": 1}).json() == {"a": 1}
