"""Access control in real datacenters: dc1 is the primary, dc2 replicates tokens, dc3 does not."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest

from registry.agent.snapshot_file import write_archive
from registry.client import ApiError, Client, Settings
from registry.config.flags import AgentFlags
from registry.config.loader import load_flags
from registry.runtime.background import in_background
from registry.state.backup.dump import StateDump
from registry.testing.agent_cluster import loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.access.issuer import Issuer
from support.agents.state import Replica

pytestmark = pytest.mark.slow

ROOT = "the-master-secret"
World = tuple[AgentProcess, AgentProcess, AgentProcess]
MANAGEMENT = [{"Name": "global-management"}]


def client(agent: AgentProcess, token: str = ROOT) -> Client:
    return Client(Settings(address=agent.http_address, token=token))


def create(agent: AgentProcess, kind: str, **fields: Any) -> Any:
    return client(agent).put(f"/v1/acl/{kind}", json_body=fields).json()


def outcome(agent: AgentProcess, token: str, request: str = "PUT /v1/kv/a") -> str:
    method, path = request.split()
    try:
        client(agent, token).request(method, path)
    except ApiError as error:
        return error.text.partition(":")[0] if error.denial else error.text
    return "ok"


def status(agent: AgentProcess) -> Any:
    return agent.client.get("/v1/acl/replication").json()


def wait_for_copy(agent: AgentProcess, record: Any) -> None:
    wait_until(lambda: status(agent)["ReplicatedIndex"] >= record["ModifyIndex"], agent.log_tail)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    with ExitStack() as stack:

        def start(name: str, join: list[str], **acl: Any) -> AgentProcess:
            config: dict[str, object] = {
                "datacenter": name,
                "primary_datacenter": "dc1",
                "retry_join_wan": join,
                "acl": {"enabled": True, "default_policy": "deny", **acl},
            }
            made = AgentProcess(
                tmp_path_factory.mktemp(name), config=config, address=loopback_address()
            )
            stack.callback(made.kill)
            return made.start()

        one = start("dc1", [], tokens={"master": ROOT})
        join = [f"{one.address}:{one.ports['serf_wan']}"]
        two = start("dc2", join, enable_token_replication=True)
        wait_until(lambda: outcome(two, ROOT) == "ok", two.log_tail)
        assert status(two)["ReplicatedIndex"] == 0
        assert outcome(two, ROOT, "GET /v1/acl/policy/name/global-management") == "ok"
        for _ in range(3):  # too much for one command
            create(one, "token", Description="x" * 500_000)
        with pytest.raises(ApiError, match="too large"):
            create(one, "token", Description="x" * 600_000)
        client(two).put("/v1/agent/token/replication", json_body={"Token": ROOT})
        three = start("dc3", join, tokens={"replication": ROOT}, token_ttl="0s")
        for agent in (two, three):
            wait_for_copy(agent, {"ModifyIndex": 1})
        yield one, two, three
        for agent in (one, two, three):
            log = agent.log_path.read_text()
            assert ROOT not in log
            assert "Traceback" not in log


def test_global_writes_go_to_the_primary_and_come_back(world: World) -> None:
    one, two, three = world
    rules = 'key "a" { policy = "write" }'
    create(two, "policy", Name="far", Rules=rules, Datacenters=["dc2", "dc3"])
    role = create(three, "role", Name="far", Policies=[{"Name": "far"}])
    token = create(two, "token", Roles=[{"Name": "far"}])
    secret = token["SecretID"]
    assert [outcome(each, secret) for each in world] == ["Permission denied", "ok", "ok"]
    wait_for_copy(two, token)
    wait_for_copy(three, role)
    for agent in world:
        assert client(agent).get("/v1/acl/role/name/far").json()["Hash"] == role["Hash"]
        assert client(agent, secret).get("/v1/acl/token/self").json()["Hash"] == token["Hash"]
        assert outcome(agent, secret, f"DELETE /v1/acl/role/{role['ID']}") == "Permission denied"
        assert "no longer allowed" in outcome(agent, "", "PUT /v1/acl/bootstrap")
    assert [status(each)["ReplicationType"] for each in (one, two, three)] == [
        "",
        "tokens",
        "policies",
    ]


def test_templated_policies_hold_in_their_datacenters(world: World) -> None:
    reader = {"TemplateName": "builtin/nomad-client", "Datacenters": ["dc2", "dc3"]}
    role = create(world[2], "role", Name="nomad", TemplatedPolicies=[reader])
    wait_for_copy(world[2], role)
    for permissions in ({"TemplatedPolicies": [reader]}, {"Roles": [{"Name": "nomad"}]}):
        token = create(world[1], "token", **permissions)
        wait_for_copy(world[1], token)
        outcomes = [outcome(each, token["SecretID"], "GET /v1/agent/self") for each in world]
        assert outcomes == ["Permission denied", "ok", "ok"]
        for agent in world:
            expanded = client(agent).get(f"/v1/acl/token/{token['AccessorID']}?expanded").json()
            assert "key_prefix" in expanded["ExpandedPolicies"][0]["Rules"]
            assert outcome(agent, ROOT, "GET /v1/acl/policy/name/builtin/global-read-only") == "ok"


def test_a_revocation_ends_blocking_reads_in_all_datacenters(world: World) -> None:
    token = create(world[0], "token", Policies=MANAGEMENT)
    wait_for_copy(world[1], token)
    with ThreadPoolExecutor() as pool:
        waiting = []
        for agent in world:
            index = client(agent).get("/v1/kv/quiet", accept=(404,)).index
            request = f"GET /v1/kv/quiet?index={index}&wait=40s"
            waiting.append(pool.submit(outcome, agent, token["SecretID"], request))
        assert [outcome(each, token["SecretID"]) for each in world] == ["ok"] * 3
        client(world[2]).delete(f"/v1/acl/token/{token['AccessorID']}")
        assert [each.result(20) for each in waiting] == ["ACL not found"] * 3


def test_login_and_logout_in_secondary_datacenters(world: World) -> None:
    (one, two, three), issuer = world, Issuer()
    method = {"Name": "ci", "Type": "jwt", "Config": issuer.config}
    for agent, reason in ((two, "only be used in the primary"), (three, "tokens are disabled")):
        with pytest.raises(ApiError, match=reason):
            create(agent, "auth-method", TokenLocality="global", **method)
    body = {"AuthMethod": "ci", "BearerToken": issuer.token()}
    for home, locality, others in ((one, "global", (two, three)), (two, "local", (two,))):
        create(home, "auth-method", TokenLocality=locality, **method)
        create(home, "binding-rule", AuthMethod="ci", BindType="service", BindName="web")
        for agent in others:
            secret = home.client.request("POST", "/v1/acl/login", json_body=body).json()["SecretID"]
            assert outcome(agent, secret, "POST /v1/acl/logout") == "ok"
            assert outcome(home, secret) == "ACL not found"


def test_a_local_token_is_valid_only_in_its_datacenter(world: World) -> None:
    for home in world[:2]:
        token = create(home, "token", Local=True, Policies=MANAGEMENT)
        for agent in world:
            expected = "ok" if agent is home else "ACL not found"
            assert outcome(agent, token["SecretID"]) == expected
            assert outcome(agent, token["SecretID"], "GET /v1/agent/members") == expected
        client(home).delete(f"/v1/acl/token/{token['AccessorID']}")
        assert outcome(home, token["SecretID"]) == "ACL not found"
    with pytest.raises(ApiError, match="Local tokens are disabled"):
        create(world[2], "token", Local=True)


def test_secondaries_work_while_the_primary_is_down(world: World) -> None:
    one, two, three = world
    token = create(one, "token", Policies=MANAGEMENT)
    wait_for_copy(two, token)
    assert outcome(three, ROOT) == "ok"
    one.kill()
    try:
        assert outcome(two, token["SecretID"]) == outcome(three, ROOT) == "ok"
        assert outcome(three, token["SecretID"]) == "Permission denied"
        assert outcome(two, "guess") == "ACL not found"
    finally:
        one.start()
    wait_until(lambda: outcome(three, token["SecretID"]) == "ok", three.log_tail)
    wait_for_copy(two, create(one, "token"))


def backup_without_tokens() -> bytes:
    dump = StateDump(1, 1, iter([Replica().dump()]), lambda: None)
    with asyncio.run(in_background(lambda throttle: write_archive(dump, [], throttle))) as archive:
        return archive.read()


def test_a_restore_replaces_the_tokens_and_keeps_the_master_token(world: World) -> None:
    one = world[0]
    create(one, "role", Name="admin", Policies=MANAGEMENT)
    token = create(one, "token", Roles=[{"Name": "admin"}], ExpirationTTL="1h")
    backup = client(one).get("/v1/snapshot").body
    client(one).put("/v1/snapshot", body=backup_without_tokens())
    assert "no longer allowed" in outcome(one, "", "PUT /v1/acl/bootstrap")
    outcomes = [outcome(one, each) for each in (ROOT, token["SecretID"], "")]
    assert outcomes == ["ok", "ACL not found", "Permission denied"]
    client(one).put("/v1/snapshot", body=backup)
    assert outcome(one, token["SecretID"]) == "ok"


@pytest.mark.parametrize(
    ("former", "acl"),
    [
        ({"acl_default_policy": "deny"}, {"default_policy": "deny"}),
        ({"acl_master_token": "x"}, {"tokens": {"master": "x"}}),
        ({"acl_enable_key_list_policy": True}, {"enable_key_list_policy": True}),
        ({"enable_acl_replication": True}, {"enable_token_replication": True}),
        (
            {"acl_replication_token": "x"},
            {"enable_token_replication": True, "tokens": {"replication": "x"}},
        ),
    ],
)
def test_former_key_names_mean_the_same(former: dict[str, Any], acl: dict[str, Any]) -> None:
    def settled(**values: Any) -> object:
        return load_flags(AgentFlags(values=values, dev=True)).config

    current = settled(primary_datacenter="dc2", acl={"enabled": True, **acl})
    assert settled(acl_datacenter="dc2", **former) == current
