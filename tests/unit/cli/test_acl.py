"""The `acl` commands, where the recorded conversations do not cover them."""

import json
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.command_line import RunCommand
from support.access.issuer import Issuer

Acl = Callable[[str], Any]


@pytest.fixture(scope="module")
def server() -> Iterator[AgentThread]:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root"}}
    with agent_thread(config={"acl": acl}) as running:
        yield running


@pytest.fixture
def acl(cli: RunCommand, server: AgentThread, monkeypatch: pytest.MonkeyPatch) -> Acl:
    """Runs `registry acl LINE` with the master token, and returns the object that it prints."""
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", server.client.url)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", "root")

    def run(line: str) -> Any:
        done = cli("acl", *shlex.split(line), "-format=json")
        assert (done.status, done.err) == (0, "")
        return json.loads(done.out)

    return run


def test_an_update_merges_links(acl: Acl) -> None:
    links = "-policy-id global-management -service-identity db -service-identity web"
    token = acl(f"token create -expires-ttl 1h -description kept -node-identity n:dc1 {links}")
    changed = acl(
        f"token update -id {token['AccessorID']} -merge-policies -policy-name global-management "
        "-merge-service-identities -service-identity web:dc2"
    )
    assert [each.get("Datacenters") for each in changed["ServiceIdentities"]] == [None, ["dc2"]]
    for name in ("Policies", "NodeIdentities", "Description", "ExpirationTime"):
        assert changed[name] == token[name]


def test_append_adds_and_the_other_flags_replace(acl: Acl) -> None:
    token = acl("token create -name n -policy-id builtin/global-read-only -node-identity a:dc1")
    update = f"token update -accessor-id {token['AccessorID']}"
    changed = acl(f"{update} -append-policy-name global-management -node-identity b:dc1")
    names = [each["Name"] for each in changed["Policies"]]
    assert names == ["builtin/global-read-only", "global-management"]
    assert changed["NodeIdentities"] == [{"NodeName": "b", "Datacenter": "dc1"}]
    assert changed["Name"] == "n"


@pytest.mark.parametrize(("kind", "id_field"), [("token", "AccessorID"), ("role", "ID")])
def test_templated_policies(acl: Acl, tmp_path: Path, kind: str, id_field: str) -> None:
    def names(line: str) -> list[str]:
        changed = acl(f"{kind} update -id {made[id_field]} {line}")
        return [each["TemplateName"][8:] for each in changed["TemplatedPolicies"]]

    path = tmp_path / "templates.hcl"
    path.write_text(
        'TemplatedPolicy "builtin/dns" {} TemplatedPolicy "builtin/node" { Name = "a" }'
    )
    made = acl(f"{kind} create -name templated -templated-policy builtin/service -var name:web")
    assert made["TemplatedPolicies"][0]["TemplateVariables"] == {"Name": "web", "name": "web"}
    assert names("-description other") == ["service"]
    assert names(f"-append-templated-policy-file {path}") == ["service", "dns", "node"]
    assert names("-replace-templated-policy builtin/node -var name:b") == ["node"]


def test_the_texts_of_templates(acl: Acl, cli: RunCommand, tmp_path: Path) -> None:
    def text(line: str) -> str:
        return cli("acl", *shlex.split(line)).out

    assert text("templated-policy list").startswith("builtin/api-gateway\nbuiltin/dns\n")
    assert "Input variables: None\n" in text("templated-policy read -name builtin/dns")
    assert 'node "{{.Name}}" {' in text("templated-policy read -name builtin/node -meta")
    path = tmp_path / "template.json"
    path.write_text('{"TemplatedPolicy": {"builtin/node": {"Name": "a"}}}')
    preview = text("templated-policy preview -name builtin/node -var name:a")
    assert '\nnode "a" {\n\tpolicy = "write"\n}\n' in preview
    assert text(f"templated-policy preview -file {path}") == preview
    shown = text(f"role create -name shown -templated-policy-file {path}")
    assert shown.endswith(
        "Templated Policies:\n   builtin/node\n      Name: a\n      Datacenters: all\n"
    )


def test_an_expanded_token(acl: Acl, cli: RunCommand) -> None:
    policy = acl("""policy create -name team/a -rules 'operator = "read"'""")
    acl("role create -name wide -policy-name team/a -templated-policy builtin/dns")
    token = acl("token create -role-name wide -service-identity web")
    lines = cli("acl", "token", "read", "-expanded", f"-accessor-id={token['AccessorID']}").out
    assert "Service Identities:\n\tName: web (Datacenters: all)\n" in lines
    assert f"\t\tPolicies:\n\t\t\tPolicy Name: team/a\n\t\t\t\tID: {policy['ID']}\n" in lines
    assert '\t\t\t\tRules:\n\t\t\t\t\toperator = "read"\n' in lines
    assert '\t\t\t\t\tquery_prefix "" {\n' in lines
    assert "\nDefault Policy: deny\n" in lines
    assert acl("token read -self -expanded")["ExpandedPolicies"][0]["Name"] == "global-management"


