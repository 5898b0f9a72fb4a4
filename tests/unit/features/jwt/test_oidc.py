"""The login type `oidc`, against a provider that says what each test needs.

tests/clients/test_oidc_provider.py has a real one.
"""

import logging
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl

import httpx
import pytest

from registry.calls.base import with_token
from registry.calls.state import QueryCall
from registry.features.acl.state.login import ListAuthMethods
from registry.features.jwt import key_sets, oidc_client, oidc_state
from registry.features.jwt.login import JwtLogin
from registry.features.jwt.oidc import OidcLogin
from registry.features.jwt.oidc_settings import read_oidc_settings
from registry.hooks import LoginRefused
from registry.plugins.browser_login import LoginCallback, LoginStart
from registry.state.base import ReadOptions
from registry.testing.command_line import Stub, StubRequest
from support.access.guarded import AS_ROOT, ROOT, Guarded
from support.access.issuer import Issuer
from support.fixtures.options import Options

pytestmark = pytest.mark.asyncio(loop_scope="module")

ISSUER = Issuer()
BOTH_METHODS = ["client_secret_basic", "client_secret_post"]
SECRET = "the-client-secret"
REDIRECT = "https://registry.example/ui/oidc/callback"
CONFIG = {
    "OIDCDiscoveryURL": "https://provider.example",
    "OIDCClientID": "registry",
    "OIDCClientSecret": SECRET,
    "AllowedRedirectURIs": [REDIRECT, "http://localhost:8550/oidc/callback"],
    "ClaimMappings": {"sub": "name"},
}


class Provider:
    def __init__(self, stub: Stub) -> None:
        self.stub = stub
        self.url = f"http://{stub.address}"
        self.config = CONFIG | {"OIDCDiscoveryURL": self.url}
        stub.answer("GET /keys", {"keys": [ISSUER.jwk]})
        self.publish()

    def publish(self, **more: Any) -> None:
        names = ("authorization", "token", "userinfo")
        document = {f"{name}_endpoint": f"{self.url}/{name}" for name in names}
        document |= {"issuer": self.url, "jwks_uri": f"{self.url}/keys"}
        self.stub.answer("GET /.well-known/openid-configuration", document | more)

    def signs_in(self, url: str, signer: Issuer = ISSUER, /, **changed: Any) -> LoginCallback:
        """Prepare the ID token for the login at this URL. A claim that is None is left out."""
        query = httpx.URL(url).params
        claims = {"iss": self.url, "aud": "registry", "sub": "ada", "nonce": query["nonce"]}
        claims |= {"iat": int(time.time()), "exp": int(time.time()) + 3600, **changed}
        token = signer.signed({name: value for name, value in claims.items() if value is not None})
        self.stub.answer("POST /token", {"id_token": token, "access_token": "access"})
        return LoginCallback("sso", query["state"], "code", "mine")


@pytest.fixture(scope="module")
def provider() -> Iterator[Provider]:
    with Stub() as stub:
        yield Provider(stub)


@pytest.fixture(scope="module")
def login() -> OidcLogin:
    return OidcLogin(JwtLogin())


START = LoginStart("sso", REDIRECT, "mine", {})


async def test_wrong_id_tokens_are_refused(provider: Provider, login: OidcLogin) -> None:
    config = provider.config | {"BoundAudiences": ["registry", "shared"]}
    url = await login.start(config, START)
    other = httpx.URL(await login.start(config, START)).params["nonce"]
    for claims, reason in [
        ({"nonce": other}, "nonce claim"),
        ({"nonce": None}, "nonce claim"),
        ({"aud": "other"}, "aud claim"),
        ({"aud": "shared"}, "aud claim does not match the OIDCClientID"),
        ({"aud": None}, "aud claim"),
        ({"aud": ["registry", "other"], "azp": "other"}, "azp claim"),
        ({"iss": "https://other.example"}, "iss claim"),
        ({"exp": 1}, "has expired"),
        ({"exp": None}, "no exp"),
        ({"sub": None}, "no sub"),
    ]:
        with pytest.raises(LoginRefused, match=reason):
            await login.finish(config, provider.signs_in(url, **claims))
    with pytest.raises(LoginRefused, match="no known key"):
        await login.finish(config, provider.signs_in(url, Issuer()))
    assert (await login.finish(config, provider.signs_in(url))).claims.values == {"name": "ada"}


