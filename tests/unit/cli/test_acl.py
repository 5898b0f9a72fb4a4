"""The `acl` commands, where the recorded conversations do not cover them."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.command_line import RunCommand
from support.issuer import Issuer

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


def test_an_update_keeps_only_the_merged_links(acl: Acl) -> None:
    links = "-policy-id global-management -service-identity db -service-identity web"
    token = acl(f"token create -expires-ttl 1h -description kept -node-identity n:dc1 {links}")
    changed = acl(
        f"token update -id {token['AccessorID']} -merge-policies -policy-name global-management "
        "-merge-service-identities -service-identity web:dc2"
    )
    assert [each.get("Datacenters") for each in changed["ServiceIdentities"]] == [None, ["dc2"]]
    assert "NodeIdentities" not in changed
    for name in ("Policies", "Description", "ExpirationTime"):
        assert changed[name] == token[name]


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
        ("auth-method create -name a -type kubernetes -kubernetes-host h", "is not supported"),
        ("policy create -name a -rules \udcff", "not UTF-8 text"),
        ("translate-rules 'key {'", "Error translating rules: "),
        ("translate-rules -token-secret root", "not a legacy token"),
    ],
)
def test_mistakes(acl: Acl, cli: RunCommand, line: str, message: str) -> None:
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
