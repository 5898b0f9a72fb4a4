"""Logins of the type `kubernetes`, against a stub of the cluster's API."""

import json
import threading
from collections.abc import Iterator
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from registry.features.kubernetes.login import probe, value_names, verify
from registry.hooks import LoginRefused
from registry.runtime.certificates import new_authority, new_key
from registry.testing.in_process import agent_in_process

pytestmark = pytest.mark.asyncio

USERS = {
    "web": "system:serviceaccount:shop:web",
    "renamed": "system:serviceaccount:shop:renamed",
    "foreign": "system:serviceaccount:other:web",
    "person": "alice",
}


class KubernetesApi(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert self.path == "/apis/authentication.k8s.io/v1/tokenreviews"
        token = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["spec"]["token"]
        user = {"username": USERS.get(token, USERS["web"]), "uid": "1"}
        self._send({"status": {"authenticated": token in USERS, "user": user}})

    def do_GET(self) -> None:
        is_renamed = self.path == "/api/v1/namespaces/shop/serviceaccounts/renamed"
        annotations = {"consul.hashicorp.com/service-name": "cart"} if is_renamed else {}
        self._send({"metadata": {"annotations": annotations}})

    def _send(self, body: object) -> None:
        self.send_response(200 if self.headers["Authorization"] == "Bearer reviewer" else 401)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


@pytest.fixture(scope="module")
def config() -> Iterator[dict[str, str]]:
    with HTTPServer(("127.0.0.1", 0), KubernetesApi) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        host = f"http://127.0.0.1:{server.server_port}"
        authority = new_authority(new_key(), "cluster", timedelta(days=1))
        yield {"Host": host, "CACert": authority, "ServiceAccountJWT": "reviewer"}
        server.shutdown()


async def test_service_accounts_log_in(config: dict[str, str]) -> None:
    acl = {"enabled": True, "tokens": {"master": "root", "default": "root"}}
    async with agent_in_process(config={"acl": acl}) as agent:

        async def services(bearer_token: str) -> Any:
            body = {"AuthMethod": "k8s", "BearerToken": bearer_token}
            response = await agent.http.post("/v1/acl/login", json=body)
            return response.json()["ServiceIdentities"] if response.is_success else response.text

        method = {"Name": "k8s", "Type": "kubernetes", "Config": config}
        rule = {"AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}"}
        rule["Selector"] = "serviceaccount.namespace==shop"
        (await agent.http.put("/v1/acl/auth-method", json=method)).raise_for_status()
        (await agent.http.put("/v1/acl/binding-rule", json=rule)).raise_for_status()
        typo = {**rule, "Selector": "serviceaccount.namepsace!=shop"}
        response = await agent.http.put("/v1/acl/binding-rule", json=typo)
        assert "Selector is invalid" in response.text
        assert await services("web") == [{"ServiceName": "web"}]
        assert await services("renamed") == [{"ServiceName": "cart"}]
        timeline = (await agent.http.get("/v1/timeline?kind=acl")).text
        assert USERS["web"] in timeline
        assert await services("foreign") == "Permission denied"
        for refused in ("person", "forged"):
            assert "not a valid token of a service account" in await services(refused)


async def test_an_error_of_the_api_refuses_the_login(
    config: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(LoginRefused, match="no usable answer"):
        await verify(config | {"ServiceAccountJWT": "expired"}, "web")
    assert "status 401" in caplog.text
    assert "expired" not in caplog.text


async def test_the_probe_finds_an_expired_reviewer(config: dict[str, str]) -> None:
    await probe(config)
    with pytest.raises(LoginRefused, match="no usable answer"):
        await probe(config | {"ServiceAccountJWT": "expired"})


async def test_an_api_that_ignores_audiences_gives_no_login(config: dict[str, str]) -> None:
    with pytest.raises(LoginRefused, match="not a valid token"):
        await verify({**config, "Audiences": ["registry"]}, "web")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"CACert": ""}, "CACert is required"),
        ({"CACert": " "}, "not a certificate"),
        ({"Host": "ftp://a"}, "must be an address"),
        ({"ServiceAccountJWT": "a\nb"}, "not a JWT"),
        ({"ServiceAccountJWT": "<hidden>"}, "not a JWT"),
        ({"Audiences": "registry"}, "must be a list of names"),
        ({"Other": 1}, "unknown keys: other"),
    ],
)
async def test_invalid_settings(config: dict[str, str], change: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        await value_names(config | change)
