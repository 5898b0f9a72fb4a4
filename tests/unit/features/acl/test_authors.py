"""Who the records name after a login, and the manual's rule for CI jobs."""

import json
import logging
import re
import shlex
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from registry.hooks import LoginClaims, LoginType, hookimpl
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.access.issuer import Issuer
from support.inputs.release_api import apply, resume, rollback, setting
from tools.docs.manual import DOCS

ISSUER = Issuer()
ADA = "ada@example.com (id-ada)"
FORGED = "grace@example.com"
FILES = {
    "registry.yaml": "rollout: {approval: [prod]}",
    "pay/default.yaml": "a: 0",
    "pay/prod.yaml": "a: 1",
}


class Badges:
    """A login type without subjects."""

    @hookimpl
    def registry_login_types(self) -> list[LoginType]:
        def verify(config: Any, bearer_token: str) -> LoginClaims:
            return LoginClaims(values={"badge": bearer_token})

        return [LoginType(name="badge", value_names=lambda config: ["badge"], verify=verify)]


@pytest.fixture
async def agent() -> AsyncIterator[Guarded]:
    async with guarded_agent(plugins={"badges": Badges()}) as agent:
        policy = await agent.issue(rules(key=":write", node=":write", service=":write"))
        config = ISSUER.config | {"ClaimMappings": {"email": "email"}}
        for method in (
            {"Name": "sso", "Type": "jwt", "Config": config, "TokenNameFormat": "${value.email}"},
            {"Name": "plain", "Type": "jwt", "Config": config},
            {"Name": "door", "Type": "badge"},
        ):
            await agent.ok("PUT acl/auth-method", body=method)
            rule = {"BindType": "policy", "BindName": policy.policy_name}
            await agent.ok("PUT acl/binding-rule", body=rule | {"AuthMethod": method["Name"]})
        yield agent


def signed(**claims: str) -> str:
    return ISSUER.signed({"iat": int(time.time()), **claims})


async def login(agent: Guarded, name: str = "ada", method: str = "sso", **claims: str) -> Any:
    claims = {"sub": f"id-{name}", "email": f"{name}@example.com"} | claims
    bearer = name if method == "door" else signed(**claims)
    body = {"AuthMethod": method, "BearerToken": bearer, "Meta": {"user": FORGED}}
    return await agent.ok("POST acl/login", "", body)


async def author_of_a_write(agent: Guarded, secret: str) -> str:
    await agent.ok("PUT kv/note", secret, time.time_ns())
    entries = await agent.ok("GET timeline?key=note")
    return str(max(entries["Entries"], key=lambda each: each["Index"])["Author"]["Description"])


async def test_all_records_name_the_person_after_the_logout(agent: Guarded) -> None:
    token = await login(agent)
    assert token["Description"] == f'token created via login: {{"user":"{FORGED}"}}'
    ada = token["SecretID"]
    await agent.register("n1", "web")
    await agent.ok("PUT kv/config/note", ada, 1)
    await agent.ok("PUT drains?force", ada, {"Node": "n1"})
    await apply(agent, FILES, ada)
    await agent.ok("POST acl/logout", ada)
    bob = (await login(agent, "bob"))["SecretID"]
    assert (await agent.ok("GET release/rollout/pay", bob))["RequestedBy"] == ADA
    await agent.ok("PUT release/approve/1", bob)

    for path in ("history/config/note", "drains", "release/info/1", "timeline"):
        text = json.dumps(await agent.ok(f"GET {path}"))
        assert f'"Description": "{ADA}"' in text, path
        assert FORGED not in text, path
    assert '"Description": "bob@example.com (id-bob)"' in text


@pytest.mark.parametrize(
    ("method", "claims", "author"),
    [
        pytest.param("plain", {}, "id-ada", id="no name"),
        pytest.param("sso", {"sub": "ada@example.com"}, "ada@example.com", id="name is subject"),
        pytest.param("sso", {"email": "a" * 300}, "a" * 128 + " (id-ada)", id="long name"),
        pytest.param("door", {}, "door badge=ada", id="plugin without subjects"),
    ],
)
async def test_the_author_always_has_the_subject(
    agent: Guarded, method: str, claims: dict[str, str], author: str
) -> None:
    token = await login(agent, "ada", method, **claims)
    assert await author_of_a_write(agent, token["SecretID"]) == author


async def test_an_edit_of_a_token_does_not_change_who_has_logged_in(agent: Guarded) -> None:
    token = await login(agent)
    path = f"PUT acl/token/{token['AccessorID']}"
    assert await agent.status(path, body=token | {"Name": FORGED}) != 200
    assert await agent.status(f"{path}/clone", body={"Description": FORGED}) != 200
    await agent.ok(path, body=token | {"Description": FORGED})
    await agent.ok(path, body={"Policies": token["Policies"], "Local": True})
    assert await author_of_a_write(agent, token["SecretID"]) == ADA


