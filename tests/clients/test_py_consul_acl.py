"""The ACL calls of the unmodified client `py-consul`."""

from collections.abc import Iterator

import consul
import pytest
from consul.exceptions import ACLPermissionDenied, ConsulException

from registry.testing.process import AgentProcess
from support.access.issuer import Issuer

SECRET = "2b778dd9-f5f1-4f29-b4b4-9a5fa948757a"


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[consul.Consul]:
    """A client that has bootstrapped a new server with a secret of its choice."""
    config: dict[str, object] = {"acl": {"enabled": True, "default_policy": "deny"}}
    with AgentProcess(tmp_path_factory.mktemp("agent"), config=config) as agent:
        client = consul.Consul(host="127.0.0.1", port=agent.ports["http"], token=SECRET)
        with client.http.session:
            with pytest.raises(ConsulException, match="not a valid UUID"):
                client.acl.bootstrap("anonymous")
            assert client.acl.bootstrap(SECRET)["SecretID"] == SECRET
            yield client


def test_policies_and_tokens(client: consul.Consul) -> None:
    acl = client.acl
    policy = acl.policy.create("shop", rules={"key_prefix": {"shop/": {"policy": "write"}}})
    assert acl.policy.read(policy["ID"]) == policy
    assert "shop" in [each["Name"] for each in acl.policy.list()]
    token = acl.token.create(policies_id=[policy["ID"]], expiration_ttl="1h")
    accessor = token["AccessorID"]
    secret = token["SecretID"]
    assert acl.token.read(accessor) == acl.token.read_self(token=secret) == token
    assert [each["AccessorID"] for each in acl.token.list(policy=policy["ID"])] == [accessor]
    assert acl.token.clone(accessor)["Policies"] == token["Policies"]
    assert client.kv.put("shop/a", "1", token=secret)

    acl.policy.update(policy["ID"], "shop", rules={"key_prefix": {"shop/": {"policy": "read"}}})
    with pytest.raises(ACLPermissionDenied, match="Permission denied"):
        client.kv.put("shop/a", "2", token=secret)
    assert acl.token.update(accessor, description="new")["Description"] == "new"
    assert acl.token.delete(accessor)
    assert acl.policy.delete(policy["ID"])
    with pytest.raises(ACLPermissionDenied, match="ACL not found"):
        client.kv.get("shop/a", token=secret)


def test_tokens_of_a_service(client: consul.Consul) -> None:
    token = client.acl.token.create(service_identities=[{"ServiceName": "db"}])
    found = client.acl.token.list(servicename="db")
    assert [each["AccessorID"] for each in found] == [token["AccessorID"]]


def test_roles(client: consul.Consul) -> None:
    roles = client.acl.role
    role = roles.create("ops", policies_name=["global-management"], templated_policies=[])
    assert roles.list() == [roles.read(role["ID"])] == [roles.read_by_name("ops")] == [role]
    assert "Policies" not in roles.update(role["ID"], "ops")
    assert roles.delete(role["ID"])
    node = roles.create("node", templated_policies=[{"builtin/node": {"Name": "a"}}])
    assert node["TemplatedPolicies"][0]["TemplateVariables"] == {"Name": "a", "name": "a"}


def test_login(client: consul.Consul) -> None:
    acl = client.acl
    issuer = Issuer()
    method = acl.auth_method.create("ci", "jwt", config=issuer.config)
    assert acl.auth_method.read("ci") == method
    rule = acl.binding_rule.create("ci", bind_type="service", bind_name="${value.name}")
    assert acl.binding_rule.list() == [acl.binding_rule.read(rule["ID"])] == [rule]
    secret = acl.login("ci", issuer.token("web"))["SecretID"]
    assert client.agent.service.register("web", token=secret)
    with pytest.raises(ACLPermissionDenied):
        client.agent.service.register("db", token=secret)
    assert acl.logout(secret)
    assert acl.auth_method.delete("ci")
    assert acl.auth_method.list() == acl.binding_rule.list() == []
