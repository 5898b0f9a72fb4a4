"""A real Consul restores a snapshot that we have written, and then answers as we do."""

import asyncio
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from random import Random
from typing import Any

import httpx
import pytest

from registry.features.from_consul.snapshot.export import write_consul_archive
from registry.runtime.background import Unthrottled
from registry.state.acl.setup import BUILTIN_RULES
from registry.state.backup.consul.exporter import Target
from registry.state.backup.dump import StateDump
from registry.testing.in_process import InProcessAgent
from registry.testing.process import wait_until
from registry.values.consul_report import ConsulReport
from support.agents.state import newest_replica
from support.from_consul.consul import MASTER_TOKEN, ConsulAgent, consul_version, the_consul
from support.from_consul.varied_state import ACL, LISTS, put, saved_for, varied_agent
from support.inputs.random_commands import RandomCommands

pytestmark = [pytest.mark.slow, pytest.mark.essential]


@pytest.fixture(scope="module")
def process(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsulAgent]:
    config = ACL | {"performance": {"raft_multiplier": 1}}
    root = tmp_path_factory.mktemp("consul")
    with ConsulAgent(root, config=config, name="theirs", token=MASTER_TOKEN) as agent:
        wait_until(
            lambda: agent.client.get("/v1/acl/policies", accept=(200, 403, 500)).status == 200,
            "the end of Consul's legacy ACL mode",
        )
        yield agent


@pytest.fixture
async def consul(process: ConsulAgent) -> AsyncIterator[httpx.AsyncClient]:
    url = f"http://{process.http_address}"
    headers = {"X-Consul-Token": MASTER_TOKEN}
    async with httpx.AsyncClient(base_url=url, headers=headers, timeout=60) as client:
        yield client


@pytest.fixture
async def ours() -> AsyncIterator[InProcessAgent]:
    async with varied_agent() as agent:
        yield agent


async def copy(ours: InProcessAgent, process: ConsulAgent) -> ConsulReport:
    version = ".".join(map(str, consul_version()))
    content, report = await saved_for(ours, f"version={version}&omit-serf-health")

    def restore(file: Path) -> None:
        file.write_bytes(content)
        address = f"-http-addr={process.http_address}", f"-token={MASTER_TOKEN}"
        for verb in ("inspect",), ("restore", *address):
            subprocess.run([*the_consul().command, "snapshot", *verb, file], check=True, timeout=60)

    await asyncio.to_thread(restore, process.log_path.with_name("written.snap"))
    return report


def comparable(value: Any, ignored: set[str]) -> Any:
    """Without empty fields, of which each version has others."""
    if isinstance(value, list):
        return [comparable(each, ignored) for each in value]
    if not isinstance(value, dict):
        return value
    fields = ((name, comparable(value[name], ignored)) for name in sorted(value.keys() - ignored))
    return {name: each for name, each in fields if each and each != "0s"}


def ignored_fields(path: str) -> set[str]:
    if path.startswith(("catalog/", "health/")) and consul_version() < (1, 8, 4):
        return {"CreateIndex", "ModifyIndex"}  # each restore sets them
    if path.startswith("config/"):
        return {"Hash"}
    return {"SecretID", "Legacy"} if path == "acl/tokens" else set()  # not each version lists them


