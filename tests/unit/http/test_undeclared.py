"""A write to an endpoint that Consul lacks refuses the parameters that it would ignore."""

import pytest

from registry.http import openapi
from registry.http.app import build_routes
from registry.http.extensions import http_hook
from registry.testing.agent_thread import agent_thread
from registry.testing.serving import make_facade

#: Consul's writes, by the first parts of their paths. Every other write is tried below.
CONSULS = """
    acl/auth-method acl/binding-rule acl/bootstrap acl/clone acl/create acl/destroy acl/login
    acl/logout acl/oidc acl/policy acl/role acl/rules acl/templated-policy acl/token acl/update
    agent/check agent/force-leave agent/join agent/leave agent/maintenance agent/reload
    agent/service agent/token catalog/deregister catalog/register config coordinate/update
    event/fire internal/acl/authorize kv operator/autopilot operator/keyring operator/raft/peer
    operator/raft/transfer-leader query session/create session/destroy session/renew snapshot txn
""".split()  # noqa: SIM905 - easier to read than a list


def own_writes():
    facade = make_facade()
    router = build_routes(facade.plugins.from_features(http_hook, facade))
    consuls = ("/debug/", *(f"/v1/{each}/" for each in CONSULS))
    for path, method, form in openapi.forms_of(router.endpoints()):
        if method != "GET" and not f"{path}/".startswith(consuls):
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


def test_consuls_writes_and_all_reads_ignore_other_parameters(client):
    assert client.put("/v1/kv/a", {"x": "1"}).json() is True
    assert client.get("/v1/release/list", {"_": "1"}).status == 200


def test_a_read_cannot_choose_a_release(client):
    body = {"Repository": "web", "Files": {"web/default.yaml": "a: 1"}, "Now": True}
    client.put("/v1/release/apply", json_body=body)
    refused = client.get("/v1/appconfig/web", {"release": 1}, accept=(400,))
    assert "release export" in refused.text
    assert client.get("/v1/appconfig/web", {"_": 1}).json() == {"a": 1}