async def test_a_state_works_once_and_only_for_its_client(
    provider: Provider, login: OidcLogin
) -> None:
    config = provider.config
    callback = provider.signs_in(await login.start(config, START))
    late = OidcLogin(JwtLogin(), lambda: time.time() + oidc_state.STATE_TTL_S + 2)
    provider.stub.requests.clear()
    for server, wrong in [
        (login, callback._replace(state="")),
        (login, callback._replace(state="é")),
        (login, callback._replace(state=callback.state[:40] + callback.state[44:])),
        (login, callback._replace(client_nonce="")),
        (login, callback._replace(auth_method="other")),
        (late, callback),
    ]:
        with pytest.raises(LoginRefused, match="the OIDC state"):
            await server.finish(config, wrong)
    with pytest.raises(LoginRefused, match="the OIDC state"):
        await login.finish(config | {"OIDCClientSecret": "another"}, callback)
    await login.finish(config, callback)
    for state in (callback.state, f"{callback.state}===="):
        with pytest.raises(LoginRefused, match="already used"):
            await login.finish(config, callback._replace(state=state))
    assert [each.path for each in provider.stub.requests].count("/token") == 1


async def test_used_states_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(oidc_state, "USED_STATES_MAX", 1)
    used = oidc_state.UsedStates()
    first, second = [oidc_state.PendingLogin("", nonce, "", b"", {}) for nonce in "ab"]
    used.add(first, 0)
    with pytest.raises(LoginRefused, match="too many"):
        used.add(second, oidc_state.STATE_TTL_S)
    used.add(second, 2 * oidc_state.STATE_TTL_S)


async def test_foreign_redirect_uris_are_refused(provider: Provider, login: OidcLogin) -> None:
    for uri in (
        "",
        "https://other.example/ui/oidc/callback",
        "https://registry.example:444/ui/oidc/callback",
        f"{REDIRECT}/../../x",
        f"{REDIRECT}?next=x",
        "http://localhost:8550@other.example/oidc/callback",
        "http://localhost.other.example/oidc/callback",
        "http://localhost:8550/other",
    ):
        with pytest.raises(LoginRefused, match="not in AllowedRedirectURIs"):
            await login.start(provider.config, START._replace(redirect_uri=uri))
    uri = "http://localhost:1/oidc/callback"
    url = await login.start(provider.config, START._replace(redirect_uri=uri))
    assert httpx.URL(url).params["redirect_uri"] == uri


async def test_a_removed_redirect_uri_ends_its_logins(provider: Provider, login: OidcLogin) -> None:
    callback = provider.signs_in(await login.start(provider.config, START))
    with pytest.raises(LoginRefused, match="not in AllowedRedirectURIs"):
        await login.finish(provider.config | {"AllowedRedirectURIs": ["https://a/"]}, callback)


async def test_the_code_of_another_provider_is_not_sent(
    provider: Provider, login: OidcLogin
) -> None:
    callback = provider.signs_in(await login.start(provider.config, START))
    provider.stub.requests.clear()
    with pytest.raises(LoginRefused, match="the Issuer"):
        await login.finish(provider.config, callback._replace(issuer="https://other.example"))
    assert not provider.stub.requests
    await login.finish(provider.config, callback._replace(issuer=provider.url))


async def test_a_remote_provider_cannot_name_a_local_endpoint(provider: Provider) -> None:
    remote = key_sets.Provider("https://a", "", token_endpoint=f"{provider.url}/token")
    pending = oidc_state.PendingLogin(REDIRECT, "nonce", "verifier", b"", {})
    with pytest.raises(ValueError, match="no token_endpoint with https://"):
        await oidc_client.redeem_code(remote, read_oidc_settings(CONFIG), pending, "code")