async def test_another_token_is_named_by_its_description(agent: Guarded) -> None:
    token = await agent.issue(rules(key=":write"), Description="deploys", Name="d")
    assert await author_of_a_write(agent, token.secret) == "deploys"


async def test_a_release_does_not_show_a_sent_name_as_the_author(
    agent: Guarded, capsys: pytest.CaptureFixture[str]
) -> None:
    await apply(agent, FILES, (await login(agent))["SecretID"], Commit="abc", CommitAuthor="Grace")
    assert await agent.run_command(ROOT, "release show", "1") == 0
    assert re.search(rf'Author\W+"{re.escape(ADA)}".*, commit by Grace', capsys.readouterr().out)


async def test_resumed_files_are_requested_by_their_author(agent: Guarded) -> None:
    ada, bob = [(await login(agent, name))["SecretID"] for name in ("ada", "bob")]
    await apply(agent, FILES)
    await agent.ok("PUT release/approve/1", bob)
    await agent.ok("PUT release/apply", body=setting("b", "1", "pay"))
    await agent.ok("PUT release/approve/2", bob)
    await agent.ok("PUT release/apply", bob, rollback("pay"))
    await apply(agent, FILES | {"pay/prod.yaml": "a: 2"}, ada)
    await agent.ok("POST acl/logout", ada)
    await agent.ok("PUT release/apply", bob, resume("pay"))
    rollout = await agent.ok("GET release/rollout/pay", bob)
    assert (rollout["State"], rollout["RequestedBy"]) == ("waiting", ADA)


async def test_the_leader_logs_each_login(agent: Guarded, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "registry.server.acl"):
        token = await login(agent, email="ada\nforged")
    (line,) = (each for each in caplog.messages if each.startswith("logged in"))
    assert line.replace("\n", "\\n") == (
        f'logged in: method=sso accessor={token["AccessorID"]} subject="id-ada" name="ada\\nforged"'
    )


@pytest.mark.parametrize(
    ("claims", "missing"), [({}, "email groups"), ({"email": "a", "groups": []}, "")]
)
async def test_the_log_names_the_missing_claims_if_no_rule_matches(
    agent: Guarded, caplog: pytest.LogCaptureFixture, claims: dict[str, Any], missing: str
) -> None:
    mappings = {"ClaimMappings": {"email": "mail"}, "ListClaimMappings": {"groups": "teams"}}
    method = {"Name": "entra", "Type": "jwt", "Config": ISSUER.config | mappings}
    await agent.ok("PUT acl/auth-method", body=method)
    rule = {"BindType": "role", "BindName": "r", "Selector": "oncall in list.teams"}
    await agent.ok("PUT acl/binding-rule", body=rule | {"AuthMethod": "entra"})
    body = {"AuthMethod": "entra", "BearerToken": signed(sub="id-ada", **claims)}
    assert await agent.status("POST acl/login", body=body) == 403
    (line,) = (each for each in caplog.messages if "no binding rule matches" in each)
    assert line.endswith(f'method=entra subject="id-ada" missing_claims=[{missing}]')


async def test_the_rule_for_ci_jobs_admits_one_branch_of_one_repository(
    agent: Guarded, tmp_path: Path
) -> None:
    """Runs the commands of the manual, with the keys of a test issuer."""
    text = (DOCS / "access-control.md").read_text().replace("\\\n", "")
    example = re.findall(r"\$ cat ci\.json\n(.*?)\$ registry login", text, re.DOTALL)[0]
    config, *commands = example.split("$ registry ")
    settings = json.loads(config) | {"JWKSURL": "", "JWTValidationPubKeys": [ISSUER.pem]}
    (tmp_path / "ci.json").write_text(json.dumps(settings))
    for command in commands:
        words = shlex.split(command.replace("@ci.json", f"@{tmp_path}/ci.json"))
        assert await agent.run_command(ROOT, " ".join(words[:3]), *words[3:]) == 0

    for repository, ref, status in [
        ("shop/web", "refs/heads/main", 200),
        ("shop/web", "refs/heads/try", 403),
        ("shop/web", "refs/tags/main", 403),
        ("stranger/web", "refs/heads/main", 403),
        ("shop/web-fork", "refs/heads/main", 403),
    ]:
        bearer = signed(iss=settings["BoundIssuer"], aud="registry", repository=repository, ref=ref)
        body = {"AuthMethod": "ci", "BearerToken": bearer}
        assert await agent.status("POST acl/login", "", body) == status, (repository, ref)