async def test_consul_gives_our_answers(
    ours: InProcessAgent, process: ConsulAgent, consul: httpx.AsyncClient
) -> None:
    await ours.http.delete("/v1/kv/app/port")
    report = await copy(ours, process)
    reported = [name for each in report.skipped + report.warnings for name in each.names]
    # Consul's leader registers itself, and writes its own rules into the built-in policies.
    others = {"theirs", "serfHealth", *BUILTIN_RULES, *reported}

    def records(path: str, body: Any) -> list[Any]:
        found = [
            each
            for each in comparable(body if isinstance(body, list) else [body], ignored_fields(path))
            if others.isdisjoint(map(str, each.values()))
            and not each.get("Name", "").startswith(("node-identity-", "legacy-token-"))
        ]
        return sorted(found, key=str)

    more = "kv/app/?recurse", "kv/app/e?recurse", "catalog/service/web", "health/service/none"
    for path in (*LISTS, *more, *(["acl/auth-method/jwt"] if "jwt" not in reported else [])):
        mine, theirs = await ours.http.get(f"/v1/{path}"), await consul.get(f"/v1/{path}")
        assert records(path, theirs.json()) == records(path, mine.json()), path
        before, after = (int(each.headers.get("X-Consul-Index", 0)) for each in (mine, theirs))
        assert after >= before, path

    assert "reset index: 5" in (await consul.put("/v1/acl/bootstrap")).text
    holder = (await consul.get("/v1/kv/locks/leader")).json()[0]["Session"]
    assert (await consul.put(f"/v1/session/renew/{holder}")).is_success
    await consul.put("/v1/catalog/deregister", json={"Node": "client1", "ServiceID": "web1"})
    assert "Session" not in (await consul.get("/v1/kv/locks/leader")).json()[0]


