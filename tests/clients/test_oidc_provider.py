"""Login by OpenID Connect with the certified provider of the npm package `oidc-provider`.

Attacks that need a provider that lies are in tests/unit/features/jwt/test_oidc.py.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.testing.process import wait_until
from support.access.guarded import GuardedThread
from support.access.oidc_provider import SECRET, running_provider
from support.leaks.cluster import guarded_cluster

pytestmark = [pytest.mark.slow, pytest.mark.essential]

REDIRECT = "http://localhost:8550/oidc/callback"
START = "POST /v1/acl/oidc/auth-url"
CALLBACK = "POST /v1/acl/oidc/callback"
COMMON = {"AuthMethod": "sso", "ClientNonce": "mine"}


@pytest.fixture(scope="module")
def issuer() -> Iterator[str]:
    with running_provider(REDIRECT) as url:
        yield url


@pytest.fixture(scope="module")
def agents(issuer: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[GuardedThread]]:
    """Two servers and a client agent. Members of the group `ada-team` may log in."""
    config = {
        "OIDCDiscoveryURL": issuer,
        "OIDCClientID": "registry",
        "OIDCClientSecret": SECRET,
        "OIDCScopes": ["groups"],
        "AllowedRedirectURIs": [REDIRECT],
        "ClaimMappings": {"sub": "name"},
        "ListClaimMappings": {"groups": "groups"},
    }
    rule = {"Selector": '"ada-team" in list.groups', "BindName": "${value.name}"}
    with guarded_cluster(tmp_path_factory.mktemp("oidc")) as agents:
        agents[0].ok(
            "PUT /v1/operator/autopilot/configuration", body={"ServerStabilizationTime": "1ms"}
        )
        agents[0].ok(
            "PUT /v1/acl/auth-method", body={"Name": "sso", "Type": "oidc", "Config": config}
        )
        agents[0].ok(
            "PUT /v1/acl/binding-rule", body=rule | {"AuthMethod": "sso", "BindType": "node"}
        )
        yield agents


def sign_in(url: str, name: str = "ada") -> httpx.URL:
    """Fill in the provider's forms, and return the URL to which it sends the browser back."""
    with httpx.Client(trust_env=False, timeout=60) as browser:
        page = browser.get(url)
        while not page.headers.get("Location", "").startswith("http://localhost"):
            if page.next_request:
                page = browser.send(page.next_request)
                continue
            (prompt,) = re.findall(r'name="prompt" value="(\w+)"', page.raise_for_status().text)
            page = browser.post(page.url, data={"prompt": prompt, "login": name, "password": "x"})
    return httpx.URL(page.headers["Location"])


def started(agent: GuardedThread) -> str:
    return str(agent.ok(START, "", COMMON | {"RedirectURI": REDIRECT})["AuthURL"])


def callback_after(url: str, name: str = "ada") -> dict[str, Any]:
    query = sign_in(url, name).params
    return COMMON | {"State": query["state"], "Code": query["code"]}


def test_the_command_logs_in(agents: list[GuardedThread], tmp_path: Path) -> None:
    client = agents[2]
    opened = tmp_path / "opened"
    sink = tmp_path / "token"
    words = "login -type=oidc -method=sso -meta=a=b -oidc-callback-listen-addr=localhost:0"
    browser = f"""sh -c 'echo "$0" > {opened}' %s"""
    with subprocess.Popen(
        [sys.executable, "-m", "registry", *words.split(), f"-token-sink-file={sink}"],
        env=os.environ | {"REGISTRY_HTTP_ADDR": client.address, "BROWSER": browser},
        stderr=subprocess.PIPE,
        text=True,
    ) as command:
        try:
            wait_until(
                lambda: opened.exists() and opened.read_text().endswith("\n"), lambda: "the browser"
            )
            url = opened.read_text().strip()
            back = sign_in(url)
            forged = back.copy_set_param("state", "forged").copy_set_param("code", "forged")
            pages = [httpx.get(each, trust_env=False, timeout=60) for each in (forged, back)]
            assert [page.status_code for page in pages] == [400, 200]
            printed = command.communicate()[1]
        finally:
            command.kill()
    assert (command.returncode, printed.split()[-1]) == (0, url)
    token = client.ok("GET /v1/acl/token/self", sink.read_text())
    assert token["NodeIdentities"][0]["NodeName"] == "ada"
    assert token["Description"] == 'token created via OIDC login: {"a":"b"}'
    client.ok("PUT /v1/catalog/register", sink.read_text(), {"Node": "ada", "Address": "192.0.2.1"})
    entries = client.ok("GET /v1/timeline?node=ada")["Entries"]
    assert {each["Author"]["Description"] for each in entries} == {"ada"}


def test_a_person_outside_the_group_gets_no_token(agents: list[GuardedThread]) -> None:
    assert agents[2].send(CALLBACK, "", callback_after(started(agents[2]), "bob")).status == 403


def test_a_stolen_code_is_useless_in_another_login(agents: list[GuardedThread]) -> None:
    victim, thief = [callback_after(started(agents[2]), name) for name in ("ada", "bob")]
    reply = agents[2].send(CALLBACK, "", thief | {"Code": victim["Code"]})
    assert reply.text.startswith("error redeeming the code")


def test_a_login_outlasts_its_leader_and_cannot_be_repeated(agents: list[GuardedThread]) -> None:
    first, second, client = agents

    def servers() -> list[Any]:
        return list(first.ok("GET /v1/operator/raft/configuration")["Servers"])

    def leader() -> str:
        return next((each["ID"] for each in servers() if each["Leader"]), "")

    used, pending = [callback_after(started(client)) for _ in range(2)]
    client.ok(CALLBACK, "", used)
    wait_until(lambda: [each["Voter"] for each in servers()] == [True, True], lambda: "two voters")
    former = leader()
    first.ok("POST /v1/operator/raft/transfer-leader")
    wait_until(lambda: leader() not in ("", former), lambda: "another leader")
    assert second.ok(CALLBACK, "", pending)["AuthMethod"] == "sso"
    for repeated in (pending, used):  # refused by the leader that knows it, or by the provider
        refusal = client.send(CALLBACK, "", repeated).text
        assert refusal.startswith(("the OIDC state is unknown", "error redeeming the code"))