def test_rules_without_effect_are_named(acl: Acl, cli: RunCommand) -> None:
    done = cli("acl", "policy", "create", "-name=paid", '-rules=namespace "a" { acl = "write" }')
    assert done.status == 0
    assert done.err == 'Warning! Rules in "namespace" blocks have no effect in this registry.\n'


def test_bind_vars(acl: Acl) -> None:
    acl(f"auth-method create -name v -type jwt -config '{json.dumps(Issuer().config)}'")
    flags = "-bind-type templated-policy -bind-name builtin/node -bind-vars name=a"
    update = f"binding-rule update -id {acl(f'binding-rule create -method v {flags}')['ID']}"
    assert acl(f"{update} -description d")["BindVars"] == {"Name": "a", "name": "a"}
    assert "BindVars" not in acl(f"{update} -bind-type node -bind-name a")


def test_a_bootstrap_with_a_given_secret(cli: RunCommand, tmp_path: Path) -> None:
    secret = "5e000000-0000-4000-8000-000000000001"
    (tmp_path / "secret").write_text(f"{secret}\n")
    with agent_thread(config={"acl": {"enabled": True}}) as fresh:
        done = cli("acl", "bootstrap", f"-http-addr={fresh.client.url}", str(tmp_path / "secret"))
    assert f"SecretID:         {secret}\n" in done.out


def test_a_legacy_token_becomes_a_policy(acl: Acl, cli: RunCommand, server: AgentThread) -> None:
    body = {"ID": "old", "Type": "client", "Rules": 'key "a" { policy = "read" }'}
    server.client.put("/v1/acl/create", {"token": "root"}, json_body=body)
    accessor = acl("token read -self -token old")["AccessorID"]
    rules = acl("policy create -name new -from-token old -token-secret")["Rules"]
    assert rules.startswith('key_prefix "a"')
    assert cli("acl", "translate-rules", "-token-accessor", accessor).out == f"{rules}\n"
    assert cli("acl", "token", "update", f"-id={accessor}", "-policy-name=new").status == 1
    upgraded = acl(f"token update -id {accessor} -policy-name new -upgrade-legacy")
    assert (upgraded["SecretID"], upgraded.get("Rules")) == ("old", None)


def test_no_merge_clears_fields(acl: Acl) -> None:
    flags = f"-name m -config '{json.dumps(Issuer().config)}'"
    assert "MaxTokenTTL" in acl(f"auth-method create -type jwt -max-token-ttl 1h {flags}")
    assert "MaxTokenTTL" not in acl(f"auth-method update -no-merge {flags}")
    rule = acl("binding-rule create -method m -bind-type node -bind-name a -description d")
    update = f"binding-rule update -id {rule['ID'][:8]} -bind-name b"
    assert acl(update)["BindType"] == "node"
    assert acl(f"{update} -no-merge")["Description"] == ""


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("token create -policy-id ''", "No such policy ID with prefix"),
        ("token create -service-identity a -format yaml", "the formats are pretty and json"),
        ("token create -service-identity a -local true -expires-ttl 1h", "Too many arguments"),
        ("token update -id anonymous -upgrade-legacy", "non-legacy token"),
        ("auth-method create -name a -type jwt -config {", "invalid JSON"),
        ("auth-method create -name a -type jwt -config []", "expected a JSON object"),
        ("auth-method create -name a -type kubernetes -kubernetes-host h", "CACert is required"),
        ("token create -templated-policy builtin/node", "the variable name is required"),
        ("token create -templated-policy builtin/node -var a", "Malformed -var"),
        ("token create -templated-policy builtin/node -var nmae:a", 'unknown variable "nmae"'),
        ("token create -service-identity a -var name:a", "-var needs -templated-policy"),
        ("token create -templated-policy a -templated-policy builtin/dns", "only once"),
        ("token create -templated-policy-file a -templated-policy-file b", "only once"),
        ("token create -templated-policy builtin/node -var name:a -var Name:b", "only once"),
        ("token create -templated-policy-file /none", "no such file"),
        (
            "token update -id anonymous -node-identity a:b -append-node-identity c:d",
            "Cannot combine",
        ),
        ("templated-policy preview", "exactly one templated policy"),
        ("templated-policy read -name builtin/none", "Invalid templated policy Name"),
        ("bootstrap /dev/null", "is empty"),
        ("policy create -name a -rules \udcff", "not UTF-8 text"),
        ("translate-rules 'key {'", "Error translating rules: "),
        ("translate-rules -token-secret root", "not a legacy token"),
    ],
)
def test_errors(acl: Acl, cli: RunCommand, line: str, message: str) -> None:
    before = acl("token list")
    done = cli("acl", *shlex.split(line))
    assert (done.status, done.out) == (1, "")
    assert message in done.err.splitlines()[0]
    assert acl("token list") == before


def test_an_ambiguous_prefix_deletes_nothing(acl: Acl, cli: RunCommand) -> None:
    for last in "12":
        acl(
            f"token create -node-identity n:dc1 -accessor abcdef00-0000-4000-8000-00000000000{last}"
        )
    done = cli("acl", "token", "delete", "-id=abcdef")
    assert done == (1, "", "Error determining token ID: Partial token ID is not unique\n")
