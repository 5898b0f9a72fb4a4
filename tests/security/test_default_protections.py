"""With default settings, no earlier value leaks, no lock is lost, and no rule is ignored."""

import pytest

from registry.client import Client, Settings
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until

LOCK, SEMAPHORE = 0x2DDCCBC058A50C18, 0xE0F69A2BAA414DE0


@pytest.fixture(scope="module")
def root():
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root", "agent": "root"}}
    with agent_thread(config={"acl": acl}) as agent:
        yield Client(Settings(agent.http_address, token="root"))


def client_with(root, name, rules):
    root.put("/v1/acl/policy", json_body={"Name": name, "Rules": rules})
    token = root.put("/v1/acl/token", json_body={"Policies": [{"Name": name}]}).json()
    return Client(Settings(root.settings.address, token=token["SecretID"]))


def test_earlier_values_need_the_right_to_write(root):
    rules = 'key_prefix "config/h/" { policy = "read" } key "config/h/own" { policy = "write" }'
    reader = client_with(root, "reader", rules)
    for key in ("deleted", "changed", "own"):
        root.put(f"/v1/kv/config/h/{key}", {"reason": "why"}, body=b"old")
    then = root.get("/v1/kv/config/h/own").index
    root.kv_delete("config/h/deleted")
    for key in ("changed", "own"):
        root.kv_put(f"config/h/{key}", b"new")

    versions = reader.get("/v1/history/config/h/", {"recurse": True}).json()["Versions"]
    old = {each["Key"][9:]: each for each in versions if each["Reason"] == "why"}
    assert {key: each["Value"] for key, each in old.items()} == {
        "deleted": None,
        "changed": None,
        "own": "b2xk",
    }
    assert (old["deleted"]["Hidden"], old["deleted"]["Erased"]) == (True, False)
    assert old["deleted"]["Time"]
    for key in ("deleted", "changed"):
        path = f"/v1/history/config/h/{key}"
        assert reader.get(path, {"at": then}).json()["Value"] is None
        reader.get(path, {"at": then, "raw": True}, accept=(403,))
        assert root.get(path, {"at": then, "raw": True}).body == b"old"
    assert reader.get("/v1/history/config/h/changed", {"raw": True}).body == b"new"


def test_a_rollback_leaves_locks_alone(root):
    wait_until(lambda: root.get("/v1/health/state/passing").json(), "the node's check")
    session = root.put("/v1/session/create").json()["ID"]
    root.kv_put("config/r/value", b"good")
    root.kv_put("config/r/gone-slot", b"", flags=SEMAPHORE)
    then = root.get("/v1/kv/config/r/gone-slot").index
    root.kv_delete("config/r/gone-slot")
    root.kv_put("config/r/value", b"bad")
    root.kv_put("config/r/new", b"", flags=7)
    root.put("/v1/kv/config/r/leader", {"acquire": session})
    root.kv_put("config/r/free-lock", b"", flags=LOCK)
    root.kv_put("config/r/semaphore", b"{}", flags=SEMAPHORE)

    done = root.put("/v1/history-rollback/config/r/", {"recurse": True, "to": then}).json()
    assert [each["Key"][9:] for each in done["Operations"]] == ["new", "value"]
    left = ["free-lock", "gone-slot", "leader", "semaphore"]
    assert [each["Key"][9:] for each in done["Left"]] == left
    root.put("/v1/history-rollback/config/r/leader", {"to": then}, accept=(409,))
    assert root.get("/v1/kv/config/r/leader").json()[0]["Session"] == session


@pytest.mark.parametrize("path", ["/v1/acl/policy", "/v1/acl/create"])
@pytest.mark.parametrize(
    ("rules", "meant"),
    [
        ('key_prefx "secret/" { policy = "deny" }', "key_prefix"),
        ('{"servce": {"db": {"policy": "deny"}}}', "service"),
        ('operater = "deny"', "operator"),
        ('key_prefix "" { policy = "read" secret = "deny" }', "secrets"),
        ('service "db" { policy = "read" intention = "deny" }', "intentions"),
    ],
)
def test_a_misspelled_rule_is_refused(root, path, rules, meant):
    refused = root.put(path, json_body={"Name": "typo", "Rules": rules}, accept=(400,))
    assert f"did you mean {meant}?" in refused.text


@pytest.mark.parametrize(("name", "cause"), [(r"a\.b", "backslash"), ("secret/\u200b", "U+200B")])
def test_a_rule_with_an_unclear_name_is_refused(root, name, cause):
    body = {"Name": "unclear", "Rules": f'key_prefix "{name}" {{ policy = "deny" }}'}
    assert cause in root.put("/v1/acl/policy", json_body=body, accept=(400,)).text


def test_rules_may_begin_with_a_byte_order_mark(root):
    body = {"Name": "marked", "Rules": '\ufeffoperator = "read"'}
    assert root.put("/v1/acl/policy", json_body=body).json()["Rules"] == 'operator = "read"'


def test_all_known_words_are_accepted(root):
    rules = """
        KEY_PREFIX "" { Policy = "read" secrets = "deny" }
        service "db" { policy = "read" intentions = "deny" }
        namespace_prefix "" { acl = "write" }
        mesh = "read"
    """
    assert root.put("/v1/acl/policy", json_body={"Name": "known", "Rules": rules}).json()["ID"]