async def test_user_info_must_be_about_the_same_person(
    provider: Provider, login: OidcLogin
) -> None:
    config = provider.config | {"ClaimMappings": {"team": "team", "mail": "mail"}}
    callback = provider.signs_in(await login.start(config, START), mail="signed")
    for status, subject, reason in (500, "ada", "fetching UserInfo"), (200, "bob", "another subj"):
        provider.stub.answer("GET /userinfo", {"sub": subject, "team": "a"}, status)
        with pytest.raises(LoginRefused, match=reason):
            await login.finish(config, callback)
    provider.stub.answer("GET /userinfo", {"sub": "ada", "team": "a", "mail": "other"})
    assert (await login.finish(config, callback)).claims.values == {"team": "a", "mail": "signed"}


async def test_the_secret_goes_only_to_the_provider(
    provider: Provider, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    config = provider.config | {"VerboseOIDCLogging": True, "OIDCACRValues": ["a", "b"]}
    provider.publish(token_endpoint="http://other.example/token")
    login = OidcLogin(JwtLogin())
    url = await login.start(config, START)
    assert httpx.URL(url).params["acr_values"] == "a b"
    with pytest.raises(LoginRefused, match="redeeming the code"):
        await login.finish(config, provider.signs_in(url))
    assert "no token_endpoint with https://" in caplog.text

    provider.publish(token_endpoint_auth_methods_supported=["client_secret_post"])
    login = OidcLogin(JwtLogin())
    callback = provider.signs_in(url)
    provider.stub.answer("POST /token", {"error": "invalid_client", "sent": SECRET}, 401)
    with pytest.raises(
        LoginRefused, match=r"^error redeeming the code; see the log of the leader$"
    ):
        await login.finish(config, callback)
    provider.publish()
    assert dict(parse_qsl(provider.stub.requests[-2].body.decode()))["client_secret"] == SECRET
    await login.finish(config, provider.signs_in(url))
    assert "status 401, invalid_client" in caplog.text
    assert "'sub': 'ada'" in caplog.text
    assert SECRET not in caplog.text + url + repr(read_oidc_settings(config))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("OIDCDiscoveryURL", ""),
        ("OIDCDiscoveryURL", "http://provider.example"),
        ("OIDCClientID", ""),
        ("OIDCClientSecret", "<hidden>"),
        ("AllowedRedirectURIs", []),
        ("AllowedRedirectURIs", ["/ui/oidc/callback"]),
        ("AllowedRedirectURIs", ["https://*.example/"]),
        ("OIDCDiscoveryCACert", "x"),
        ("OIDCClientUsePKCE", False),
        ("OIDCClientAssertion", {"KeyAlgorithm": "RS256"}),
        ("JWKSURL", "https://provider.example/keys"),
    ],
)
async def test_an_invalid_setting_is_named(login: OidcLogin, name: str, value: Any) -> None:
    with pytest.raises(ValueError, match=name):
        await login.value_names(CONFIG | {name: value})


@pytest.fixture(scope="module")
def agent_options(provider: Provider) -> Options:
    async def add_methods(agent: Guarded) -> None:
        ci = {"Name": "ci", "Type": "jwt", "Config": ISSUER.config}
        sso = {"Name": "sso", "Type": "oidc", "DisplayName": "Staff", "Config": provider.config}
        rule = {"AuthMethod": "sso", "BindType": "node", "BindName": "a"}
        for kind, body in ("auth-method", ci), ("auth-method", sso), ("binding-rule", rule):
            await agent.ok(f"PUT acl/{kind}", body=body)

    return {"tokens": {}, "prepare": add_methods}