RULES = (
    'key_prefix "a" { policy = "deny" } # a comment\n// another',
    'key_prefix "a" { policy = "read" secrets = "read" }',
    'key_prefix "a" {\r\n policy = "deny",\r\n secrets = "deny",\r\n}',
    'key_prefix "" { policy = "DENY" }',
    'KEY "a" { Policy = "deny" }',
    'key_prefix { policy = "deny" }',
    'key "a" { policy = "deny" } key "a" { policy = "write" }',
    '{"key": {"a": {"policy": "read", "secrets": "read"}}, "operator": "read"}',
    r'key "\u0024{ü\"😀" { policy = "deny" }',
    'identity "x" { policy = "all" } unknown = 1 key "a" { policy = "read" }',
    'operator = "write" mesh = "write"',
)
PROBES: list[tuple[str, str, Any]] = [
    *((verb, f"kv/{key}", 1) for verb in ("PUT", "GET") for key in ("a", "ab", '${ü"😀', "app/x")),
    ("GET", "operator/raft/configuration", None),
    ("PUT", "catalog/register", {"Node": "n1", "Address": "192.0.2.9"}),
    ("PUT", "config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
]


async def allowed(http: httpx.AsyncClient, secret: str) -> set[str]:
    found = set()
    headers = {"X-Consul-Token": secret}
    for verb, path, body in PROBES:
        answer = await http.request(verb, f"/v1/{path}", json=body, headers=headers)
        assert answer.status_code in (200, 403, 404), answer.text
        if answer.is_success:
            found.add(f"{verb} {path}")
    return found


async def test_each_token_has_the_same_rights(
    ours: InProcessAgent, process: ConsulAgent, consul: httpx.AsyncClient, monkeypatch
) -> None:
    # A new policy may have no unknown word, but one that an earlier release has stored may.
    monkeypatch.setattr("registry.features.acl.http.common.unclear_rules_error", lambda *_: None)
    await allowed(ours.http, MASTER_TOKEN)  # writes the keys
    await put(ours, "acl/policy", {"Name": "keys", "Rules": 'key_prefix "" { policy = "write" }'})
    node = {"TemplateName": "builtin/node", "TemplateVariables": {"Name": "n1"}}
    await put(ours, "acl/role", {"Name": "templated", "TemplatedPolicies": [node]})
    tokens: list[Any] = [
        *({"NodeIdentities": [{"NodeName": "n1", "Datacenter": dc}]} for dc in ("dc1", "dc2")),
        {"Roles": [{"Name": "templated"}]},
        {"TemplatedPolicies": [{"TemplateName": "builtin/nomad-client"}, node]},
        {"Policies": [{"Name": "builtin/global-read-only"}]},
    ]
    for number, rules in enumerate((*RULES, 'operator = "write" mesh = "read"')):
        await put(ours, "acl/policy", {"Name": f"p{number}", "Rules": rules})
        tokens.append({"Policies": [{"Name": "keys"}, {"Name": f"p{number}"}]})
    secrets = {(await put(ours, "acl/token", each))["SecretID"]: each for each in tokens}
    without_mesh, _ = secrets.popitem()
    for kind, rules in (
        ("management", ""),
        ("client", 'key "a" { policy = "write" }'),
        ("client", 'key "" { policy = "write" } key_prefix "a" { policy = "deny" }'),
    ):
        secrets[(await put(ours, "acl/create", {"Type": kind, "Rules": rules}))["ID"]] = rules
    await copy(ours, process)
    for secret in (*secrets, "legacy-secret-not-a-uuid", "anonymous"):
        expected = await allowed(ours.http, secret)
        assert await allowed(consul, secret) == expected, secrets.get(secret, secret)
    assert set() < await allowed(consul, without_mesh) <= await allowed(ours.http, without_mesh)


async def test_no_record_fails_the_restore(
    ours: InProcessAgent, process: ConsulAgent, consul: httpx.AsyncClient
) -> None:
    service = {"Service": "odd", "Meta": {"management.port": "1", "a": "b"}}
    ports = {"Ports": [{"Name": "http", "Port": 80, "Default": True}], "Locality": {"Region": "r"}}
    node = {"Node": "FAR", "Address": "192.0.2.1", "SkipNodeUpdate": True}
    await put(ours, "catalog/register", node | {"Service": service | ports, "Check": {"Name": "c"}})
    await put(ours, "config", {"Kind": "terminating-gateway", "Name": "t", "Meta": {"a": "b"}})
    listener = {"Port": 1, "Protocol": "http", "Services": [{"Name": "*"}]}
    await put(ours, "config", {"Kind": "ingress-gateway", "Name": "i", "Listeners": [listener]})
    for entry in (  # Consul would refuse to write these
        {"Kind": "service-splitter", "Name": "odd", "Splits": [{"Weight": 90}]},
        {"Kind": "service-router", "Name": "odd", "Routes": [{"Destination": {"Service": "b"}}]},
        {"Kind": "service-resolver", "Name": "odd", "Redirect": {"Service": "b"}},
        {"Kind": "service-resolver", "Name": "b", "Redirect": {"Service": "odd"}},
    ):
        await put(ours, "config", entry)
    for number, pattern in enumerate(("(?<a>b)", "(?P<a>b)")):
        template = {"Type": "name_prefix_match", "Regexp": pattern}
        text = '${ match( -1 ) }$${a}"${agent.segment}\\'
        search = {"Service": text, "Failover": {"Targets": [{"Datacenter": "dc2"}]}}
        await put(ours, "query", {"Name": f"t{number}", "Template": template, "Service": search})
    keys = "/slash", "odd//key", "odd/\0"
    await put(ours, "txn", [{"KV": {"Verb": "set", "Key": key, "Value": ""}} for key in keys])
    await copy(ours, process)
    (found,) = (await consul.get("/v1/catalog/service/odd")).json()
    assert (found["ServiceMeta"], found["ServicePort"]) == ({"a": "b"}, 80)
    assert {*keys} < {*(await consul.get("/v1/kv/?keys")).json()}
    assert (await consul.get("/v1/config/service-splitter/odd")).json()["Splits"][0]["Weight"] == 90
    assert "dc2" in (await consul.get("/v1/query/t1b/explain")).text


@pytest.mark.parametrize("seed", range(3))
def test_consul_restores_random_states(process: ConsulAgent, seed: int) -> None:
    replica = newest_replica()
    commands = RandomCommands(Random(seed), 1)
    for _ in range(4):
        for _ in range(300):
            replica.apply(commands.draw(replica.index + 1))
        dump = StateDump(replica.index, 1, iter([replica.dump()]), lambda: None)
        with write_consul_archive(Target(consul_version()), dump, [], Unthrottled()) as file:
            assert process.client.put("/v1/snapshot", body=file.read()).status == 200