async def test_an_anonymous_client_logs_in(shared_agent: Guarded, provider: Provider) -> None:
    async def post(path: str, **body: Any) -> httpx.Response:
        body = {"AuthMethod": "SSO", **body}
        expired = {"X-Consul-Token": "of the last login"}
        return await shared_agent.http.post(f"/v1/acl/{path}", json=body, headers=expired)

    methods = await shared_agent.http.get("/v1/acl/oidc/methods")
    assert methods.json() == [{"Name": "sso", "DisplayName": "Staff"}]
    assert "not have the type oidc" in (await post("oidc/auth-url", AuthMethod="ci")).text
    assert "takes no bearer token" in (await post("login", BearerToken=ISSUER.token())).text
    assert (await post("oidc/auth-url", Meta={"a": "x" * 1024})).status_code == 413
    for path in "oidc/auth-url", "oidc/callback":
        assert (await post(path, ClientNonce="x" * 65537)).status_code == 413
    url = (await post("oidc/auth-url", RedirectURI=REDIRECT)).json()["AuthURL"]
    back = {"State": provider.signs_in(url).state, "Code": "c"}
    assert "the Issuer" in (await post("oidc/callback", **back, Issuer="https://a")).text
    token = (await post("oidc/callback", **back)).json()
    assert token["ExpirationTime"] > token["CreateTime"]


async def test_only_acl_write_shows_the_client_secret(shared_agent: Guarded) -> None:
    body = {"Policies": [{"Name": "builtin/global-read-only"}]}
    reader = (await shared_agent.http.put("/v1/acl/token", json=body, headers=AS_ROOT)).json()[
        "SecretID"
    ]
    for token, shown in (ROOT, SECRET), (reader, "<hidden>"):
        method = await shared_agent.http.get(
            "/v1/acl/auth-method/sso", headers={"X-Consul-Token": token}
        )
        assert method.json()["Config"]["OIDCClientSecret"] == shown
    async with shared_agent.rpc() as server:
        listed = await QueryCall(query=ListAuthMethods(), options=ReadOptions()).send(
            with_token(server, reader)
        )
    assert [method.config for method in listed.value] == ["{}", "{}"]


@pytest.mark.parametrize("status", [401, 403])
async def test_a_refusal_of_user_info_means_no_further_claims(
    provider: Provider, login: OidcLogin, caplog: pytest.LogCaptureFixture, status: int
) -> None:
    config = provider.config | {"ClaimMappings": {"team": "team", "mail": "mail"}}
    callback = provider.signs_in(await login.start(config, START), mail="signed")
    provider.stub.answer("GET /userinfo", {"sub": "ada", "team": "unverified"}, status)
    assert (await login.finish(config, callback)).claims.values == {"mail": "signed"}
    assert f"status={status}" in caplog.text


@pytest.mark.parametrize("listed", [None, ["client_secret_post"], BOTH_METHODS])
@pytest.mark.parametrize("registered", BOTH_METHODS)
async def test_the_client_authenticates_as_it_is_registered(
    provider: Provider, listed: list[str] | None, registered: str
) -> None:
    provider.publish(token_endpoint_auth_methods_supported=listed)
    login = OidcLogin(JwtLogin())
    callback = provider.signs_in(await login.start(provider.config, START))
    provider.publish()
    tokens = provider.stub.answers["POST /token"]

    def redeem(request: StubRequest) -> Any:
        used = ["authorization" in request.headers, b"client_secret=" in request.body]
        is_right = used == [method == registered for method in BOTH_METHODS]
        return tokens if is_right else (401, b'{"error": "invalid_client"}')

    provider.stub.answers["POST /token"] = redeem
    assert (await login.finish(provider.config, callback)).claims.subject == "ada"


async def test_a_refused_code_is_sent_only_once(provider: Provider, login: OidcLogin) -> None:
    callback = provider.signs_in(await login.start(provider.config, START))
    provider.stub.answer("POST /token", {"error": "invalid_grant"}, 400)
    provider.stub.requests.clear()
    with pytest.raises(LoginRefused, match="redeeming the code"):
        await login.finish(provider.config, callback)
    assert [request.path for request in provider.stub.requests] == ["/token"]
